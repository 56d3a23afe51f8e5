package database

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
)

// fence is the state that the fences of all databases are to have.
type fence struct {
	open    bool
	opening catalog.Opening // with the present ballot, and the horizon of the last opening after another region's term
}

// Control runs a step on the control session of each database, all at the same time.
func (s *Set) Control(ctx context.Context, step func(context.Context, *pgx.Conn) error) error {
	return s.control(ctx, func() {}, func(d *Database) error { return step(ctx, d.control) })
}

// control calls before, and then runs a step in each database. No database comes or goes meanwhile.
func (s *Set) control(ctx context.Context, before func(), step func(*Database) error) error {
	if s == nil {
		return nil
	}
	if err := s.lock(ctx); err != nil {
		return err
	}
	defer s.unlock()
	before()
	return each(s.All(), func(d *Database) error {
		if err := d.renewControl(ctx); err != nil {
			return err
		}
		return d.checked(step(d))
	})
}

// checked ends the connection if an error has cost the control session. Then nobody knows whether the step had an effect.
func (d *Database) checked(err error) error {
	if d.control.IsClosed() {
		d.set.fail(errors.Join(errors.New("the control connection to database "+d.Name+" is closed"), err))
	}
	return err
}

// OpenFences lets clients write in all databases, after the first one's fence has opened. horizon is that of the
// first database. Fences that are open stay as they are.
func (s *Set) OpenFences(ctx context.Context, ballot paxosgroup.Ballot, horizon uint64) error {
	f := fence{true, catalog.Opening{Counter: int64(ballot.Counter), Replica: int64(ballot.Replica), Horizon: horizon}}
	return s.control(ctx, func() { s.fence = f }, func(d *Database) error { return d.openFence(ctx, f) })
}

func (d *Database) openFence(ctx context.Context, f fence) error {
	shard, o := d.set.cfg.Shard, f.opening
	if state, err := catalog.ReadFence(ctx, d.control, shard); err != nil || state.Open || d.yielded {
		return err
	}
	if err := catalog.PublishApplied(ctx, d.control, shard, uint64(d.set.standing().Opened)); err != nil {
		return err
	}
	last, err := catalog.ReadOpening(ctx, d.control, shard)
	if err != nil {
		return err
	}
	if last.Horizon == o.Horizon {
		return catalog.OpenFence(ctx, d.control, shard, o.Counter, o.Replica)
	}
	return catalog.OpenTerm(ctx, d.control, shard, o)
}

// CloseFences is catalog.CloseFence for all databases. It precedes that of the first.
func (s *Set) CloseFences(ctx context.Context, ballot paxosgroup.Ballot, wait time.Duration) error {
	return s.control(ctx, func() { s.fence.open = false }, func(d *Database) error {
		state, err := catalog.ReadFence(ctx, d.control, s.cfg.Shard)
		if err != nil {
			return err
		}
		newest := paxosgroup.Ballot{Counter: uint64(state.Counter), Replica: paxosgroup.ReplicaID(state.Replica)}
		if newest.Less(ballot) {
			newest = ballot
		}
		return catalog.CloseFence(ctx, d.control, s.cfg.Shard, int64(newest.Counter), int64(newest.Replica), wait)
	})
}

// YieldFences is the same with catalog.YieldFence. It reports whether a database has writers that are still to be ended.
func (s *Set) YieldFences(ctx context.Context, ballot paxosgroup.Ballot, p catalog.Patience) (writers bool, err error) {
	var some atomic.Bool
	err = s.control(ctx, func() { s.fence.open = false }, func(d *Database) error {
		if err := catalog.YieldFence(ctx, d.control, s.cfg.Shard, int64(ballot.Counter), int64(ballot.Replica), p); err != nil {
			return err
		}
		has, err := catalog.HasWriters(ctx, d.control)
		if has {
			some.Store(true)
		}
		return err
	})
	return some.Load(), err
}

// EndWriters is catalog.TerminateWriters for all databases.
func (s *Set) EndWriters(ctx context.Context) error {
	return s.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := catalog.TerminateWriters(ctx, conn)
		return err
	})
}
