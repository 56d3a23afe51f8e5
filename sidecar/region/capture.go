package region

import (
	"context"
	"fmt"
	"time"

	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/replication/wal"
	"quorate/sidecar/cluster/ledger"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
	"quorate/tracing/wait"
)

// Begin implements capture.Handler.
func (r *Region) Begin(b capture.Begin) capture.Disposition {
	r.mu.Lock()
	defer r.mu.Unlock()
	commit := shard.CommitOf(b)
	s := r.shards.Directory().LogOfCommit(b.Schema, commit)
	verdict := r.ledger.Begin(s.Account(), commit, s.Proposing(), s.Horizon())
	if verdict == ledger.Late {
		r.MarkForRepair(fmt.Sprintf("transaction %d began before another region led and committed after it", b.Xid))
	}
	r.receiving = b.Times
	if verdict == ledger.Propose {
		return capture.Propose
	}
	return capture.Digest
}

// noteUnawaited notes that the session of the transaction that is being received does not wait.
func (r *Region) noteUnawaited() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ledger.Capturing.Unawaited = true
}

// noteHoldup tells operators which transaction has made other commits wait.
func (r *Region) noteHoldup(h capture.Holdup) {
	r.metrics.holdups.Inc()
	r.log.Warn("a large transaction held up other commits: docs/guides/migrations.md says which cannot be slowed", "transaction", h.Header.Xid, "tables", h.Tables,
		"changes", h.Header.Changes, "bytes", h.Header.BodyBytes, "waited", h.Waited.Round(time.Millisecond))
}

// Entry implements capture.Handler: it gathers one payload of a commit, to be proposed.
func (r *Region) Entry(ctx context.Context, p entry.Payload) error {
	r.mu.Lock()
	s, term, times := r.shards.OfGroup(r.ledger.Capturing.Of.Group), r.ledger.Capturing.Term, r.receiving
	begin, page, marksFirst := r.ledger.Capturing.LSN, r.carried.WALPageBytes(), r.mayPassMarks(&p)
	refers := s.Refers()
	r.mu.Unlock()
	if refers && (p.Type == entry.TypeTransaction || p.Type == entry.TypeFragment && p.Fragment == 1) {
		if err := s.GatherNeeds(ctx, term); err != nil {
			return err
		}
	}
	if marksFirst { // the commits before it need not wait
		if err := s.Propose(ctx); err != nil {
			return err
		}
	}
	if p.Header.Tag != 0 {
		if r.result != nil {
			p.Result = r.result(p.Header.Tag, p.Header.Xid)
		}
		// The search for commands on roles ends only after this entry has left.
		if wal.MayInvalidate(uint64(begin), uint64(p.Header.EndLSN), page) {
			p.Result = []byte(entry.MayBePartial)
		}
	}
	var st *shard.Stamps
	if p.Type.IsCommit() {
		st = stampsOf(times, p.Header)
	}
	if err := s.Gather(ctx, term, p, st); err != nil {
		return err
	}
	r.noteEntry(s, &p, st)
	if marksFirst {
		r.awaitMarksProposed(ctx, s, term, p.Header.Database)
	}
	return nil
}

// noteEntry adds a payload that was gathered to the ledger. A commit comes with its stamps.
func (r *Region) noteEntry(s *shard.Shard, p *entry.Payload, st *shard.Stamps) {
	r.mu.Lock()
	defer r.mu.Unlock()
	commands := p.MayHaveCommands()
	if db := p.Header.Database; commands && (db == entry.FirstDatabase || r.databases().WithID(db) != nil) {
		r.ledger.NoteDDL(db, p.Header.Xid)
	}
	if st != nil {
		r.shards.Waits().Captured(&st.Commit)
		r.ledger.Add(shard.Position{
			LSN: p.Header.EndLSN, Of: s.Account(), Header: p.Header, At: time.Now(), Note: st,
			Unawaited: r.ledger.Capturing.Unawaited || commands && announces(p.Body),
		})
		r.mu.Notify()
	}
}

// Digest implements capture.Handler. It receives a commit that is not proposed, because
// the log already holds it or because this region may not propose it now.
func (r *Region) Digest(_ context.Context, h entry.Header) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ledger.Digested(h, time.Now()) {
		defer r.mu.WakeWatchers()
	}
	if !r.ledger.Full { // Its client may have waited since an earlier stream.
		r.ledger.Pending[len(r.ledger.Pending)-1].Note = stampsOf(r.receiving, h)
	}
	r.Confirm()
	r.mu.Notify()
	return nil
}

// Position implements capture.Handler.
func (r *Region) Position(_ context.Context, lsn entry.LSN) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ledger.Add(shard.Position{LSN: lsn, At: time.Now()})
	r.Confirm()
	r.mu.Notify()
	return nil
}

// startOver forgets everything that capture has received: the new stream sends
// everything again that was not confirmed. serverStarted is when the server last started or recovered from a crash.
func (r *Region) startOver(stream *capture.Stream, serverStarted time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stream != nil { // the server may send commits again that were confirmed, and those are rightly visible
		r.notWaiting.through = max(r.notWaiting.through, r.stream.Confirmed())
	}
	r.stream, r.notWaiting.before = stream, serverStarted
	r.shards.Waits().StreamOpened(time.Now())
	r.ledger.StartOver()
	for _, s := range r.shards.Running() {
		s.StartOver()
	}
	r.mu.WakeWatchers()
}

// Drained implements capture.Handler: it proposes the gathered entries.
func (r *Region) Drained(ctx context.Context) error {
	for _, s := range r.shards.All() {
		if err := s.Propose(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Confirm tells PostgreSQL about every pending position that may be confirmed. The
// caller holds mu.
func (r *Region) Confirm() {
	if r.stream == nil {
		return
	}
	follows, leads := true, false
	for _, s := range r.shards.Running() {
		follows = follows && s.State() == admin.StateFollowing
		leads = leads || s.State() == admin.StateLeading
	}
	r.stream.Relax(follows)
	if r.held || r.unwatched || !r.shards.Directory().Decided() {
		r.noteHold(wait.Suspension, nil)
		return
	}
	// Nor is anything checked before the next confirmation is due: all that has arrived
	// stays pending.
	if r.paced > 0 && leads && time.Since(r.told) < r.paced {
		r.noteHold(wait.Throttle, nil)
		return
	}
	n, stranger := r.ledger.Confirmable()
	if stranger != nil {
		r.markForReseed(fmt.Sprintf("the commit of transaction %d at %s differs from the one in the log: the server was restored or replaced", stranger.Xid, stranger.EndLSN))
	}
	if n == 0 {
		r.noteObstacle()
		return
	}
	to := r.ledger.Pending[n-1].LSN
	now := time.Now()
	r.told = now
	for i := range r.ledger.Pending[:n] {
		p := &r.ledger.Pending[i]
		if p.Of == nil {
			continue
		}
		r.metrics.commitSeconds.Observe(now.Sub(p.At).Seconds())
		if !p.Header.CommitTime.Before(r.notWaiting.before) { // Otherwise the time since the commit is the server's downtime, not a wait.
			r.shards.OfGroup(p.Of.Group).Commits().Released(p, now)
		}
	}
	r.ledger.Drop(n)
	r.stream.Confirm(to)
	r.noteObstacle()
}

// PostponeCapture implements shard.Database.
func (r *Region) PostponeCapture(until time.Time) {
	if r.stream != nil {
		r.stream.Postpone(until)
	}
}
