package main

import (
	"context"
	"fmt"
	"path/filepath"

	"quorate/deploy/sandbox"
)

// manyTables measures a failover with ten tables that have a serial key and a row each, and then in the
// same cluster with 10 000. It has three regions, because each must create all tables.
func (b *bench) manyTables(ctx context.Context) error {
	const few, perCommit, settleEvery = 10, 100, 1000
	many, kills := 10_000, min(b.kills, 7)
	if b.short {
		many, kills = 1000, min(kills, 3)
	}
	b.progress("manytables: starting quorate")
	c, err := b.startQuorate(ctx, filepath.Join(b.dir, "manytables"), sandbox.WANGlobal, 3)
	if err != nil {
		return err
	}
	defer c.stop()
	if err := createBeat(ctx, c); err != nil {
		return err
	}
	made := 0
	measure := func(tables int) (float64, error) {
		if err := c.leadFirst(ctx); err != nil {
			return 0, err
		}
		for ; made < tables; made = min(made+perCommit, tables) {
			err := exec1(ctx, c.dsn(), fmt.Sprintf(`DO $$ BEGIN
				FOR i IN %[1]d..%[2]d LOOP EXECUTE format('CREATE TABLE t%%s (id serial PRIMARY KEY)', i); END LOOP;
				FOR i IN %[1]d..%[2]d LOOP EXECUTE format('INSERT INTO t%%s DEFAULT VALUES', i); END LOOP; END $$`, made+1, min(made+perCommit, tables)))
			if err == nil && made%settleEvery < perCommit {
				b.progress("  %d tables", made)
				err = c.settle(ctx) // followers take longer than the leader
			}
			if err != nil {
				return 0, err
			}
		}
		var all []float64
		for range kills {
			if err := c.leadFirstAtRest(ctx); err != nil {
				return 0, err
			}
			took, err := b.kill(ctx, c)
			if err != nil {
				return 0, err
			}
			all = append(all, took.Seconds())
		}
		b.report.note("leader killed with %d tables, seconds to the first acknowledged write: %.2f", tables, all)
		return median(all), nil
	}
	withFew, err := measure(few)
	if err != nil {
		return err
	}
	withMany, err := measure(many)
	if err != nil {
		return err
	}
	b.report.add(figure{name: fmt.Sprintf("failover_%d_tables", many), quorate: withMany, peer: withFew, target: "<=1.25", unit: "s",
		peerIs: fmt.Sprintf("the same cluster with %d tables; medians of %d kills", few, kills)})
	return nil
}

// leadFirstAtRest is leadFirst, and returns when the followers have replayed what the transfer wrote: a new
// leader gives all sequences new margins. A kill before that would measure this backlog too.
func (c *quorateCluster) leadFirstAtRest(ctx context.Context) error {
	if err := c.leadFirst(ctx); err != nil {
		return err
	}
	if err := exec1(ctx, c.dsn(), "INSERT INTO t1 DEFAULT VALUES"); err != nil {
		return err
	}
	return c.decoded(ctx)
}
