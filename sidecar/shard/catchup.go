package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
)

// catchUpLook is the interval at which a region that was elected looks whether it should give up.
const catchUpLook = 500 * time.Millisecond

// errOpening refuses what only a region that takes writes can do.
var errOpening = errors.New("this region was elected, and takes no writes until its database has applied the log: see paxosctl status")

// catchUp returns how far this region is.
func (se *Session) catchUp() succession.Progress {
	chosen, _ := se.group.Chosen()
	st := se.group.Status()
	sends := slices.ContainsFunc(st.Peers, func(p paxosgroup.PeerStatus) bool {
		return se.shard.Peers().Clients().Link(st.Membership.RegionOf(p.ID)).EntriesWait
	})
	se.mu.Lock()
	defer se.mu.Unlock()
	return succession.Progress{
		Applied: se.role.applied, Chosen: chosen, Conflict: se.role.conflict != "", Stopped: se.shard.stops.halt.Stop != nil,
		Inherits: !st.Opened && st.LastSlot > st.Chosen, Sends: sends,
		Waits: !se.role.readsBack.IsZero() || !se.shard.IsMain() && se.set.main.role.applied < max(se.shard.placed.Decided, se.role.awaits),
	}
}

// untilGivenUp returns why a promotion should end, or nil when ctx has ended. steps counts the steps that it has begun.
func (se *Session) untilGivenUp(ctx context.Context, steps *atomic.Int64) *succession.Withdrawal {
	begun, preferred := time.Now(), se.shard.Preferred()
	promotion := succession.NewPromotion(begun, se.shard.transfers.withdrawals)
	others := func() []succession.Region { return se.shard.transfers.askRivals(ctx, preferred) }
	tick := time.NewTicker(catchUpLook)
	defer tick.Stop()
	for {
		var requests chan request
		if time.Since(begun) > promoteWithin { // before that, they wait for the end of the step
			requests = se.requests
		}
		select {
		case <-ctx.Done():
			return nil
		case r := <-requests:
			r.done <- errOpening
			continue
		case <-tick.C:
		}
		at := se.catchUp()
		at.Steps = steps.Load()
		if up := promotion.Look(time.Now(), at, se.set.OwnHandicaps(), others); up != nil && ctx.Err() == nil {
			return up
		}
	}
}

// stepDown returns when the leadership of ballot has ended, or could not be handed over and
// goes on.
func (se *Session) stepDown(ctx context.Context, ballot paxosgroup.Ballot, up *succession.Withdrawal) {
	if up.Cause == succession.Backlog {
		if err := se.group.Transfer(ctx, up.To.ID, up.Why); err != nil && ctx.Err() == nil {
			se.log.Warn("region did not take over leadership", "peer_region", up.To.Name, "err", err)
		}
		return
	}
	se.group.ResignTo(up.To.ID, up.Why)
	for ctx.Err() == nil {
		changed := se.group.StatusChanged()
		if st := se.group.Status(); st.Role != paxosgroup.Leader || st.Ballot != ballot {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// decoding reports whether the server still has to decode a large transaction that replay wrote.
// The caller holds mu.
func (set *Set) decoding() bool { return slices.ContainsFunc(set.running, (*Shard).written) }

// written reports whether that is one of this shard.
func (s *Shard) written() bool {
	return s.role.portion.slot != 0 && s.role.portion.slot <= s.role.applied
}

// readBack waits until the server has decoded it. It sends commits in their order, so no COMMIT
// returns before that, and clients should wait while they hold no locks.
func (se *Session) readBack(ctx context.Context) error {
	se.mu.Lock()
	if se.set.decoding() {
		se.role.readsBack = time.Now()
	}
	se.mu.Unlock()
	defer se.mu.Update(func() { se.role.readsBack = time.Time{} })
	return se.decoded(ctx, se.captureAll)
}

// decoded returns when what replay has written so far is decoded. capture waits until everything
// committed so far has been captured.
func (se *Session) decoded(ctx context.Context, capture func(context.Context) error) error {
	written := make(map[*Shard]paxosgroup.Slot)
	se.mu.Lock()
	for _, s := range se.set.running {
		if s.written() {
			written[s] = s.role.portion.slot
		}
	}
	se.mu.Unlock()
	if len(written) == 0 {
		return nil
	}
	if err := capture(ctx); err != nil {
		return err
	}
	se.mu.Update(func() {
		for s, slot := range written {
			if s.role.portion.slot == slot {
				s.role.portion = portion{}
			}
		}
	})
	return nil
}

// PredecodeWAL does so in a region that follows. A planned transfer there waits for it while the
// old leader takes writes.
func (se *Session) PredecodeWAL(ctx context.Context) error {
	capture := func(ctx context.Context) error {
		conn, err := se.server.Connect(ctx, purpose.Decoding)
		if err != nil {
			return err
		}
		defer pgsession.Close(conn)
		end, err := catalog.Nudge(ctx, conn)
		if err != nil {
			return err
		}
		return se.capturedTo(ctx, end)
	}
	for {
		if se.mu.Await(ctx, se.set.decoding) != nil {
			return nil
		}
		err := se.decoded(ctx, capture)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			se.log.Warn("cannot look whether the server has decoded what replay wrote, retrying", "err", err)
			select {
			case <-time.After(time.Second):
			case <-ctx.Done():
			}
		}
	}
}

// portion is how much replay has applied of a large transaction.
type portion struct {
	slot     paxosgroup.Slot // where it commits
	begun    time.Time
	done, of uint32 // fragments
	bytes    uint64 // of all of them
}

func (p *portion) String() string {
	text := fmt.Sprintf("a transaction of %s, of which %d %% are applied", seeding.Mebibytes(float64(p.bytes)), 100*p.done/p.of)
	if left := p.left(time.Since(p.begun)); left >= time.Second {
		text += fmt.Sprintf(", about %v left", left.Round(time.Second))
	}
	return text
}

// left estimates how long the rest takes; 0: not known.
func (p *portion) left(took time.Duration) time.Duration {
	if p.done == 0 {
		return 0
	}
	return time.Duration(float64(took) * float64(p.of-p.done) / float64(p.done))
}

// countFragments counts the fragments of a large transaction that replay takes.
func (s *Shard) countFragments(slot paxosgroup.Slot, p entry.Payload, yield func(body []byte) error) func(body []byte) error {
	now := portion{slot: slot, begun: time.Now(), of: max(p.Fragment, 1), bytes: p.Header.BodyBytes}
	return func(body []byte) error {
		s.mu.Lock()
		s.role.portion = now
		s.mu.Unlock()
		now.done++
		return yield(body)
	}
}

// awaited says what a region that was elected still has to apply; empty: it was not elected,
// or has applied everything. The caller holds mu.
func (s *Shard) awaited(chosen paxosgroup.Slot) string {
	switch {
	case s.role.state != admin.StatePromoting:
		return ""
	case !s.role.readsBack.IsZero():
		return fmt.Sprintf("this region was elected and takes writes when its server has decoded what replay wrote, for %v so far", time.Since(s.role.readsBack).Round(time.Second))
	case s.role.applied >= chosen:
		return ""
	}
	text := fmt.Sprintf("this region was elected and takes writes when its database has applied the log: %d of %s", s.role.applied, diagnosis.Counted(uint64(chosen), "slot"))
	if s.role.portion.slot > s.role.applied {
		text += "; next is " + s.role.portion.String()
	}
	return text
}
