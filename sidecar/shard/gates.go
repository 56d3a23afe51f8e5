package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/shard/database"
)

// gate returns the fence that lets clients write in the tables of s, or refuses them. log is the shard whose
// log orders the commits of s: s itself, or main while s is folded. Only the leader of that log opens and closes it.
func (s *Shard) gate(log *Shard) catalog.Gate {
	return catalog.Gate{Shard: s.name, Log: log.name, Number: uint32(s.groupID)}
}

// openGates lets clients write in everything whose commits this shard's log orders: for
// main that includes the folded shards. horizon is 0 if no other region's term came since
// the last opening. own reports whether the log's own gate has opened, also with an error.
func (se *Session) openGates(ctx context.Context, ballot paxosgroup.Ballot, horizon uint64) (own bool, err error) {
	counter, replica := int64(ballot.Counter), int64(ballot.Replica)
	se.mu.Lock()
	gates := se.set.Directory().Gates(se.shard)
	se.mu.Unlock()
	for _, s := range gates {
		switch {
		case s != se.shard:
			err = s.gate(se.shard).Open(ctx, se.ctl, counter, replica, 0)
		case !s.IsMain():
			err = se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) error {
				return s.gate(s).Open(ctx, conn, counter, replica, horizon)
			})
		default:
			own, err = se.openFences(ctx, ballot, horizon)
		}
		if err != nil {
			return own, err
		}
		own = own || s == se.shard
	}
	return own, nil
}

// openFences opens main's gate, which is the fence of each database.
func (se *Session) openFences(ctx context.Context, ballot paxosgroup.Ballot, horizon uint64) (opened bool, err error) {
	se.mu.Lock()
	f := database.Fence{Shard: se.shard.name, Slot: uint64(se.view.term.slot), NewTerm: horizon != 0,
		Opening: catalog.Opening{Counter: int64(ballot.Counter), Replica: int64(ballot.Replica), Horizon: cmp.Or(horizon, se.shard.Horizon())}}
	se.mu.Unlock()
	return se.databases.OpenFences(ctx, se.ctl, f)
}

// openMissing opens the gates of folded shards, and the fences of further databases, that are closed while main's is open: an
// earlier session may have ended before it had opened one.
func (se *Session) openMissing(ctx context.Context, ballot paxosgroup.Ballot) error {
	if !se.shard.IsMain() {
		return nil
	}
	for _, s := range se.set.foldedNow() {
		gate := s.gate(se.shard)
		open, err := gate.IsOpen(ctx, se.ctl)
		if err == nil && !open {
			err = gate.Open(ctx, se.ctl, int64(ballot.Counter), int64(ballot.Replica), 0)
		}
		if err != nil {
			return err
		}
	}
	if err := se.restoreMargins(ctx); err != nil {
		return err
	}
	_, err := se.openFences(ctx, ballot, 0)
	return err
}

// reopenFence lets clients write again after an attempt to close, in the same term. A gate that is still open
// stays as it is: it may have been opened in an earlier term of this region, and replacing it takes a lock that
// clients hold while they wait in COMMIT.
func (se *Session) reopenFence(ctx context.Context, ballot paxosgroup.Ballot) error {
	var open bool
	err := se.Control(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		if !se.shard.IsMain() {
			open, err = se.shard.gate(se.shard).IsOpen(ctx, conn)
			return err
		}
		state, err := catalog.ReadFence(ctx, conn, se.shard.name)
		open = state.Open
		return err
	})
	switch {
	case err != nil:
		return err
	case open:
		return se.openMissing(ctx, ballot)
	}
	return se.openFenceAgain(ctx, ballot)
}

// closeGates is the opposite of openGates. When it returns nil, no transaction is running that could still commit
// to this shard's log. Transactions in flight get the duration wait to end by themselves.
func (se *Session) closeGates(ctx context.Context, conn *pgx.Conn, ballot paxosgroup.Ballot, wait time.Duration) error {
	counter, replica := int64(ballot.Counter), int64(ballot.Replica)
	se.mu.Lock()
	gates := se.set.Directory().GatesToClose(se.shard)
	se.mu.Unlock()
	for _, s := range gates {
		if s.IsMain() {
			continue // its gate is the fence, below
		}
		if err := s.gate(se.shard).Close(ctx, conn, counter, replica, wait); err != nil {
			return err
		}
	}
	if !se.shard.IsMain() {
		return se.endWriters(ctx, conn)
	}
	return se.databases.CloseFences(ctx, conn, func(ctx context.Context, db entry.Database, conn *pgx.Conn) error {
		newest, err := se.newestBallot(ctx, conn, ballot)
		if err != nil {
			return err
		}
		return catalog.CloseFence(ctx, conn, se.shard.name, int64(newest.Counter), int64(newest.Replica), wait, se.spared(db)...)
	})
}

// newestBallot returns the newer of ballot and the ballot of the fence in conn's database.
func (se *Session) newestBallot(ctx context.Context, conn *pgx.Conn, ballot paxosgroup.Ballot) (paxosgroup.Ballot, error) {
	fence, err := catalog.ReadFence(ctx, conn, se.shard.name)
	if its := (paxosgroup.Ballot{Counter: uint64(fence.Counter), Replica: paxosgroup.ReplicaID(fence.Replica)}); ballot.Less(its) {
		return its, err
	}
	return ballot, err
}

// endWriters ends the sessions that have a transaction id, and have not written in a shard
// that this region goes on leading.
func (se *Session) endWriters(ctx context.Context, first *pgx.Conn) error {
	return se.databases.Control(ctx, first, func(ctx context.Context, db entry.Database, conn *pgx.Conn) error {
		if _, err := catalog.TerminateWriters(ctx, conn, se.spared(db)...); err != nil {
			return fmt.Errorf("end writers: %w", err)
		}
		return nil
	})
}

// spared returns the groups of the other shards that this region leads in a database.
func (se *Session) spared(db entry.Database) []uint32 {
	if db != entry.FirstDatabase {
		return nil
	}
	return se.shard.Neighbours()
}

// Neighbours returns the groups of the other shards that this region leads.
func (s *Shard) Neighbours() []uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	var groups []uint32
	for _, other := range s.set.running {
		if other != s && !other.role.proposing.IsZero() {
			groups = append(groups, uint32(other.groupID))
		}
	}
	return groups
}

// LeadsAnother reports whether this region leads another shard, or is about to go on leading one
// as soon as the stream has started over.
func (s *Shard) LeadsAnother() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.set.running, func(other *Shard) bool {
		return other != s && !(other.role.proposing.IsZero() && other.role.restart.IsZero())
	})
}

// CloseAll closes the fences of all shards.
func (set *Set) CloseAll(ctx context.Context, conn *pgx.Conn) error {
	var errs []error
	for _, part := range set.Sessions() {
		errs = append(errs, part.CloseFence(ctx, conn))
	}
	return errors.Join(errs...)
}
