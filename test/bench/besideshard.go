package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"quorate/deploy/sandbox"
)

const besideShardClients = 64

// besideShard measures what an idle shard costs the writers of main, through the gateway of three regions without delays.
// The turns alternate in one cluster, whose shard is created before each of its turns and dropped afterwards.
func (b *bench) besideShard(ctx context.Context) error {
	b.progress("besideshard: starting quorate")
	c, err := b.startQuorate(ctx, filepath.Join(b.dir, "besideshard"), sandbox.WANNone, 3)
	if err != nil {
		return err
	}
	defer c.stop()
	const shard = "idle"
	if err := errors.Join(exec1(ctx, c.dsn(), serialTable), c.schemaFor(ctx, shard), b.initTPCB(ctx, c.dsn(), b.shardScale), c.vacuum(ctx), c.decoded(ctx)); err != nil {
		return err
	}
	gateway, err := c.gatewayIn(first, "gateway", plainText)
	if err != nil {
		return err
	}
	workloads := []struct{ name, target string }{{tpcb, ">=0.7"}, {serial, ""}}
	without, beside := make([]result, len(workloads)), make([]result, len(workloads))
	takeTurns := func(results []result, state string) error {
		for i, w := range workloads {
			rate, err := b.turnInNewSessions(ctx, viaGateway{c, gateway}, w.name)
			if err != nil {
				return fmt.Errorf("%s: %w", state, err)
			}
			b.progress("  %s, %s: %.0f/s", w.name, state, rate)
			results[i].rates = append(results[i].rates, rate)
		}
		return nil
	}
	for round := range b.shardTurns.rounds {
		if round > 0 {
			if _, err := c.shard(ctx, "drop", shard); err != nil {
				return err
			}
		}
		if err := takeTurns(without, "without a shard"); err != nil {
			return err
		}
		if _, err := c.shard(ctx, "create", shard, "--schema", shard, "--leader", "r2"); err != nil {
			return err
		}
		if err := takeTurns(beside, "beside a shard"); err != nil {
			return err
		}
	}
	for i, w := range workloads {
		// A cost that outlasted the shard would flatter the ratio. It would show as a first rate above the later ones.
		b.report.note("besideshard, %s, tps of each turn: without a shard %.0f, of which the first had never had one; beside it %.0f", w.name, without[i].rates, beside[i].rates)
		b.report.add(beside[i].beside(without[i], fmt.Sprintf("beside_shard_%s_%d", w.name, besideShardClients), w.target, "the same cluster without a shard"))
	}
	return nil
}

// turnInNewSessions returns the rate of one turn. Clients that were only stopped afterwards would keep their locks, and the
// commands about a shard could wait for these.
func (b *bench) turnInNewSessions(ctx context.Context, c viaGateway, workload string) (float64, error) {
	if err := c.settle(ctx); err != nil {
		return 0, err
	}
	l, err := b.startLoad(ctx, c.dsn(), workload, besideShardClients, time.Hour)
	if err != nil {
		return 0, err
	}
	p := &player{contender: c, load: l}
	err = await(ctx, time.Minute, "the clients to connect", func() error {
		sleep(ctx, 200*time.Millisecond) // each look takes a new session
		return exec1(ctx, c.quorateCluster.dsn(), fmt.Sprintf("DO $$ BEGIN ASSERT (SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgbench') >= %d; END $$", besideShardClients))
	})
	if err == nil {
		sleep(ctx, b.shardTurns.warmUp)
		from := time.Now()
		sleep(ctx, b.shardTurns.turn)
		p.spans = []span{{from, time.Now()}}
	}
	if err := errors.Join(err, p.finish(ctx)); err != nil {
		return 0, err
	}
	return p.rates[0], nil
}
