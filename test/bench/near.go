package main

import (
	"context"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

var calmFor = flag.Duration("calm", 10*time.Minute, "part near: how long the load without faults lasts")

// nearSettings are those that docs/guides/maintenance.md offers for regions that are near each other.
var nearSettings = map[string]string{
	"consensus.lease_duration":       "500ms",
	"consensus.heartbeat_interval":   "50ms",
	"consensus.election_timeout_min": "100ms",
}

const (
	nearFailoverMax = 1.0 // seconds, in the median
	calmClients     = 8
)

// near measures what a short lease gains and costs, on three regions without delays: the time of
// a failover, and the elections that load alone causes.
func (b *bench) near(ctx context.Context) error {
	b.progress("near: starting quorate")
	regions, wan := 3, sandbox.WANNone
	c, err := b.startQuorateAs(ctx, sandbox.Options{Dir: filepath.Join(b.dir, "near"), Regions: &regions, WAN: &wan, Settings: nearSettings})
	if err != nil {
		return err
	}
	defer c.stop()
	if err := createBeat(ctx, c); err != nil {
		return err
	}
	if err := b.calm(ctx, c); err != nil {
		return err
	}
	var killed []float64
	for range b.kills {
		took, err := b.kill(ctx, c)
		if err != nil {
			return err
		}
		killed = append(killed, took.Seconds())
	}
	b.report.note("near regions, leader killed, seconds to the first acknowledged write: %.2f", slices.Sorted(slices.Values(killed)))
	b.report.add(figure{name: "near_failover_median", quorate: median(killed), peer: nearFailoverMax, target: "<=1", unit: "s",
		peerIs: fmt.Sprintf("the bound; lease of %s, %d times kill -9 of PostgreSQL and sidecar", nearSettings["consensus.lease_duration"], len(killed))})
	return nil
}

// calm counts the elections while clients write as fast as they can, and nothing fails.
func (b *bench) calm(ctx context.Context, c *quorateCluster) error {
	before, err := ballotCounter(ctx, c)
	if err != nil {
		return err
	}
	var writers []string
	for range calmClients {
		writers = append(writers, first)
	}
	beats := startBeats(ctx, c, 0, writers...)
	sleep(ctx, *calmFor)
	beats.stop()
	if err := c.settle(ctx); err != nil {
		return err
	}
	after, err := ballotCounter(ctx, c)
	if err != nil {
		return err
	}
	b.report.note("near regions: %d elections in %v without faults, with %d clients and %.0f commits/s", after-before, *calmFor, calmClients, float64(len(beats.acks))/calmFor.Seconds())
	if after != before {
		return fmt.Errorf("%d elections without a fault", after-before)
	}
	return nil
}

// ballotCounter returns a number that each election raises, from a status published after the call.
func ballotCounter(ctx context.Context, c *quorateCluster) (counter int, err error) {
	sleep(ctx, 2*time.Second)
	conn, err := pgx.Connect(ctx, c.dsn())
	if err != nil {
		return 0, err
	}
	defer closeNow(conn)
	err = conn.QueryRow(ctx, "SELECT split_part(ballot, '.', 1)::int FROM quorate.status WHERE shard = 'main'").Scan(&counter)
	return counter, err
}
