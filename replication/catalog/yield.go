package catalog

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/tick"
)

// Patience is how long a region that could go on leading tries to close its fences for another.
type Patience struct {
	Ends  time.Time // transactions may end by themselves until then
	Until time.Time // the region gives up
}

// yieldLockTimeout bounds each attempt: new writers queue behind it, and those that are in the way
// of others must go first.
const yieldLockTimeout = 500 * time.Millisecond

// BusyError says why the fences were not closed: nothing was ended that could have committed.
type BusyError struct{ Open, Committing int }

func (e *BusyError) Error() string {
	switch {
	case e.Open > 1:
		return fmt.Sprintf("%d transactions did not end in time, %d of them in COMMIT", e.Open, e.Committing)
	case e.Committing > 0:
		return "a transaction did not end in time; it is in COMMIT"
	}
	return "a transaction did not end in time"
}

// YieldFence is CloseFence for a region that may change its mind. It ends no session that waits in
// COMMIT, and others only when they are all that is in the way: transactions that last longer than
// p.Ends, while no other one ends. It leaves writers alone that have not passed the fence. If it
// returns an error, the fence may be open or closed.
func YieldFence(ctx context.Context, conn *pgx.Conn, shard string, counter, replica int64, p Patience) error {
	if err := yield(ctx, conn, movement("close_fence", shard, counter, replica), holdersOfFence, p); err != nil {
		return fmt.Errorf("close the fence of shard %s at ballot %d.%d: %w", shard, counter, replica, err)
	}
	return nil
}

// Yield is the same for a gate.
func (g Gate) Yield(ctx context.Context, conn *pgx.Conn, counter, replica int64, p Patience) error {
	if err := yield(ctx, conn, g.movement(counter, replica, false), g.holders(), p); err != nil {
		return fmt.Errorf("close the gate of shard %s at ballot %d.%d: %w", g.Shard, counter, replica, err)
	}
	return nil
}

func yield(ctx context.Context, conn *pgx.Conn, statement, holders string, p Patience) error {
	for before := -1; ; {
		attempt := min(yieldLockTimeout, max(time.Until(p.Until), fenceLockTimeout))
		moved, err := moveFenceWithin(ctx, conn, statement, attempt)
		if !IsLocked(err) {
			if err == nil && !moved {
				err = ErrStaleBallot
			}
			return err
		}
		var busy BusyError
		err = conn.QueryRow(ctx, "SELECT count(*), count(*) FILTER (WHERE waits) FROM ("+candidates+holders+") c", conn.Config().Database).Scan(&busy.Open, &busy.Committing)
		now := time.Now()
		switch {
		case err != nil:
			return err
		case busy.Committing == 0 && busy.Open == before && now.After(p.Ends) && now.Before(p.Until):
			query := "SELECT t.pid FROM (" + candidates + holders + ") t WHERE NOT t.waits"
			if _, err := signal(ctx, conn, pgsession.ForFence, query, conn.Config().Database); err != nil {
				return err
			}
			p.Until = now.Add(4 * yieldLockTimeout) // or they would have been ended for nothing
		case now.After(p.Until):
			return &busy
		}
		before = busy.Open
		if err := tick.Sleep(ctx, fenceLockTimeout/4); err != nil {
			return err
		}
	}
}

// HasWriters reports whether TerminateWriters would end a session.
func HasWriters(ctx context.Context, conn *pgx.Conn, spared ...uint32) (has bool, err error) {
	which := writers
	if len(spared) > 0 {
		if which, err = writersBeside(ctx, conn, spared); err != nil || which == "" {
			return false, err
		}
	}
	if err := conn.QueryRow(ctx, "SELECT EXISTS ("+candidates+which+")", conn.Config().Database).Scan(&has); err != nil {
		return false, fmt.Errorf("look for writing sessions: %w", err)
	}
	return has, nil
}
