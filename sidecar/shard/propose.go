package shard

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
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

// These limits bound the entries that are proposed together. The last entry may exceed the limit in bytes.
const (
	gatheredMax      = 512
	gatheredBytesMax = 4 << 20
)

// gathered holds the entries captured since the stream last waited for the server. They
// are proposed together, so that they share one message and one flush. Only capture
// uses it.
type gathered struct {
	term     paxosgroup.Ballot // the term of all entries
	payloads [][]byte
	bytes    int       // the size of all payloads
	stamps   []*Stamps // the stamps of the commits among the entries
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

// The leader sends a large transaction in pieces while it runs. Its writer is slowed while the log or the followers
// are further behind than these bounds. They leave the network and replay enough to do, and take them well under a second.
const (
	unchosenBytesMax    = 2 << 20
	unappliedBytesMax   = 8 << 20
	unappliedChangesMax = 30_000
	unappliedPiecesMax  = 256
)

// sending is what the leader knows of its pieces in the present term. mu guards it.
type sending struct {
	attempts map[uint64]attempt // the attempts of the present stream, until the log has their end
	unchosen int                // bytes of pieces that are proposed and not chosen
	chosen   uint64             // the number of chosen pieces
	window   []chosenPiece      // the newest pieces, which followers need not have applied yet
	due      paxosgroup.Slot    // the slot of the last piece before window
}

// attempt is a transaction whose pieces this region has proposed.
type attempt struct {
	term  paxosgroup.Ballot
	xid   uint64
	bytes int64
	ends  bool // capture is about to propose its end, or has done so
}

type chosenPiece struct {
	slot           paxosgroup.Slot
	bytes, changes int
}

// learn takes in an effective entry of this region.
func (se *sending) learn(slot paxosgroup.Slot, p *entry.Payload) {
	if p.Type != entry.TypePiece {
		if p.Type == entry.TypeCommit || p.Type == entry.TypeGivenUp {
			delete(se.attempts, p.Attempt)
		}
		return
	}
	se.chosen++
	se.unchosen = max(0, se.unchosen-len(p.Body))
	se.window = append(se.window, chosenPiece{slot, len(p.Body), int(p.Header.Changes)})
	var bytes, changes int
	for i, piece := range slices.Backward(se.window) {
		if bytes, changes = bytes+piece.bytes, changes+piece.changes; bytes > unappliedBytesMax || changes > unappliedChangesMax ||
			len(se.window)-i > unappliedPiecesMax {
			se.due, se.window = piece.slot, slices.Delete(se.window, 0, i+1)
			return
		}
	}
}

// PiecesChosen counts this region's pieces in the present term. The caller holds mu.
func (s *Shard) PiecesChosen() uint64 { return s.view.sending.chosen }

// ProposePiece proposes a piece, after all that was gathered, and returns the number of its entry. It returns 0 if
// this region may not propose, or not in the term of the earlier pieces. Only capture calls it.
func (s *Shard) ProposePiece(ctx context.Context, p entry.Payload) (uint64, error) {
	s.shedPieces()
	s.mu.Lock()
	term := s.role.proposing
	may := !term.IsZero() && !s.account.Unproposed && s.TermOfPieces(p.Attempt) == term
	if p.Fragment == 1 {
		// The server may send a transaction again that the log has. A transaction below the horizon can never get into the log.
		may = !term.IsZero() && !s.account.Unproposed && p.Header.Xid >= s.Horizon() &&
			!slices.Contains(s.account.Own.Xids(0, math.MaxUint64, p.Header.Xid), p.Header.Xid)
	}
	if may {
		s.view.sending.add(&p, term)
	}
	s.mu.Unlock()
	if !may {
		return 0, nil
	}
	if err := s.Gather(ctx, term, p, nil); err != nil {
		return 0, err
	}
	if err := s.Propose(ctx); err != nil {
		return 0, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.account.Unproposed {
		return 0, nil
	}
	s.set.waits.recorder.Piece(&p, time.Now())
	return s.account.ProposedAs, nil
}

// add counts a piece that is about to be proposed.
func (se *sending) add(p *entry.Payload, term paxosgroup.Ballot) {
	if se.attempts == nil {
		se.attempts = make(map[uint64]attempt)
	}
	se.attempts[p.Attempt] = attempt{term: term, xid: p.Header.Xid, bytes: se.attempts[p.Attempt].bytes + int64(len(p.Body))}
	se.unchosen += len(p.Body)
}

// disown makes orphans of the attempts whose end is not on its way, and returns the largest; nil if there is none.
func (se *sending) disown() (largest *attempt) {
	for id, a := range se.attempts {
		if a.ends {
			continue
		}
		if delete(se.attempts, id); largest == nil || a.bytes > largest.bytes {
			largest = &a
		}
	}
	return largest
}

// TermOfPieces returns the term in which this log has the pieces of an attempt; zero if it has none. The caller holds mu.
func (s *Shard) TermOfPieces(attempt uint64) paxosgroup.Ballot {
	return s.view.sending.attempts[attempt].term
}

// ConcludePieces is TermOfPieces for capture, which then proposes the attempt's end. Nothing else gives it up
// from now on, because the logs would drop pieces that its commit refers to. The caller holds mu.
func (s *Shard) ConcludePieces(attempt uint64) paxosgroup.Ballot {
	a, ok := s.view.sending.attempts[attempt]
	if ok {
		a.ends = true
		s.view.sending.attempts[attempt] = a
	}
	return a.term
}

// GiveUpOrphans gives up the attempts in this region's term that belong to earlier streams, or were disowned.
// Nothing else would end them before the term ends, and until then they keep the log from being truncated.
func (s *Shard) GiveUpOrphans(ctx context.Context) error {
	s.mu.Lock()
	term := s.role.proposing
	var orphans []shardlog.Run
	if !term.IsZero() && term == s.view.term.ballot {
		orphans = slices.DeleteFunc(s.view.runs.Open(), func(r shardlog.Run) bool { return !s.TermOfPieces(r.Attempt).IsZero() })
	}
	s.mu.Unlock()
	for _, r := range orphans {
		end := entry.Payload{Type: entry.TypeGivenUp, Header: entry.Header{Xid: r.Xid}, Attempt: r.Attempt}
		if _, _, err := s.group.ProposeAll(ctx, term, [][]byte{end.Append(nil)}); err != nil && !errors.Is(err, paxosgroup.ErrNotLeader) {
			return err
		}
	}
	return nil
}

// Needs returns the slot after which a database that has all commits up to a slot needs the log.
func (s *Shard) Needs(slot paxosgroup.Slot) paxosgroup.Slot {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.view.runs.Needs(slot)
}

// keptAfter returns the highest slot up to limit at which the log can be cut without dividing a transaction that
// commits later than limit.
func (v *logView) keptAfter(limit paxosgroup.Slot) paxosgroup.Slot {
	return v.runs.Needs(v.large.Whole(limit))
}

// Backlog says what a writer of pieces should wait for.
type Backlog struct {
	Leads    bool     // this region takes writes
	Unchosen bool     // a majority's log is too far behind
	Replay   []string // the regions whose replay is too far behind; not all of them are needed
}

// PieceMeter measures how far other regions are behind the pieces of the logs that this region leads. The zero
// value is ready for use.
type PieceMeter struct{ shards map[*Shard]*pacer }

// Measure returns the backlog. Like LagMeter, it leaves out the databases that would gain nothing from slower writes.
func (m *PieceMeter) Measure(set *Set, now time.Time) (b Backlog) {
	if m.shards == nil {
		m.shards = make(map[*Shard]*pacer)
	}
	for _, s := range set.All() {
		st := s.group.Status()
		s.mu.Lock()
		if st.Role == paxosgroup.Leader && s.role.state == admin.StateLeading {
			b.Leads = true
			if sending := &s.view.sending; len(sending.attempts) > 0 {
				if m.shards[s] == nil {
					m.shards[s] = &pacer{}
				}
				b.Unchosen = b.Unchosen || sending.unchosen > unchosenBytesMax
				b.Replay = append(b.Replay, s.behindPieces(m.shards[s], st, now)...)
			}
		}
		s.mu.Unlock()
	}
	slices.Sort(b.Replay)
	b.Replay = slices.Compact(b.Replay)
	return b
}

// behindPieces returns the voters that lack a piece which is due, if a majority does. The caller holds mu.
func (s *Shard) behindPieces(p *pacer, st paxosgroup.Status, now time.Time) (regions []string) {
	due, others := s.view.sending.due, s.followers(st)
	if p.lag(st, others, now, func(applied paxosgroup.Slot) time.Duration { return s.view.chosenAt.lag(applied, due, now) }) == 0 {
		return nil
	}
	for _, peer := range st.Peers {
		if m, ok := st.Membership.Member(peer.ID); ok && m.Kind == paxosgroup.Voter && peer.Applied < due {
			regions = append(regions, m.Region)
		}
	}
	return regions
}
