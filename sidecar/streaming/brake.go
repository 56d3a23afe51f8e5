package streaming

import (
	"context"
	"math"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/wal"
	"quorate/sidecar/health"
	"quorate/tick"
)

const (
	// undecodedBytesMax is how much WAL the server may have yet to decode. Every commit waits behind that.
	undecodedBytesMax = 1 << 20
	// standstillAfter is after what time without progress the decoder no longer slows anybody. It may wait for the
	// lock of the very transaction that would be slowed.
	standstillAfter = time.Second
	// reportAfter is for how long writers must have been slowed before HEALTH says so.
	reportAfter = 2 * time.Second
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
	keeper  *Keeper
	on      bool
	since   time.Time // when it was first applied
	failed  bool
	decoded entry.LSN
	moved   time.Time // when the decoder was first seen there
}

// steer applies or releases the brake, and reports whether it is applied.
func (b *brake) steer(ctx context.Context) bool {
	cfg := &b.keeper.cfg
	if !cfg.Brake {
		return false
	}
	backlog := cfg.Backlog(time.Now())
	if !backlog.Leads {
		b.release(ctx)
		return false
	}
	err := b.keeper.braking.do(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		state, err := catalog.SteerBrake(ctx, conn, cfg.Slot, b.undecodedLimit(), backlog.Unchosen || len(backlog.Replay) > 0)
		if err == nil && state.Decoded != b.decoded {
			b.decoded, b.moved = state.Decoded, time.Now()
		}
		if b.on = state.On; err == nil && state.On && state.Unflushed > undecodedBytesMax/2 {
			_, err = wal.Flush(ctx, conn.PgConn()) // the decoder reads only what is on disk, and the writer waits for the decoder
		}
		return err
	})
	if err != nil && !b.failed {
		b.failed = true
		cfg.Log.Warn("cannot slow the writers of large transactions, so other commits may wait behind them", "err", err)
	}
	if b.on && b.since.IsZero() {
		b.since = time.Now()
	}
	if b.on && time.Since(b.since) >= reportAfter {
		cfg.Health.Set(health.WriterSlowed, health.Of("large transactions are slowed to the pace of "+backlog.cause(), health.FollowStatus))
	}
	return b.on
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
	if b.on || b.failed {
		b.on = false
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
