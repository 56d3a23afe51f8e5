package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"quorate/deploy/sandbox"
)

// idleCostMax is how much longer the active client may pause beside idle sessions, in seconds.
const idleCostMax = 0.5

// besideIdle measures the pause of one active client at a failover, alone and beside 2 000 idle sessions.
func (b *bench) besideIdle(ctx context.Context) error {
	many, kills := 2000, min(b.kills, 5)
	if b.short {
		many, kills = 300, min(kills, 2)
	}
	b.progress("idlesessions: starting quorate")
	o := quorateOptions(filepath.Join(b.dir, "idlesessions"), sandbox.WANGlobal, 3)
	o.PostgresSettings = map[string]string{"max_connections": strconv.Itoa(many + 100)}
	c, err := b.startQuorateAs(ctx, o)
	if err != nil {
		return err
	}
	defer c.stop()
	dsn, err := c.gatewayIn(keptGateway, "gateway", alwaysKept)
	if err := errors.Join(err, createBeat(ctx, c)); err != nil {
		return err
	}
	pauses, ended := map[int][]float64{}, 0
	for range kills {
		for _, idle := range []int{0, many} {
			pause, lost, err := killBesideIdle(ctx, c, dsn, idle)
			if err != nil {
				return err
			}
			b.progress("  killed beside %d idle sessions: a pause of %.2f s, and %d have ended", idle, pause.Seconds(), lost)
			pauses[idle], ended = append(pauses[idle], pause.Seconds()), ended+lost
			if err := c.restartFirst(ctx); err != nil {
				return err
			}
		}
	}
	alone := median(pauses[0])
	b.report.add(figure{name: fmt.Sprintf("failover_%d_idle_sessions", many), quorate: median(pauses[many]), peer: alone, unit: "s",
		target: fmt.Sprintf("<=%.3f", 1+idleCostMax/alone), peerIs: fmt.Sprintf("the same client alone; medians of %d kills", kills)})
	b.report.add(figure{name: "failover_idle_sessions_ended", quorate: float64(ended), peer: float64(kills * many), target: "<=0", unit: "sessions",
		peerIs: "all idle sessions"})
	return nil
}

// killBesideIdle kills the leader under one client that writes. It returns that client's pause, and how many of the idle
// sessions do not answer afterwards.
func killBesideIdle(ctx context.Context, c *quorateCluster, dsn string, idle int) (pause time.Duration, ended int, err error) {
	const atOnce = 16
	conns := make([]*pgx.Conn, 1+idle)
	each := func(do func(i int) error) error {
		var all errgroup.Group
		all.SetLimit(atOnce)
		for i := range conns {
			all.Go(func() error { return do(i) })
		}
		return all.Wait()
	}
	defer func() {
		for _, conn := range conns {
			if conn != nil {
				closeNow(conn)
			}
		}
	}()
	if err := each(func(i int) (err error) { conns[i], err = pgx.Connect(ctx, dsn); return err }); err != nil {
		return 0, 0, err
	}
	write := func() error {
		for {
			_, err := conns[0].Exec(ctx, "INSERT INTO bench_beat (at) VALUES (now())")
			if refused, is := errors.AsType[*pgconn.PgError](err); !is || refused.Code != "40001" {
				return err
			}
		}
	}
	if err := errors.Join(write(), c.settle(ctx)); err != nil {
		return 0, 0, err
	}
	if pause, err = pauseAtKill(ctx, c, write); err != nil {
		return 0, 0, err
	}
	var lost atomic.Int64
	err = each(func(i int) error {
		if conns[i].Ping(ctx) != nil {
			lost.Add(1)
		}
		return ctx.Err()
	})
	return pause, int(lost.Load()), err
}

// pauseAtKill kills the leader, and returns the longest time between two writes of a client that keeps writing.
// The leader has a core of its own meanwhile. The end of 2 000 processes takes seconds of processor time,
// which a machine that fails does not take from the other regions.
func pauseAtKill(ctx context.Context, c *quorateCluster, write func() error) (pause time.Duration, err error) {
	split, err := splitCores()
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, c.pinRegions(ctx, &split.all, &split.all)) }()
	if err := c.pinRegions(ctx, &split.one, &split.rest); err != nil {
		return 0, err
	}
	last := time.Now()
	killed := make(chan error, 1)
	go func() { killed <- c.Kill(ctx, first, sandbox.Both) }()
	for dead := false; !dead; sleep(ctx, beatInterval) {
		dead = len(killed) > 0
		if err := write(); err != nil {
			return 0, errors.Join(fmt.Errorf("the active client: %w", err), <-killed)
		}
		pause, last = max(pause, time.Since(last)), time.Now()
	}
	return pause, <-killed
}
