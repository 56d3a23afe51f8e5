package sim

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/ledger"
	"quorate/sidecar/shard/shardlog"
)

// runDecoder is runStream with the shipped decoder. After a capture.AtCommitError, streams have no running
// transactions until that commit is confirmed.
func (sc *sidecar) runDecoder(t *task) {
	c, db, h := sc.r.c, sc.db, handler{sc, t}
	mayStream := func() bool { return db.slot[0] >= sc.hindered }
	w := &walsender{c: c, db: db, streams: mayStream(), from: db.slot[0], sent: map[*transaction][]change{}}
	cfg := capture.Config{Handler: h, FragmentBytesMax: fragmentBytes}
	if w.streams {
		cfg.Pieces = h
	}
	w.decoder = capture.NewDriven(cfg, w, c.w.rng.Uint64()>>1)
	for schema := range shardCount {
		w.send(0, relation(schema))
	}
	broken := t.deadline(c.w.random(4 * time.Second))
	ends := func() bool { return sc.restarting() || w.streams != mayStream() || broken() && !c.quiet }
	var at entry.LSN
	for w.err == nil {
		if t.await(func() bool { return at < db.walEnd() || ends() }); ends() {
			return
		}
		sc.query(t, "")
		for end := db.walEnd(); at < end && w.err == nil; at += recordBytes {
			w.decode(at)
		}
		if w.err == nil {
			w.err = w.decoder.Keepalive(context.Background(), at)
		}
	}
	if _, atCommit := errors.AsType[*capture.AtCommitError](w.err); !atCommit {
		c.w.fail("the stream of r%d fails: %w", db.region, w.err)
	}
	c.check.trace("r%d: %v", db.region, w.err)
	sc.hindered = at
}

// attempt is a transaction whose pieces the present stream has proposed.
type attempt struct {
	term paxosgroup.Ballot
	ends bool // capture proposes its end
}

// conclude is Shard.ConcludePieces.
func (s *shard) conclude(id uint64) paxosgroup.Ballot {
	a, ok := s.attempts[id]
	if ok {
		s.attempts[id] = attempt{term: a.term, ends: true}
	}
	return a.term
}

// handler stands in for region.Region as capture.Handler and capture.Pieces.
type handler struct {
	sc *sidecar
	t  *task
}

func (h handler) capturing() (*shard, paxosgroup.Ballot) {
	c := h.sc.ledger.Capturing
	return h.sc.shards[c.Of.Group-1], c.Term
}

// propose reports whether the log has taken an entry. None may follow one that was refused.
func (h handler) propose(s *shard, term paxosgroup.Ballot, p entry.Payload, point string) bool {
	if !s.account.Unproposed {
		s.proposeCaptured(h.t, term, p)
		h.sc.r.c.reach(h.sc.r, point)
		h.t.sleep(h.sc.r.c.w.random(ms / 2))
	}
	return !s.account.Unproposed
}

func (h handler) Begin(b capture.Begin) capture.Disposition {
	sc, commit := h.sc, ledger.Commit{Xid: b.Xid, LSN: b.CommitLSN, Time: b.CommitTime}
	s := sc.directory().LogOfCommit(b.Schema, commit)
	verdict := sc.ledger.Begin(&s.account, commit, s.proposing, s.opened.horizon)
	if verdict == ledger.Propose {
		return capture.Propose
	}
	sc.divergent = sc.divergent || verdict == ledger.Late
	return capture.Digest
}

func (h handler) Entry(_ context.Context, p entry.Payload) error {
	s, term := h.capturing()
	if p.Type == entry.TypeFragment {
		h.propose(s, term, p, "fragment proposed")
		return nil
	}
	h.sc.ledger.Add(ledger.Position[struct{}]{LSN: p.Header.EndLSN, Of: &s.account, Header: p.Header})
	h.propose(s, term, p, "captured")
	return nil
}

func (h handler) Digest(_ context.Context, header entry.Header) error {
	h.sc.ledger.Digested(header, time.Time{})
	h.sc.confirm()
	return nil
}

func (h handler) Position(_ context.Context, lsn entry.LSN) error {
	h.sc.receive(h.t, nil, lsn)
	h.sc.confirm()
	return nil
}

func (handler) Drained(context.Context) error { return nil }

func (h handler) Piece(_ context.Context, schema string, p entry.Payload) (uint64, error) {
	s, xid := h.sc.directory().LogOf(schema), p.Header.Xid
	term := s.proposing
	may := s.attempts[p.Attempt].term == term
	if p.Fragment == 1 {
		may = xid >= s.opened.horizon && !slices.Contains(s.account.Own.Xids(0, math.MaxUint64, xid), xid)
	}
	if !may || term.IsZero() || s.account.Unproposed {
		return 0, nil
	}
	if s.attempts[p.Attempt] = (attempt{term: term}); !h.propose(s, term, p, "piece proposed") {
		return 0, nil
	}
	return s.account.ProposedAs, nil
}

func (h handler) Continues(id uint64) bool {
	s, term := h.capturing()
	continues := s.conclude(id) == term
	if !continues {
		h.sc.r.c.check.did["commits whose pieces were given up"]++
	}
	return continues
}

func (h handler) GiveUp(_ context.Context, p entry.Payload) error {
	for _, s := range h.sc.shards {
		if term := s.conclude(p.Attempt); !term.IsZero() && term == s.proposing {
			if h.propose(s, term, p, "given up") && h.sc.db.gate[s.index] == noLog {
				h.sc.r.c.check.did["given up at a closed gate"]++
			}
		}
	}
	return nil
}

// giveUpOrphans is Shard.GiveUpOrphans. At times it first disowns all pieces, as for a lack of room.
func (s *shard) giveUpOrphans(t *task) {
	c, term := s.sc.r.c, s.proposing
	if term.IsZero() || term != s.ballot() {
		return
	}
	if !c.quiet && c.w.rng.IntN(10) == 0 {
		maps.DeleteFunc(s.attempts, func(_ uint64, a attempt) bool { return !a.ends })
	}
	for _, r := range slices.DeleteFunc(s.runs.Open(), func(r shardlog.Run) bool { return !s.attempts[r.Attempt].term.IsZero() }) {
		if s.propose(t, term, entry.Payload{Type: entry.TypeGivenUp, Header: entry.Header{Xid: r.Xid}, Attempt: r.Attempt}, nil) == nil {
			c.check.did["orphans given up"]++
		}
	}
}
