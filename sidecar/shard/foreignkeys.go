package shard

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/tick"
)

// A shard's tables may have foreign keys to main. No region may show such a row before its parent, so the shard's log says how
// much of main's log its commits need.

// AddsKeys implements capture.Config.AddsKeys. Any client can send the message that announces new keys, so a commit of another
// log than main's is not waited for.
func (set *Set) AddsKeys(end entry.LSN, replayed bool) {
	set.mu.Lock()
	defer set.mu.Unlock()
	if replayed || set.ledger.Capturing.Of != &set.main.account {
		end = 0
	}
	set.keys.Add(end)
}

// GatherNeeds precedes the first payload of a commit. It gathers an entry Needs if the database has got keys since the last such entry.
func (s *Shard) GatherNeeds(ctx context.Context, term paxosgroup.Ballot) error {
	set := s.set
	var need placement.Need
	var after paxosgroup.Slot
	decided := func() bool {
		need, after = set.Directory().NextNeed(&set.keys, s, term, set.main.role.applying)
		return need != placement.AwaitKeys
	}
	s.mu.Lock()
	now := decided()
	s.mu.Unlock()
	if !now {
		for _, log := range []*Shard{set.main, s} { // the commit with the keys may be among those gathered, and earlier ones need not wait
			if err := log.Propose(ctx); err != nil {
				return err
			}
		}
		if err := s.mu.Await(ctx, decided); err != nil {
			return err
		}
	}
	switch need {
	case placement.WithholdKeys:
		s.mu.Update(func() { s.withhold(term) })
	case placement.NoteNeed:
		s.mu.Lock()
		set.keys.Covered(s.groupID, term)
		s.mu.Unlock()
		p := entry.Placement{Shard: s.name, Number: uint32(s.groupID), Step: entry.Needs, After: uint64(after)}
		return s.Gather(ctx, term, entry.Payload{Type: entry.TypePlacement, Placement: &p}, nil)
	}
	return nil
}

// awaitMain waits at another region's Needs or Admitted until this database shows main's log up to the slot that the entry names.
func (r *replayer) awaitMain(ctx context.Context, at paxosgroup.Slot, p *entry.Placement) error {
	s, main, after := r.shard, r.shard.set.main, paxosgroup.Slot(p.After)
	applied := func() bool { return s.set.Directory().MayApply(s, s, p) }
	r.mu.Lock()
	met, shown := applied(), s.role.needed
	r.mu.Unlock()
	if after <= shown {
		return nil
	}
	if !met {
		if err := r.flush(ctx); err != nil {
			return err
		}
		r.reached(at - 1)
		r.mu.Update(func() { s.role.awaits = after })
		main.hasten(after)
		if err := r.mu.Await(ctx, applied); err != nil {
			return err
		}
	}
	if err := r.session.awaitOwnCommits(ctx, shown, after); err != nil {
		return err
	}
	if err := s.LockApplying(ctx); err != nil { // see Needed
		return err
	}
	defer s.UnlockApplying()
	r.mu.Lock()
	defer r.mu.Unlock()
	s.role.needed = after
	return nil
}

// visibleEvery is how often replay checks whether a confirmed COMMIT has ended.
const visibleEvery = 2 * time.Millisecond

// awaitOwnCommits returns when other sessions see this database's own commits between two slots of main's log. These count as applied
// while they still wait for their confirmation.
func (se *Session) awaitOwnCommits(ctx context.Context, after, through paxosgroup.Slot) error {
	main := se.set.main
	se.mu.Lock()
	last, _ := main.account.Own.SlotAt(main.account.Effective)
	se.mu.Unlock()
	for visible := last <= after; !visible; {
		err := se.controls.borrow(ctx, func(ctx context.Context, conn *pgx.Conn) error {
			oldest, err := catalog.OldestRunning(ctx, conn)
			if err != nil {
				return err
			}
			xids := main.OwnTransactions(after, through, oldest)
			if visible = len(xids) == 0; !visible {
				visible, err = catalog.AllVisible(ctx, conn, xids)
			}
			return err
		})
		if err == nil && !visible {
			err = tick.Sleep(ctx, visibleEvery)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// Needed returns the slot of main's log that the applied commits of the shard need. It does not rise while the shard's replay is
// paused. The caller holds mu.
func (s *Shard) Needed() paxosgroup.Slot { return s.role.needed }

// roundRetry is the pause after a failed attempt to catch up with main.
const roundRetry = 100 * time.Millisecond

// roundWithin is the timeout of a round, which equals that of quorate.await_parents.
const roundWithin = 10 * time.Second

// ServeParents catches up with main for the sessions that miss the parent of a foreign key, until ctx ends. It has a session with the
// server only while this region leads a shard with such keys.
func (se *Session) ServeParents(ctx context.Context) error {
	for se.mu.Await(ctx, se.set.leadsChildren) == nil {
		if err := se.serveRounds(ctx); err != nil && ctx.Err() == nil {
			se.log.Debug("cannot serve the sessions that miss the parent of a foreign key, retrying", "err", err)
			_ = tick.Sleep(ctx, roundRetry) // the loop sees the end of ctx
		}
	}
	return nil
}

// leadsChildren reports whether this region leads a shard that has foreign keys to main. The caller holds mu.
func (set *Set) leadsChildren() bool {
	return slices.ContainsFunc(set.running[1:], func(s *Shard) bool { return s.placed.Refers && !s.role.proposing.IsZero() })
}

func (se *Session) serveRounds(ctx context.Context) error {
	conn, err := se.server.Connect(ctx, purpose.Parents)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	if _, err := conn.Exec(ctx, "SET default_transaction_read_only = off; SET log_min_duration_statement = -1; SET log_min_duration_sample = -1"); err != nil {
		return err
	}
	for leads := true; leads; {
		round, err := catalog.AwaitRound(ctx, conn)
		if err == nil && round > 0 {
			err = se.serveRound(ctx, conn, round)
		}
		if err != nil {
			return err
		}
		se.mu.Lock()
		leads = se.set.leadsChildren()
		se.mu.Unlock()
	}
	return nil
}

func (se *Session) serveRound(ctx context.Context, conn *pgx.Conn, round int64) error {
	bounded, cancel := context.WithTimeout(ctx, roundWithin)
	defer cancel()
	if _, err := se.set.FreshIn(bounded, []string{}); err != nil {
		return fmt.Errorf("catch up with main: %w", err)
	}
	se.set.metrics.parentRounds.Inc()
	return catalog.EndRound(ctx, conn, round)
}

// doubtKeys marks the foreign keys of the shards whose parents a recovery may have lost, before main's first leader after it takes writes.
func (se *Session) doubtKeys(ctx context.Context, ballot paxosgroup.Ballot) error {
	if !se.shard.IsMain() || se.set.recovered == nil {
		return nil
	}
	for _, name := range se.set.recovered.Orphaned {
		se.mu.Lock()
		x := se.set.named(name)
		done := func() bool { return x == nil || x.placed.Doubted > se.shard.RecoveredAt() }
		var p *entry.Placement
		if !done() {
			p = &entry.Placement{Shard: name, Number: uint32(x.groupID), Step: entry.Doubted, Schemas: x.placed.Schemas}
		}
		se.mu.Unlock()
		if p == nil {
			continue
		}
		if err := catalog.DoubtKeys(ctx, se.ctl, p.Schemas); err != nil {
			return err
		}
		if err := se.placeIn(ctx, ballot, p, done); err != nil {
			return err
		}
	}
	return nil
}
