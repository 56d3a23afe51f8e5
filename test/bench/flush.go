package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"quorate/deploy/sandbox"
)

const (
	// slowFlush is about what a flush takes on a network disk.
	slowFlush = 1500 * time.Microsecond
	// selectBound is the target for the p90 of a SELECT beside such flushes.
	selectBound = time.Millisecond

	flushWriters, flushCommitRate = 4, 300
	flushReaders, flushSelectRate = 4, 200
)

// flush measures a SELECT through the leader's gateway, while other clients commit and each flush of the leader's log is slow.
// The peer is the same cluster with quick flushes. PgBouncer would show nothing, because it has no log.
func (b *bench) flush(ctx context.Context) (err error) {
	dir := filepath.Join(b.dir, "flush")
	o := quorateOptions(dir, sandbox.WANNone, 3)
	disk, err := newFlushDelayer(b.dir, filepath.Join(b.bin, "quorate"), filepath.Join(dir, first))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, disk.close()) }()
	o.QuorateBin = disk.program
	b.progress("flush: starting quorate")
	c, err := b.startQuorateAs(ctx, o)
	if err != nil {
		return err
	}
	defer c.stop()
	gateway, err := c.gatewayIn(first, "gateway", plainText)
	if err != nil {
		return err
	}
	if err := errors.Join(exec1(ctx, gateway, serialTable), c.settle(ctx)); err != nil {
		return err
	}
	var slow, quick pacedTurns
	for range b.pacedTurns.rounds {
		turn, err := b.selectsBesideFlushes(ctx, gateway, disk, slowFlush, b.pacedTurns.turn)
		if err != nil {
			return err
		}
		slow = append(slow, turn)
		// The peer's turns are shorter, because no target depends on them.
		if turn, err = b.selectsBesideFlushes(ctx, gateway, disk, 0, max(b.pacedTurns.turn/3, time.Second)); err != nil {
			return err
		}
		quick = append(quick, turn)
	}
	if leader := c.leader(ctx); leader != first {
		return fmt.Errorf("%q leads instead of %s, whose flushes were slow", leader, first)
	}
	for _, percent := range []int{50, 90, 99} {
		share := float64(percent) / 100
		b.report.add(figure{name: fmt.Sprint("flush_select_p", percent), quorate: slow.p(share), peer: quick.p(share), unit: "ms", peerIs: "the same cluster with quick flushes"})
	}
	b.report.add(figure{name: "flush_select_p90_bound", quorate: slow.p(0.9), peer: millis(selectBound), target: "<=1", unit: "ms", peerIs: "the bound"})
	b.report.note("flush: medians of %d turns of %v", b.pacedTurns.rounds, b.pacedTurns.turn)
	return nil
}

// selectsBesideFlushes takes one turn, in which each flush of the leader's log is delayed by the given time.
func (b *bench) selectsBesideFlushes(ctx context.Context, dsn string, disk *flushDelayer, delay, lasts time.Duration) (pacedTurn, error) {
	disk.delayBy(delay)
	defer disk.delayBy(0)
	writers, err := b.startLoad(ctx, dsn, serial, flushWriters, time.Hour, rateOption, strconv.Itoa(flushCommitRate))
	if err != nil {
		return pacedTurn{}, err
	}
	began := time.Now()
	turn, errSelects := b.paced(ctx, dsn, selectOne, flushReaders, flushSelectRate, b.pacedTurns.warmUp, lasts)
	flushes, held := disk.delayed()
	seconds := time.Since(began).Seconds()
	writers.signal(syscall.SIGALRM) // tells pgbench that its time is up
	commits, errWriters := writers.wait()
	if err := errors.Join(errSelects, errWriters); err != nil {
		return turn, err
	}
	if flushes == 0 {
		return turn, errors.New("the leader's sidecar made no call of fdatasync")
	}
	b.progress("  flush, delayed by %v: %.0f commits/s, %.0f flushes/s held for %.2f ms each; SELECT: %s",
		delay, float64(len(commits))/seconds, float64(flushes)/seconds, millis(held)/float64(flushes), turn)
	return turn, nil
}
