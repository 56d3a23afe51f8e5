package main

import (
	"context"
	"path/filepath"
	"time"

	"quorate/deploy/sandbox"
)

// A layout is a way to place the voters of a cluster on two continents. r1 is in Frankfurt, and r2 in New York.
type layout struct {
	name    string
	options sandbox.Options
}

// continents measures a commit in Frankfurt, which leads main, and in New York, which leads a shard. The peer is the round
// trip between the two.
func (b *bench) continents(ctx context.Context) error {
	for _, l := range []layout{
		{"majorities", sandbox.Options{WAN: new("frankfurt,new-york,london,chicago,stockholm")}},
		{"pairs", sandbox.Options{WAN: new("frankfurt,new-york,london,chicago"), Phase1: new(3), Phase2: new(2), DurabilityRegions: new(1)}},
	} {
		if err := b.commitsOnContinents(ctx, l); err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) commitsOnContinents(ctx context.Context, l layout) error {
	l.options.Dir = filepath.Join(b.dir, "continents-"+l.name)
	c, err := b.startQuorateAs(ctx, l.options)
	if err != nil {
		return err
	}
	defer c.stop()
	for _, schema := range []string{"europe", "america"} {
		if err := c.schemaFor(ctx, schema); err != nil {
			return err
		}
	}
	if _, err := c.shard(ctx, "create", "america", "--schema", "america", "--leader", "r2"); err != nil {
		return err
	}
	ocean, err := probeRoundTrip(ctx, sandbox.RoundTrip(*l.options.WAN, 0, 1), b.probeRoundTrips)
	if err != nil {
		return err
	}
	for i, schema := range []string{"europe", "america"} {
		var latencies []time.Duration
		for _, seconds := range []int{1, b.latencySeconds} { // the first run fills caches
			r, err := b.pgbench(ctx, at(c.dsns[c.names[i]], schema), insert, 1, seconds)
			if err != nil {
				return err
			}
			latencies = r.latencies
		}
		b.report.add(figure{name: "commit_" + l.name + "_" + schema, quorate: millis(percentile(latencies, 0.5)), peer: millis(percentile(ocean, 0.5)), unit: "ms",
			peerIs: "measured round trip between Frankfurt and New York"})
	}
	return nil
}
