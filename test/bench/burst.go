package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"quorate/deploy/sandbox"
)

const (
	burstClients = 64
	burstSeconds = 20
	// burstMaxLag is the default of replay.max_lag.
	burstMaxLag = 10 * time.Second
)

// coldScript updates four rows of coldTable, in the order of their keys, so that no two clients deadlock.
const coldScript = `\set id random(0, 24999)
UPDATE cold SET n = n + 1 WHERE id IN (:id, :id + 25000, :id + 50000, :id + 75000);
`

// Each row of costlyTable takes a follower 5 ms, and the leader nothing. Reading ahead cannot shorten that.
var costlyTable = []string{
	`CREATE FUNCTION slow_in_replay(n bigint) RETURNS bigint IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
		IF current_setting('session_replication_role') = 'replica' THEN PERFORM pg_sleep(0.005); END IF; RETURN n; END $$`,
	serialTable, "CREATE INDEX ON bench_serial (slow_in_replay(id))",
}

// burst kills the leader just after its writers have outrun replay, and measures the time until another region takes a
// write. In one burst the followers wait for slow disks, and in the other for an index's function. It needs cc.
func (b *bench) burst(ctx context.Context) error {
	unload, err := b.preloadSlowDisk(ctx)
	if err != nil {
		return err
	}
	defer unload()
	return errors.Join(b.failOverAfter(ctx, "slow_disks", coldTable, coldRows), b.failOverAfter(ctx, "slow_index", costlyTable, serial))
}

func (b *bench) failOverAfter(ctx context.Context, name string, schema []string, workload string) error {
	o := quorateOptions(filepath.Join(b.dir, "burst", name), sandbox.WANNone, 3)
	o.Settings["replay.max_lag"] = burstMaxLag.String()
	o.PostgresSettings = map[string]string{"autovacuum": "off", "shared_buffers": slowBuffers}
	c, err := b.startQuorateAs(ctx, o)
	if err != nil {
		return err
	}
	defer c.stop()
	if err := errors.Join(execAll(ctx, c.dsn(), schema...), createBeat(ctx, c), c.vacuum(ctx)); err != nil {
		return err
	}
	if workload == coldRows {
		for _, follower := range c.regions(ctx)[1:] {
			if err := slowDown(follower.DataDirs["postgres"]); err != nil {
				return err
			}
		}
	}
	run, err := b.pgbench(ctx, c.dsn(), workload, burstClients, burstSeconds)
	if err != nil {
		return err
	}
	regions := c.regions(ctx)
	behind := regions[0].Chosen - max(regions[1].Applied, regions[2].Applied)
	took, err := b.killNow(ctx, c)
	if err != nil {
		return fmt.Errorf("failover after %s: %w", name, err)
	}
	b.report.note("burst with %s: %.0f commits a second, after which the nearest follower was %d entries behind", name, run.perSecond, behind)
	b.report.add(figure{name: "failover_after_" + name, quorate: took.Seconds(), peer: burstMaxLag.Seconds(), target: "<=2", unit: "s", peerIs: "replay.max_lag"})
	return nil
}
