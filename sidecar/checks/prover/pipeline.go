package prover

import (
	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/liveness"
)

// Pipeline is how far commits have got on their way from the server to their confirmation.
type Pipeline struct {
	Closed bool // the database admits no clients, as before a repair
	// Connected says that the sidecar has its sessions, and that COMMIT was seen to wait for it.
	Connected bool
	// Suspended says that nothing can be confirmed, because the region is between two roles or has no quorum.
	Suspended bool

	Captured  entry.LSN // the server has sent everything up to here, so it has flushed that
	Confirmed entry.LSN

	Awaits  Stage           // what the next confirmation waits for
	Learned paxosgroup.Slot // with AwaitsLog: how far that log is chosen
	Pieces  uint64          // grows with each chosen piece of a running transaction
}

// Stage is a part of the pipeline.
type Stage int

// The stages, in their order.
const (
	AwaitsStream Stage = iota // all that the server has sent is confirmed
	AwaitsLog                 // a commit is being received, or is not effective yet
	AwaitsChecks              // of sequences and roles
)

// watcher turns the progress of the pipeline, and the activity of the server, into evidence.
type watcher struct {
	prover    *Prover
	activity  *pgserver.Activity
	last      Pipeline
	loggingIn bool // a login was due at the last look
}

// look runs once after each observation.
func (w *watcher) look() {
	p := w.prover
	now, last := p.cfg.Pipeline(), w.last
	w.last = now
	// A closed database is not asked for proofs, because its repair may wait for a bad link. But a server that has stalled
	// is not well again merely because its region has closed the database.
	if now.Closed && !p.serverStalled() {
		now.Connected = false
	}
	p.connected.Store(now.Connected)
	if now.Captured > last.Captured {
		p.Note(liveness.Flush, liveness.Passed)
	}
	switch {
	case now.Confirmed > last.Confirmed:
		p.Note(liveness.Confirmation, liveness.Passed)
	case now.Suspended || !now.Connected:
		p.Note(liveness.Confirmation, liveness.Suspended)
	case now.Awaits == AwaitsLog && last.Awaits == AwaitsLog && now.Learned > last.Learned:
		p.Note(liveness.Confirmation, liveness.Advanced)
	case now.Awaits == AwaitsStream && now.Pieces > last.Pieces: // the stream is read only as fast as the log takes them
		p.Note(liveness.Confirmation, liveness.Advanced)
	}

	// A proof is attempted when it is due. If it is still missing two observations later, the server may be busy.
	outstanding := func(proof liveness.Proof) bool { return p.olderThan(proof, p.limits.Interval+2*p.limits.Tick) }
	if outstanding(liveness.Confirmation) && w.confirmationBusy(now.Awaits) {
		p.Note(liveness.Confirmation, liveness.Busy)
	}
	if outstanding(liveness.Flush) && w.activity.Busy(pgserver.Flusher, false) {
		// Without new WAL there is nothing to confirm.
		p.Note(liveness.Flush, liveness.Busy)
		p.Note(liveness.Confirmation, liveness.Busy)
	}
	if p.due(liveness.Flush) {
		wake(p.flush)
	}
	if outstanding(liveness.Login) && w.activity.LoginBusy() {
		p.Note(liveness.Login, liveness.Busy)
	}
	if p.olderThan(liveness.Tablespaces, 2*p.limits.Tick) && w.activity.Busy(pgserver.Storer, false) {
		p.Note(liveness.Tablespaces, liveness.Busy)
	}
	due := p.due(liveness.Login)
	if due && !w.loggingIn {
		w.activity.BeforeLogin()
	}
	if w.loggingIn = due; due {
		wake(p.login)
	}
}

func (w *watcher) confirmationBusy(awaits Stage) bool {
	if awaits == AwaitsChecks {
		return w.activity.Busy(pgserver.Checkers, false)
	}
	// A follower leaves its stream unread while replay has a backlog. A leader does so while its log takes nothing.
	return w.activity.Busy(pgserver.Sender, awaits == AwaitsStream)
}
