package streaming

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/wal"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

const (
	// undecodedBytesMax is how much WAL the server may have yet to decode. Every commit waits behind that.
	undecodedBytesMax = 512 << 10
	// standstillAfter is after what time without progress the decoder no longer slows anybody. It may wait for the
	// lock of the very transaction that would be slowed.
	standstillAfter = time.Second
	// reportAfter is for how long writers must have been slowed before HEALTH says so.
	reportAfter = 2 * time.Second
	// reportEvery is the interval between two updates of that note in HEALTH.
	reportEvery = time.Second
	// fitAgain is the pause before tables are tried again that were locked.
	fitAgain = 10 * time.Second
)

// Backlog says what a writer of pieces should wait for, besides the decoder.
type Backlog struct {
	Leads    bool     // this region takes writes
	Unchosen bool     // the logs of a majority
	Replay   []string // the databases of some of these regions
}

// brake slows the writers of large transactions, for one period of activity. See brake.sql in package catalog.
type brake struct {
	keeper   *Keeper
	ordered  bool // the database has an order of this brake
	prepared bool // its session has been used
	on       bool
	since    time.Time // when it was first applied
	steered  time.Time // when steer was last called
	reported time.Time // when HEALTH was last told
	failed   bool
	decoded  entry.LSN
	moved    time.Time // when the decoder was first seen there
}

// steer applies the brake to some transactions or releases it, and reports whether it is applied.
func (b *brake) steer(ctx context.Context, large []uint64) bool {
	cfg := &b.keeper.cfg
	if !cfg.Brake {
		return false
	}
	now := time.Now()
	backlog := cfg.Backlog(now)
	if b.on {
		cfg.Braked(large, b.steered, now, backlog.cause())
	}
	b.steered = now
	if !backlog.Leads || len(large) == 0 {
		if backlog.Leads {
			b.prepare(ctx)
		}
		b.release(ctx)
		return false
	}
	b.ordered, b.prepared = true, true
	err := b.keeper.braking.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		state, err := catalog.SteerBrake(ctx, conn, cfg.Slot, large, b.undecodedLimit(), backlog.Unchosen || len(backlog.Replay) > 0)
		if err == nil && state.Decoded != b.decoded {
			b.decoded, b.moved = state.Decoded, time.Now()
		}
		if b.on = state.On; !state.On {
			return err
		}
		if state.Unflushed > undecodedBytesMax/2 { // the decoder reads only what is on disk, and the writer waits for the decoder
			if _, err := wal.Flush(ctx, conn.PgConn()); err != nil {
				return err
			}
		}
		return b.report(ctx, conn, large, backlog)
	})
	if err != nil && !b.failed {
		b.failed = true
		cfg.Log.Warn("cannot slow the writers of large transactions, so other commits may wait behind them", "err", err)
	}
	return b.on
}

// prepare opens the session and plans its statement while the first block arrives. A writer runs free until
// the first order, and all commits wait behind what it writes meanwhile.
func (b *brake) prepare(ctx context.Context) {
	if b.prepared {
		return
	}
	b.prepared = true
	_ = b.keeper.braking.do(ctx, func(ctx context.Context, conn *pgx.Conn) error { // the first order reports a failure
		_, err := catalog.SteerBrake(ctx, conn, b.keeper.cfg.Slot, []uint64{}, math.MaxInt64, false)
		return err
	})
}

// report tells HEALTH which jobs are slowed and why, once that has lasted.
func (b *brake) report(ctx context.Context, conn *pgx.Conn, large []uint64, backlog Backlog) error {
	if b.since.IsZero() {
		b.since = time.Now()
	}
	if time.Since(b.since) < reportAfter || time.Since(b.reported) < reportEvery {
		return nil
	}
	b.reported = time.Now()
	database, pids, err := catalog.ProcessesOf(ctx, conn, large)
	if err != nil || len(pids) == 0 {
		return err
	}
	text := fmt.Sprintf("large transactions are slowed to the pace of %s: %s in database %q", backlog.cause(), nameProcesses(pids), database)
	b.keeper.cfg.Health.Set(health.WriterSlowed, health.Of(text, health.FollowStatus))
	return nil
}

func nameProcesses(pids []int32) string {
	if len(pids) == 1 {
		return fmt.Sprint("process ", pids[0])
	}
	return fmt.Sprintf("process %d and %d more", pids[0], len(pids)-1)
}

func (b *brake) undecodedLimit() int64 {
	if !b.moved.IsZero() && time.Since(b.moved) >= standstillAfter {
		return math.MaxInt64
	}
	return undecodedBytesMax
}

func (b Backlog) cause() string {
	switch {
	case len(b.Replay) > 0:
		return "replay in " + strings.Join(b.Replay, ", ")
	case b.Unchosen:
		return "the network and the log's disks"
	}
	return "logical decoding in this region"
}

// release need not succeed, because the brake expires.
func (b *brake) release(ctx context.Context) {
	b.keeper.cfg.Health.Clear(health.WriterSlowed)
	if b.ordered {
		b.ordered, b.on, b.since = false, false, time.Time{}
		_ = b.keeper.braking.do(ctx, catalog.ReleaseBrake)
	}
}

// FitBrakes gives every table the trigger by which its writers are slowed, or removes these, as cfg says. It returns
// when that is done, or ctx has ended. New tables get their trigger with their fence.
func FitBrakes(ctx context.Context, cfg Config) {
	for logged := false; ; {
		switched, left, err := fitOnce(ctx, cfg)
		pause := fitAgain
		switch {
		case switched: // a transaction that was running then may bring one more table
			pause = idleEvery
		case err == nil && left == 0:
			return
		case err != nil && ctx.Err() == nil && !logged:
			logged = true
			cfg.Log.Info("cannot fit the brake of large transactions to the tables yet, retrying", "err", err)
		}
		if tick.Sleep(ctx, pause) != nil {
			return
		}
	}
}

func fitOnce(ctx context.Context, cfg Config) (switched bool, left int, err error) {
	conn, err := cfg.Connect(ctx)
	if err != nil {
		return false, 0, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	// An order that a killed sidecar has left slows nobody, but each row would pay for finding that out.
	if err := catalog.ReleaseBrake(ctx, conn); err != nil {
		return false, 0, err
	}
	return catalog.FitBrakes(ctx, conn, cfg.Brake)
}
