package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// checkoutScript writes the rows of the backlog checkouts, with a statement for each as an ORM sends them.
//
//go:embed checkout.sql
var checkoutScript string

const (
	sizingRegions = 3
	sizingClients = 64
	sizingScale   = 10 // of TPC-B
	// leaderWalsender is also counted in leaderServer, and is therefore not among cpuParts.
	leaderWalsender = "leader's walsender"
)

// sizingTurns are long enough for each client to end several checkouts in a turn.
var sizingTurns = schedule{warmUp: 2 * time.Second, turn: 4 * time.Second, rounds: 3}

// withWalsender is a contender whose processor time also shows the leader's walsender by itself.
type withWalsender struct {
	contender
	pid int
}

func (w withWalsender) processes(ctx context.Context) processes {
	p := w.contender.processes(ctx)
	p[leaderWalsender] = []int{w.pid}
	return p
}

// sizing measures the processor time that a transaction through the gateway costs the leader and a follower, beside quorum commit.
func (b *bench) sizing(ctx context.Context) error {
	peer, err := startQuorumCommit(ctx, filepath.Join(b.dir, "sizing", "peer"), b.pgBin, sandbox.WANNone, 0, sizingRegions)
	if err != nil {
		return fmt.Errorf("start the peer: %w", err)
	}
	defer peer.stop()
	ours, err := b.startQuorate(ctx, filepath.Join(b.dir, "sizing", "quorate"), sandbox.WANNone, sizingRegions)
	if err != nil {
		return fmt.Errorf("start quorate: %w", err)
	}
	defer ours.stop()
	schema := slices.Concat(checkouts.schema, checkouts.before, []string{serialTable, "CREATE SEQUENCE checkout_ids"})
	for _, dsn := range []string{ours.dsn(), peer.dsn()} {
		if err := errors.Join(execAll(ctx, dsn, schema...), b.initTPCB(ctx, dsn, sizingScale)); err != nil {
			return err
		}
	}
	if err := errors.Join(ours.vacuum(ctx), exec1(ctx, peer.dsn(), "VACUUM ANALYZE")); err != nil {
		return err
	}
	gateway, err := ours.gatewayIn(ours.leads, "gateway", plainText)
	if err != nil {
		return err
	}
	walsender, err := walsenderOf(ctx, ours.dsn())
	if err != nil {
		return err
	}
	bouncer, err := peer.behindBouncer(ctx)
	if err != nil {
		return err
	}
	for _, workload := range []string{serial, tpcb, checkout} {
		t, err := b.turnsOfThree(ctx, withWalsender{viaGateway{ours, gateway}, walsender}, bouncer, workload, sizingClients, sizingTurns)
		if err != nil {
			return err
		}
		add := func(name string, among float64, parts ...string) {
			used := func(r result) float64 { return r.cpu.micros(r.commits, parts...) / among }
			b.report.add(t.figures("sizing_"+workload+"_"+name, "", "µs", used)...)
		}
		add("leader", 1, leaderServer, leaderSidecar, leaderBouncer)
		add("follower", sizingRegions-1, followerServer, followerSidecar)
		r := t.gateway
		b.report.note("%s: of the leader's time, its sidecar takes %.0f µs and its walsender %.0f µs",
			workload, r.cpu.micros(r.commits, leaderSidecar), r.cpu.micros(r.commits, leaderWalsender))
	}
	return nil
}

// walsenderOf returns the process that decodes the WAL of a server with one replicated database.
func walsenderOf(ctx context.Context, dsn string) (pid int, err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return 0, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	if err := conn.QueryRow(ctx, "SELECT active_pid FROM pg_replication_slots WHERE active AND slot_type = 'logical'").Scan(&pid); err != nil {
		return 0, fmt.Errorf("find the leader's walsender: %w", err)
	}
	return pid, nil
}
