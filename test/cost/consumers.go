package main

import (
	"context"
	"errors"
	"fmt"

	"quorate/deploy/sandbox"
)

// countConsumers is countMemory for sidecars that publish the change feed and keep backups, and for the restore of these.
func countConsumers(ctx context.Context, dir, program string, report *report) (err error) {
	c, err := startWith(ctx, sandbox.Options{Dir: dir, QuorateBin: program, Backup: new(true), Feed: new(true)}, "none")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.stop(ctx)) }()
	if _, err := c.client.Exec(ctx, documents); err != nil {
		return err
	}
	backups, err := startRestorer(ctx, dir, program)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, backups.stop(ctx)) }()
	largestRow := 0
	restore := func(name string) error {
		peak, err := backups.peak(ctx, name)
		if err == nil {
			reportPeak(report, name, peak, largestRow)
		}
		return err
	}
	for _, times := range []int{1, 10} {
		largestRow = 10 * times
		for _, l := range []load{
			// Each of these rows fits into a message of the feed.
			{"rows", fmt.Sprintf("INSERT INTO documents (body) SELECT repeat('x', 500000) FROM generate_series(1, %d);", 36*times), 0},
			{"values", insertDocuments("documents", 1, largestRow) + insertDocuments("checked", 1, largestRow), largestRow},
		} {
			leader, follower, err := c.peaks(ctx, l)
			if err != nil {
				return fmt.Errorf("measure the memory of consumers for %s: %w", l.name, err)
			}
			reportPeak(report, fmt.Sprintf("memory_consumers_%s_x%d", l.name, times), max(leader, follower), l.largestRow)
		}
		if err := restore(fmt.Sprint("memory_restore_log_x", times)); err != nil {
			return err
		}
	}
	leader, follower, err := c.peaksDuring(func() error { return backups.backUp(ctx, true) })
	if err != nil {
		return err
	}
	reportPeak(report, "memory_consumers_image_x10", max(leader, follower), largestRow)
	return restore("memory_restore_image_x10")
}
