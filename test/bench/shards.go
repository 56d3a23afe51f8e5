package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"quorate/deploy/sandbox"
)

// shardMoves is how often a shard is moved, to measure the pauses.
const shardMoves = 5

// shards measures commits in shards that are led where their clients are, how long their
// writes pause when they are moved, and what several in one region commit together.
func (b *bench) shards(ctx context.Context) error {
	c, err := b.startQuorateAs(ctx, sandbox.Options{Dir: filepath.Join(b.dir, "shards"), Regions: new(int(replicas)), WAN: new(string(sandbox.WANGlobal)),
		Settings: map[string]string{"peer_compression": "on"}})
	if err != nil {
		return err
	}
	defer c.stop()
	for _, region := range c.names { // r1 leads main, and a shard like the others
		schema := "of_" + region
		if err := c.schemaFor(ctx, schema); err != nil {
			return err
		}
		if region == first {
			continue
		}
		if _, err := c.shard(ctx, "create", schema, "--schema", schema, "--leader", region); err != nil {
			return err
		}
	}
	for i, region := range c.names {
		limit, err := b.limitFrom(ctx, i)
		if err != nil {
			return err
		}
		if _, err := b.pgbench(ctx, at(c.dsns[region], "of_"+region), insert, 1, 1); err != nil { // caches, plans
			return err
		}
		var all []time.Duration
		for range b.latencyRounds {
			r, err := b.pgbench(ctx, at(c.dsns[region], "of_"+region), insert, 1, b.latencySeconds)
			if err != nil {
				return err
			}
			all = append(all, r.latencies...)
		}
		p50 := millis(percentile(all, 0.5))
		b.progress("  %s: p50 %.2f ms, limit %.2f ms", region, p50, millis(limit))
		b.report.add(figure{name: "shard_commit_" + region + "_p50_less_1ms", quorate: p50 - 1, peer: millis(limit), target: "<=1.05", unit: "ms",
			peerIs: "flush, measured round trip to the second nearest, flush; p50 less the 1 ms allowed"})
	}

	moved, near := "of_r2", "r3"
	pauses := map[string][]float64{}
	for range shardMoves {
		for _, step := range [][]string{{"fold", moved}, {"unfold", moved}} {
			pause, err := c.shard(ctx, step...)
			if err != nil {
				return err
			}
			pauses[step[0]] = append(pauses[step[0]], pause)
		}
		for _, to := range []string{near, "r2"} {
			if err := c.awaitSuccessor(ctx, moved, to); err != nil {
				return err
			}
			pause, err := c.ctl(ctx, "leader", "transfer", "--shard", moved, "--to", to)
			if err != nil {
				return err
			}
			pauses["transfer"] = append(pauses["transfer"], pause)
		}
	}
	for _, step := range []string{"fold", "unfold", "transfer"} {
		b.report.add(figure{name: "shard_pause_" + step, quorate: median(pauses[step]), peer: millis(sandbox.RoundTrip(sandbox.WANGlobal, 0, 1)), unit: "ms",
			peerIs: "round trip between r1 and r2"})
	}
	c.stop()
	return b.shardsTogether(ctx)
}

// shardsTogether has r1 lead four shards, without delays, and measures what 32 clients
// commit in one, two and four of them.
func (b *bench) shardsTogether(ctx context.Context) error {
	c, err := b.startQuorate(ctx, filepath.Join(b.dir, "together"), sandbox.WANNone, replicas)
	if err != nil {
		return err
	}
	defer c.stop()
	for i := range 4 {
		if err := c.schemaFor(ctx, fmt.Sprintf("of_r%d", i+1)); err != nil {
			return err
		}
		if i == 0 {
			continue // main's
		}
		if _, err := c.shard(ctx, "create", fmt.Sprintf("of_r%d", i+1), "--schema", fmt.Sprintf("of_r%d", i+1), "--leader", first); err != nil {
			return err
		}
	}
	const clients = 32
	var one float64
	for _, n := range []int{1, 2, 4} {
		var wait sync.WaitGroup
		rates, errs := make([]float64, n), make([]error, n)
		for i := range n {
			wait.Go(func() {
				r, err := b.pgbench(ctx, at(c.dsn(), fmt.Sprintf("of_r%d", i+1)), insert, clients/n, b.loadSeconds)
				rates[i], errs[i] = r.perSecond, err
			})
		}
		wait.Wait()
		if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
			return errs[i]
		}
		var sum float64
		for _, rate := range rates {
			sum += rate
		}
		if n == 1 {
			one = sum
		}
		b.report.add(figure{name: "shards_in_one_region_" + strconv.Itoa(n), quorate: sum, peer: one, unit: "tps", peerIs: "the same 32 clients in one shard"})
	}
	return nil
}

// schemaFor makes a schema with the table that workload insert writes to.
func (c *quorateCluster) schemaFor(ctx context.Context, schema string) error {
	return exec1(ctx, c.dsn(), fmt.Sprintf("CREATE SCHEMA %s; %s", schema, strings.Replace(insertTable, "bench_insert", schema+".bench_insert", 1)))
}

// at returns a URL whose sessions find the tables of a schema.
func at(dsn, schema string) string {
	separator := "?"
	if strings.Contains(dsn, "?") {
		separator = "&"
	}
	return dsn + separator + "options=-csearch_path%3D" + schema
}

// shard runs a command about a shard and returns for how many milliseconds writes paused.
func (c *quorateCluster) shard(ctx context.Context, args ...string) (float64, error) {
	return c.ctl(ctx, append([]string{"shard"}, args...)...)
}

func (c *quorateCluster) ctl(ctx context.Context, args ...string) (pause float64, err error) {
	out, err := exec.CommandContext(ctx, filepath.Join(c.bin, "paxosctl"), append(args, "--dir", c.dir, "-o", "json")...).Output()
	if err != nil {
		if failed, ok := err.(*exec.ExitError); ok {
			out = failed.Stderr
		}
		return 0, fmt.Errorf("paxosctl %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	var answer struct {
		PauseMS float64 `json:"pause_ms"`
	}
	if err := json.Unmarshal(out, &answer); err != nil {
		return 0, fmt.Errorf("paxosctl %s: %w\n%s", strings.Join(args, " "), err, out)
	}
	return answer.PauseMS, nil
}
