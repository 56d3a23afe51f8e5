package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"quorate/deploy/sandbox"
)

//go:embed testdata/slowdisk.c
var slowDiskSource string

const (
	slowRead = time.Millisecond
	// slowCacheBytes has room for what the library notes of 4096 pages.
	slowCacheBytes = 4096 * 16
	slowBuffers    = "32MB"
)

// coldTable has few rows in each page, so that it is soon larger than the buffers and that cache together.
var coldTable = []string{
	"CREATE TABLE marker (n int PRIMARY KEY)",
	"CREATE TABLE cold (id int PRIMARY KEY WITH (fillfactor = 10), n int, filler char(200)) WITH (fillfactor = 10)",
	"INSERT INTO cold SELECT g, 0, '' FROM generate_series(0, 99999) g",
}

func coldUpdates(from, many int) string {
	return each(from, many, "FOR k IN 4 * i..4 * i + 3 LOOP UPDATE cold SET n = n + 1 WHERE id = k::bigint * 7919 % 100000; END LOOP;")
}

// slowDisk measures how fast a follower applies a backlog whose pages it has to read from a slow disk, beside a physical
// standby. No checkpoint precedes the load, so the standby finds no images of those pages in its WAL. It needs cc.
func (b *bench) slowDisk(ctx context.Context) error {
	unload, err := b.preloadSlowDisk(ctx)
	if err != nil {
		return err
	}
	defer unload()
	o := quorateOptions(filepath.Join(b.dir, "slowdisk", "quorate"), sandbox.WANNone, 3)
	o.Settings["replay.max_reader_delay"] = "1h" // this benchmark holds replay up
	o.PostgresSettings = map[string]string{"autovacuum": "off", "shared_buffers": slowBuffers}
	ours, err := b.startQuorateAs(ctx, o)
	if err != nil {
		return err
	}
	defer ours.stop()
	peer, err := startQuorumCommit(ctx, filepath.Join(b.dir, "slowdisk", "peer"), b.pgBin, sandbox.WANNone, 0, 2)
	if err != nil {
		return fmt.Errorf("start the peer: %w", err)
	}
	defer peer.stop()
	if err := peer.shrinkStandby(ctx); err != nil {
		return err
	}
	for _, sql := range coldTable {
		if err := errors.Join(exec1(ctx, ours.dsn(), sql), exec1(ctx, peer.dsn(), sql)); err != nil {
			return err
		}
	}
	if err := errors.Join(ours.vacuum(ctx), exec1(ctx, peer.dsn(), "VACUUM ANALYZE"), peer.settle(ctx)); err != nil {
		return err
	}
	regions := ours.regions(ctx)
	if err := errors.Join(slowDown(regions[len(regions)-1].DataDirs["postgres"]), slowDown(peer.standbys[0].DataDir())); err != nil {
		return err
	}
	many := b.backlogTransactions / 10
	var rates [2][]float64
	for round := range b.backlogRounds {
		for i, drain := range []func(context.Context, string, int) (time.Duration, error){ours.drain, peer.drain} {
			if err := errors.Join(ours.settle(ctx), peer.settle(ctx)); err != nil {
				return err
			}
			took, err := drain(ctx, coldUpdates(round*many, many), round+1)
			if err != nil {
				return err
			}
			rates[i] = append(rates[i], float64(many)/took.Seconds())
		}
	}
	b.report.add(figure{name: "replay_slow_disk", quorate: median(rates[0]), peer: median(rates[1]), target: ">=0.45", unit: "transactions/s", peerIs: "a physical standby"})
	return nil
}

// preloadSlowDisk has all programs that start before unload is called load the library that slowDown switches on.
func (b *bench) preloadSlowDisk(ctx context.Context) (unload func(), err error) {
	library := filepath.Join(b.dir, "slowdisk.so")
	cc := exec.CommandContext(ctx, "cc", "-shared", "-fPIC", "-O2", fmt.Sprint("-DREAD_NS=", slowRead.Nanoseconds()), fmt.Sprint("-DCACHE_BYTES=", slowCacheBytes), "-o", library, "-x", "c", "-")
	cc.Stdin = strings.NewReader(slowDiskSource)
	if out, err := cc.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("compile the slow disk with cc: %w\n%s", err, out)
	}
	before := os.Getenv("LD_PRELOAD")
	return func() { os.Setenv("LD_PRELOAD", before) }, os.Setenv("LD_PRELOAD", library)
}

// slowDown makes the disk of the server with a data directory slow. The server may run as another user.
func slowDown(dataDir string) error {
	draft := filepath.Join(dataDir, "slow_disk.new")
	if err := os.WriteFile(draft, make([]byte, slowCacheBytes), 0o600); err != nil {
		return err
	}
	return errors.Join(os.Chmod(draft, 0o666), os.Rename(draft, filepath.Join(dataDir, "slow_disk")))
}

// shrinkStandby restarts the first standby with small buffers.
func (q *quorumCommit) shrinkStandby(ctx context.Context) error {
	standby := q.standbys[0]
	if err := standby.Stop(ctx, syscall.SIGINT); err != nil {
		return err
	}
	standby.Settings["shared_buffers"] = slowBuffers
	if _, err := standby.Start(ctx); err != nil {
		return err
	}
	return q.awaitQuorum(ctx, len(q.standbys))
}

// drain pauses the first standby's recovery until it has received the load, and returns how long it takes to apply it.
func (q *quorumCommit) drain(ctx context.Context, load string, marker int) (time.Duration, error) {
	standby := q.standbys[0].DSN(benchDatabase)
	if err := exec1(ctx, standby, "SELECT pg_wal_replay_pause()"); err != nil {
		return 0, err
	}
	if err := write(ctx, q.dsn(), load, marker); err != nil {
		return 0, err
	}
	if err := exec1(ctx, standby, "SELECT pg_wal_replay_resume()"); err != nil {
		return 0, err
	}
	return between(ctx, standby, marker)
}
