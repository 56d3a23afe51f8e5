package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/deploy/sandbox"
)

const (
	// manyShards are made, all led by r1, on servers with PostgreSQL's default limits.
	manyShards = 200
	// makersAtOnce is how many are made at the same time.
	makersAtOnce = 4
	// manyShardsWithin bounds, in seconds, the time without writes in the last shard after
	// the region that leads all is lost.
	manyShardsWithin = 5
)

// manyShards measures what hundreds of shards cost while nobody writes, and how long their
// writes pause when the region that leads them all is lost.
func (b *bench) manyShards(ctx context.Context) error {
	none := string(sandbox.WANNone)
	c, err := b.startQuorateAs(ctx, sandbox.Options{Dir: filepath.Join(b.dir, "manyshards"), Regions: new(int(replicas)), WAN: &none,
		PostgresSettings: map[string]string{"max_connections": "100", "max_replication_slots": "10"}})
	if err != nil {
		return err
	}
	defer c.stop()
	alone, err := c.atRest(ctx)
	if err != nil {
		return err
	}

	shards := make([]string, manyShards)
	var schemas strings.Builder
	for i := range shards {
		shards[i] = fmt.Sprintf("s%d", i+1)
		fmt.Fprintf(&schemas, "CREATE SCHEMA %s; CREATE TABLE %[1]s.t (id int PRIMARY KEY);", shards[i])
	}
	if err := exec1(ctx, c.dsn(), schemas.String()); err != nil {
		return err
	}
	begun := time.Now()
	makers, making := errgroup.WithContext(ctx)
	makers.SetLimit(makersAtOnce)
	for _, shard := range shards {
		makers.Go(func() error {
			_, err := c.shard(making, "create", shard, "--schema", shard, "--leader", first)
			return err
		})
	}
	if err := makers.Wait(); err != nil {
		return err
	}
	b.report.note("%d shards made in %v, %d at a time", manyShards, time.Since(begun).Round(time.Second), makersAtOnce)

	sleep(ctx, 5*time.Second) // what was begun for the last ones ends
	rest, err := c.atRest(ctx)
	if err != nil {
		return err
	}
	const peerIs = "the same cluster without a shard beside main"
	b.report.add(figure{name: "many_shards_idle_sidecar", quorate: rest.sidecar, peer: alone.sidecar, unit: "%", peerIs: peerIs + "; of one CPU, mean of the regions"})
	b.report.add(figure{name: "many_shards_idle_server", quorate: rest.server, peer: alone.server, unit: "%", peerIs: peerIs + "; of one CPU, mean of the regions"})
	b.report.add(figure{name: "many_shards_memory", quorate: rest.megabytes, peer: alone.megabytes, unit: "MB", peerIs: peerIs + "; a sidecar's resident memory"})

	// Shards are in use before a region is lost.
	if err := c.writeAll(ctx, shards); err != nil {
		return err
	}
	killed := time.Now()
	if err := c.Kill(ctx, first, sandbox.Both); err != nil {
		return err
	}
	pauses, err := c.written(ctx, shards, killed)
	if err != nil {
		return err
	}
	b.report.add(figure{name: "many_shards_failover_median", quorate: percentile(pauses, 0.5).Seconds(), peer: manyShardsWithin, unit: "s", peerIs: "the bound; all regions on this machine"})
	b.report.add(figure{name: "many_shards_failover_last", quorate: percentile(pauses, 1).Seconds(), peer: manyShardsWithin, target: "<=1", unit: "s", peerIs: "the bound; all regions on this machine"})
	return nil
}

// rest is what a region uses while no client writes.
type rest struct {
	sidecar, server float64 // percent of one CPU
	megabytes       float64 // of the sidecar
}

func (c *quorateCluster) atRest(ctx context.Context) (rest, error) {
	const span = 10 * time.Second
	before := c.processes(ctx).cpu()
	sleep(ctx, span)
	after := c.processes(ctx).cpu()
	regions := c.Status(ctx).Regions
	percent := func(parts ...string) float64 {
		var used time.Duration
		for _, part := range parts {
			used += after[part] - before[part]
		}
		return 100 * used.Seconds() / span.Seconds() / float64(len(regions))
	}
	r := rest{sidecar: percent(leaderSidecar, followerSidecar), server: percent(leaderServer, followerServer)}
	for _, region := range regions {
		megabytes, err := memoryOf(region.SidecarPID, residentField)
		if err != nil {
			return r, err
		}
		r.megabytes += megabytes / float64(len(regions))
	}
	return r, ctx.Err()
}

// writeAll writes in every shard, in the first region.
func (c *quorateCluster) writeAll(ctx context.Context, shards []string) error {
	conn, err := pgx.Connect(ctx, c.dsns[first])
	if err != nil {
		return err
	}
	defer closeNow(conn)
	for _, shard := range shards {
		if _, err := conn.Exec(ctx, fmt.Sprintf("INSERT INTO %s.t VALUES (0)", shard)); err != nil {
			return fmt.Errorf("write in shard %s: %w", shard, err)
		}
	}
	return nil
}

// written waits until a region other than the first has acknowledged a commit in every
// shard, and returns how long after a time each was.
func (c *quorateCluster) written(ctx context.Context, shards []string, since time.Time) (pauses []time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var mu sync.Mutex
	done := map[string]bool{}
	var writers errgroup.Group
	for _, region := range c.names[1:] {
		writers.Go(func() error {
			var conn *pgx.Conn
			defer func() {
				if conn != nil {
					closeNow(conn)
				}
			}()
			for ; ctx.Err() == nil; sleep(ctx, 200*time.Millisecond) {
				mu.Lock()
				written := slices.AppendSeq([]string{}, maps.Keys(done)) // not nil, which would be NULL
				mu.Unlock()
				if len(written) == len(shards) {
					return nil
				}
				if conn == nil || conn.IsClosed() {
					if conn, err = pgx.Connect(ctx, c.dsns[region]); err != nil {
						conn = nil
						continue
					}
				}
				// To have hundreds of writes refused would take the processor from the regions.
				rows, _ := conn.Query(ctx, "SELECT shard FROM quorate.published WHERE shard <> ALL ($1) AND shard <> 'main' AND state->>'leader' = $2", written, region)
				open, err := pgx.CollectRows(rows, pgx.RowTo[string])
				if err != nil {
					continue
				}
				for _, shard := range open {
					mu.Lock()
					known := done[shard]
					mu.Unlock()
					if known {
						continue
					}
					// An attempt that got an error may have committed.
					if _, err := conn.Exec(ctx, fmt.Sprintf("INSERT INTO %s.t VALUES (1) ON CONFLICT (id) DO UPDATE SET id = excluded.id", shard)); err != nil {
						continue
					}
					mu.Lock()
					done[shard], pauses = true, append(pauses, time.Since(since))
					mu.Unlock()
				}
			}
			return ctx.Err()
		})
	}
	err = writers.Wait()
	if len(pauses) < len(shards) {
		return pauses, errors.Join(fmt.Errorf("%d of %d shards take writes after %v", len(pauses), len(shards), time.Since(since).Round(time.Second)), err)
	}
	return pauses, nil
}
