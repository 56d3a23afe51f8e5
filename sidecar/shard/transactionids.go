package shard

import (
	"context"
	"time"

	"quorate/replication/xid"
	"quorate/sidecar/status/admin"
)

// TransactionIDs keeps transaction ids from going back when a shard's writes come to this region. See
// package xidfloor.
type TransactionIDs interface {
	// Committed takes the id of a commit in a log. It does not wait.
	Committed(id uint64)
	// Counter returns the last reading of the server's counter. It does not wait.
	Counter() xid.Reading
	// Look says that this region begins to lead, or is about to stop. It does not wait.
	Look()
	// BeforeWrites returns when the server's ids are above those of the previous writer.
	BeforeWrites(ctx context.Context, previous string) error
	// Unfit reports whether BeforeWrites would take long. changed is closed when the answer changes.
	Unfit() (unfit bool, changed <-chan struct{})
}

// anyIDs is the TransactionIDs of a witness, and does nothing.
type anyIDs struct{}

func (anyIDs) Committed(uint64)                           {}
func (anyIDs) Counter() xid.Reading                       { return xid.Reading{} }
func (anyIDs) Look()                                      {}
func (anyIDs) BeforeWrites(context.Context, string) error { return nil }
func (anyIDs) Unfit() (bool, <-chan struct{})             { return false, nil }

func (set *Set) transactionIDs() TransactionIDs {
	if set.ids == nil {
		return anyIDs{}
	}
	return set.ids
}

// Counter implements capture.Config.Counter.
func (set *Set) Counter() xid.Reading { return set.transactionIDs().Counter() }

// Interrupted reports whether this database may have been the last to take the writes of the shard's log, and takes them
// no more. That ends when its fence opens again, or when it has applied the beginning of another database's term.
func (s *Shard) Interrupted() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.role.open || !s.Apart() {
		return false
	}
	hasLed := !s.role.opened.term.IsZero()
	return s.role.state == admin.StateStarting || s.view.term.incarnation == s.incarnation || hasLed && s.role.applied < s.view.term.slot
}

// previousWriter returns the region that took a shard's writes before this one was elected, or "" if that is not
// known.
func (s *Shard) previousWriter() string {
	s.mu.Lock()
	last, unfolded := s.view.lastForeign, !s.IsMain() && s.placed.Opened < s.placed.Decided
	s.mu.Unlock()
	if unfolded {
		return s.set.main.Leader()
	}
	m, _ := s.group.Status().Membership.Member(last.Replica)
	return m.Region
}

// foldIDsWithin bounds how long main's leader does nothing else than wait for the ids of a shard.
const foldIDsWithin = 2 * time.Second

// hasIDsOf reports whether the server's ids are above those of a shard that is closed to be folded. If
// not, the fold is tried again later.
func (se *Session) hasIDsOf(ctx context.Context, x *Shard) bool {
	ctx, cancel := context.WithTimeout(ctx, foldIDsWithin)
	defer cancel()
	return se.set.transactionIDs().BeforeWrites(ctx, x.Leader()) == nil
}
