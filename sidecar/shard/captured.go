package shard

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/sidecar/admin"
)

// Begin implements capture.Handler.
func (r *Region) Begin(b capture.Begin) capture.Disposition {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.logOf(b.Schema)
	if len(r.shards) > 1 {
		s = r.committedIn(s, b)
	}
	disposition, late := r.ledger.begin(&s.account, b, s.proposing, s.opened.horizon)
	if late {
		r.diverge(fmt.Sprintf("transaction %d began before another region led and committed after it", b.Xid))
	}
	r.capturing.begun = time.Now()
	return disposition
}

// noteUnawaited notes that the session of the transaction that is being received does not wait.
func (r *Region) noteUnawaited() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.capturing.unawaited = true
}

// Entry implements capture.Handler: it gathers one payload of a commit, to be proposed.
func (r *Region) Entry(ctx context.Context, p entry.Payload) error {
	r.mu.Lock()
	s, term, begun := r.capturing.of.shard, r.capturing.term, r.capturing.begun
	r.mu.Unlock()
	if g := &s.gathered; g.term != term || len(g.payloads) >= gatheredMax || g.bytes >= gatheredBytesMax {
		if err := s.propose(ctx); err != nil {
			return err
		}
		g.term = term
	}
	s.gathered.payloads = append(s.gathered.payloads, p.Append(make([]byte, 0, p.EncodedBytes())))
	s.gathered.bytes += p.EncodedBytes()
	var st *stamps
	if p.Type != entry.TypeFragment {
		st = &stamps{begun: begun, captured: time.Now(), sampled: r.tracer.Sampled(s.traced(r.incarnation, 0, term, p.Header))}
		s.gathered.stamps = append(s.gathered.stamps, st)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	messages := bytes.Contains(p.Body, []byte(entry.DDLPrefix))
	if p.Type == entry.TypeCommit || messages {
		r.noteDDL(p.Header.Xid)
	}
	if p.Type != entry.TypeFragment {
		r.add(position{
			lsn: p.Header.EndLSN, of: &s.account, header: p.Header, at: time.Now(), stamps: st,
			unawaited: r.capturing.unawaited || messages && announces(p.Body),
		})
		r.notify()
	}
	return nil
}

// Digest implements capture.Handler. It receives a commit that is not proposed, because
// the log already holds it or because this region may not propose it now.
func (r *Region) Digest(_ context.Context, h entry.Header) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	of := r.capturing.of
	if h.EndLSN > of.judgedLSN() {
		of.unproposed = true
		defer r.turn()
	}
	r.add(position{lsn: h.EndLSN, of: of, header: h, at: time.Now()})
	r.confirm()
	r.notify()
	return nil
}

// Position implements capture.Handler.
func (r *Region) Position(_ context.Context, lsn entry.LSN) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.add(position{lsn: lsn, at: time.Now()})
	r.confirm()
	r.notify()
	return nil
}

// mustStartOver reports whether a shard proposes again what was captured and not chosen.
// The caller holds mu.
func (r *Region) mustStartOver() bool {
	return slices.ContainsFunc(r.shards, func(s *Shard) bool { return !s.restart.IsZero() })
}

// landed reports whether no commit is on its way in a term that goes on. The next stream
// brings such a commit again, and it would be proposed in that term a second time. The
// caller holds mu.
func (r *Region) landed() bool {
	return !slices.ContainsFunc(r.shards, func(s *Shard) bool {
		return !s.proposing.IsZero() && s.proposedIn == s.proposing && s.term.ballot == s.proposing && s.term.number < s.proposedAs
	})
}

// startOver forgets everything that capture has received: the new stream sends
// everything again that was not confirmed.
func (r *Region) startOver(stream *capture.Stream) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stream = stream
	r.ledger.startOver()
	for _, s := range r.shards {
		s.account.recount()
		s.gathered.clear()
		if !s.restart.IsZero() && s.restart == s.term.ballot && s.term.incarnation == r.incarnation {
			s.proposing = s.restart
		}
		s.restart = paxosgroup.Ballot{}
	}
	r.turn()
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
	stamps   []*stamps // of the commits among them
}

func (g *gathered) clear() {
	clear(g.payloads)
	clear(g.stamps)
	g.payloads, g.stamps, g.bytes = g.payloads[:0], g.stamps[:0], 0
}

// Drained implements capture.Handler: it proposes the gathered entries.
func (r *Region) Drained(ctx context.Context) error {
	for _, s := range r.all() {
		if err := s.propose(ctx); err != nil {
			return err
		}
	}
	return nil
}

// propose proposes the gathered entries, and only in the term in which they were
// gathered. If leadership was lost and regained in between, settle and renew decide
// whether these commits have a place in the new term.
func (s *Shard) propose(ctx context.Context) error {
	g := &s.gathered
	if len(g.payloads) == 0 {
		return nil
	}
	defer g.clear()
	s.mu.Lock()
	gap := s.unproposed // then nothing after it may be proposed
	s.mu.Unlock()
	if gap {
		return nil
	}
	s.clients.LetIDsOut() // they reached this process before the commits: see quorate.announce
	proposed, number, err := s.group.ProposeAll(ctx, g.term, g.payloads)
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, st := range g.stamps {
		st.proposed = now
	}
	if proposed > 0 {
		s.proposedIn, s.proposedAs = g.term, number
	}
	if err != nil {
		if ctx.Err() != nil || !errors.Is(err, paxosgroup.ErrNotLeader) {
			return err
		}
		// Captured but not proposed: the stream starts over if this region opens
		// another term with no other region's term in between.
		s.unproposed = true
		if s.proposing == g.term {
			s.proposing = paxosgroup.Ballot{}
		}
		s.turn()
		return nil
	}
	s.confirm()
	return nil
}

// confirm tells PostgreSQL about every pending position that may be confirmed. The
// caller holds mu.
func (r *Region) confirm() {
	if r.stream == nil {
		return
	}
	follows, leads := true, false
	for _, s := range r.shards {
		follows = follows && s.state == admin.StateFollowing
		leads = leads || s.state == admin.StateLeading
	}
	r.stream.Relax(follows)
	// While it is open whether this region continues in a term of its own or follows
	// another region, nothing is confirmed. Even a position without a commit may stand
	// for sequence values that no mark covers.
	if r.held || !r.decided() {
		return
	}
	// Nor is anything checked before the next confirmation is due: all that has arrived
	// stays pending.
	if r.paced > 0 && leads && time.Since(r.told) < r.paced {
		return
	}
	n, stranger := r.confirmable()
	if stranger != nil {
		r.condemn(fmt.Sprintf("the commit of transaction %d at %s differs from the one in the log: the server was restored or replaced", stranger.Xid, stranger.EndLSN))
	}
	if n == 0 {
		return
	}
	to := r.pending[n-1].lsn
	now := time.Now()
	r.told = now
	for i := range r.pending[:n] {
		p := &r.pending[i]
		if p.of != nil {
			r.metrics.commitSeconds.Observe(now.Sub(p.at).Seconds())
			p.of.shard.released(p, now)
		}
	}
	r.drop(n)
	r.stream.Confirm(to)
}
