package shard

import (
	"context"
	"errors"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// MustStartOver reports whether a shard proposes again what was captured and not chosen.
// The caller holds mu.
func (set *Set) MustStartOver() bool {
	return slices.ContainsFunc(set.running, func(s *Shard) bool { return !s.role.restart.IsZero() })
}

// NoProposalsInFlight reports whether no commit is on its way in a term that goes on. The next stream
// brings such a commit again, and it would be proposed in that term a second time. The
// caller holds mu.
func (set *Set) NoProposalsInFlight() bool {
	return !slices.ContainsFunc(set.running, func(s *Shard) bool {
		return s.account.InFlight(s.role.proposing, s.view.term.ballot, s.view.term.number)
	})
}

// Bounds of the entries that are proposed together. The last one may exceed that in bytes.
const (
	gatheredMax      = 512
	gatheredBytesMax = 4 << 20
)

// gathered holds the entries captured since the stream last waited for the server. They
// are proposed together, so that they share one message and one flush. Only capture
// uses it.
type gathered struct {
	term     paxosgroup.Ballot // of all of them
	payloads [][]byte
	bytes    int       // of all payloads
	stamps   []*Stamps // of the commits among them
}

func (g *gathered) clear() {
	clear(g.payloads)
	clear(g.stamps)
	g.payloads, g.stamps, g.bytes = g.payloads[:0], g.stamps[:0], 0
}

// Propose proposes the gathered entries, and only in the term in which they were
// gathered. If leadership was lost and regained in between, settle and renew decide
// whether these commits have a place in the new term.
func (s *Shard) Propose(ctx context.Context) error {
	g := &s.gathered
	if len(g.payloads) == 0 {
		return nil
	}
	defer g.clear()
	s.mu.Lock()
	gap := s.account.Unproposed // then nothing after it may be proposed
	s.mu.Unlock()
	if gap {
		return nil
	}
	proposed, number, err := s.group.ProposeAll(ctx, g.term, g.payloads)
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, st := range g.stamps {
		st.Proposed = now
	}
	if proposed > 0 {
		s.account.ProposedIn, s.account.ProposedAs = g.term, number
	}
	if err != nil {
		if ctx.Err() != nil || !errors.Is(err, paxosgroup.ErrNotLeader) {
			return err
		}
		s.withhold(g.term)
		s.mu.WakeWatchers()
		return nil
	}
	s.database.Confirm()
	s.mu.Notify() // The entries may have been learned already, and then nothing else wakes those who wait for the confirmation.
	return nil
}

// Gather adds a payload to those that Propose proposes together. A commit comes with its stamps, and anything else with nil.
func (s *Shard) Gather(ctx context.Context, term paxosgroup.Ballot, p entry.Payload, st *Stamps) error {
	g := &s.gathered
	if g.term != term || len(g.payloads) >= gatheredMax || g.bytes >= gatheredBytesMax {
		if err := s.Propose(ctx); err != nil {
			return err
		}
		g.term = term
	}
	g.payloads = append(g.payloads, p.Append(make([]byte, 0, p.EncodedBytes())))
	g.bytes += p.EncodedBytes()
	if st == nil {
		return s.admitFragment(p)
	}
	st.term, st.Traced = term, s.set.tracer != nil && s.set.tracer.Sampled(s.commits.traced(s.database.Incarnation(), 0, term, p.Header))
	g.stamps = append(g.stamps, st)
	return nil
}
