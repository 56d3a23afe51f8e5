package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

const (
	bulkRows = 500_000
	// bulkDelayMax is for how long they may hold up a commit of another shard.
	bulkDelayMax = 200 * time.Millisecond

	smallCommit = "INSERT INTO small DEFAULT VALUES"
)

// bulk measures for how long one large transaction in a shard that r2 leads holds up the commits of main in r1.
// It has three regions, because all of them replay the rows on this machine's processors at the same time.
func (b *bench) bulk(ctx context.Context) error {
	c, err := b.startQuorate(ctx, filepath.Join(b.dir, "bulk"), sandbox.WANNone, 3)
	if err != nil {
		return err
	}
	defer c.stop()
	if err := exec1(ctx, c.dsn(), `CREATE TABLE small (id serial PRIMARY KEY);
		CREATE SCHEMA eu; CREATE TABLE eu.bulk (id int PRIMARY KEY, note text) WITH (autovacuum_enabled = off)`); err != nil {
		return err
	}
	if _, err := c.shard(ctx, "create", "eu", "--schema", "eu", "--leader", "r2"); err != nil {
		return err
	}
	rounds := 5
	if b.short {
		rounds = 1
	}
	var delays []float64
	for round := range rounds {
		quiet, err := commitsDuring(ctx, c.dsn(), func() error { sleep(ctx, 2*time.Second); return nil })
		if err != nil {
			return err
		}
		beside, err := commitsDuring(ctx, c.dsn(), func() error { return c.writeBulk(ctx, round*bulkRows) })
		if err != nil {
			return err
		}
		usual, longest := percentile(quiet, 0.5), slices.Max(beside)
		b.report.note("bulk: a commit of main takes %.1f ms, at most %.0f ms; beside %d rows in another shard at most %.0f ms",
			millis(usual), millis(slices.Max(quiet)), bulkRows, millis(longest))
		delays = append(delays, millis(longest-usual))
	}
	b.report.add(figure{name: "shard_delay_by_bulk", quorate: median(delays), peer: millis(bulkDelayMax), target: "<=1", unit: "ms",
		peerIs: "the bound; longest commit of main beside 500 000 rows in another shard, less a usual one"})
	return nil
}

// writeBulk returns when r1 shows the rows, and its server has decoded them.
func (c *quorateCluster) writeBulk(ctx context.Context, after int) error {
	last := after + bulkRows
	if err := exec1(ctx, c.dsns["r2"], fmt.Sprintf("INSERT INTO eu.bulk SELECT n, 'row ' || n FROM generate_series(%d, %d) n", after+1, last)); err != nil {
		return err
	}
	conn, err := pgx.Connect(ctx, c.dsn())
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	err = await(ctx, 3*time.Minute, "r1 to show the rows", func() error {
		return conn.QueryRow(ctx, "SELECT FROM eu.bulk WHERE id = $1", last).Scan()
	})
	if err == nil {
		_, err = conn.Exec(ctx, smallCommit) // its COMMIT follows theirs
	}
	return err
}

// commitsDuring returns how long each of a client's commits took while work ran; at least one.
func commitsDuring(ctx context.Context, dsn string, work func() error) ([]time.Duration, error) {
	return commitsEvery(ctx, dsn, 5*time.Millisecond, work)
}

// commitsEvery is commitsDuring with a given pause between two commits.
func commitsEvery(ctx context.Context, dsn string, pause time.Duration, work func() error) (took []time.Duration, err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	if _, err := conn.Exec(ctx, smallCommit); err != nil { // caches, plans
		return nil, err
	}
	worked := make(chan error, 1)
	go func() { worked <- work() }()
	for err == nil && (len(worked) == 0 || len(took) == 0) {
		begun := time.Now()
		_, err = conn.Exec(ctx, smallCommit)
		took = append(took, time.Since(begun))
		sleep(ctx, pause)
	}
	return took, errors.Join(err, <-worked)
}
