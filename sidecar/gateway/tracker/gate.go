package tracker

import (
	"bytes"

	"quorate/sidecar/postgres/pgwire"
)

// waitCancelled is in the warning with which PostgreSQL ends a wait in COMMIT that was cancelled: the
// function that warns, in every language. After it PostgreSQL reports success.
var waitCancelled = []byte("\x00R" + pgwire.WaitingRoutine + "\x00")

// Wait is what the gateway must wait for before a message may leave.
type Wait struct {
	Applied   bool // as with synchronous_commit = remote_apply
	Cancelled bool // the client has asked to cancel, and is not to be kept waiting
}

// gate decides whether a message of the server may leave.
type gate struct {
	inBlock bool // the server is known to be between BEGIN and its end
	failed  bool // it has sent an error since the last ReadyForQuery

	owed    bool // it has left the wait for the running transaction to the gateway,
	applied bool // and that is as for remote_apply, or it is not known

	unannounced bool // the running transaction has run a command that can write without an Announcement
	database    bool // that was ALTER DATABASE
	unconfirmed bool // see Unconfirmed

	// The gateway has awaited all commits that came before this position in the server's stream.
	awaitedTo      uint64
	awaitedApplied bool
}

// holds is the rule for reporting success.
//
// A COMMIT normally waits in the server, and then all that follows it may leave. The gateway must wait
// instead if the server has said that it will not, or has not, waited (owed), or if its wait may have
// been cancelled without a word (doubtful). From then to the end of the transaction:
//
//   - Within a transaction block only the tag COMMIT can tell of a commit. It is held.
//   - Outside one, or where that is not known, the server commits without saying when: before the last
//     tag of a query, at a Sync, within a procedure. If the wait is owed, every message is held.
//     If it is only doubtful, those that report success are, unless an error came first. No commit precedes the tag BEGIN
//     without a message of its own.
//
// A message that is held leaves when a wait has ended that began after the message had arrived. The
// server commits before it writes, so that wait covers each commit that the message can tell of.
func (g *gate) holds(kind byte, body []byte, position uint64, d doubt) bool {
	if !g.owed && d == certain || position < g.awaitedTo && (g.awaitedApplied || !g.needsApplied(d)) {
		return false
	}
	ends := kind == commandComplete && isCommit(body) || kind == readyForQuery && body[0] == Idle
	switch {
	case g.inBlock:
		return ends
	case g.owed:
		return true
	}
	return !g.failed && (ends || kind == commandComplete && !isBegin(body) || kind == notification)
}

// needsApplied errs towards the longer wait: PostgreSQL does not say which one was cancelled.
func (g *gate) needsApplied(d doubt) bool { return g.applied || d == maybeCancelled }

func (g *gate) owe(applied bool) { g.owed, g.applied = true, g.applied || applied }

func isCommit(tag []byte) bool {
	return bytes.HasPrefix(tag, []byte("COMMIT")) || bytes.HasPrefix(tag, []byte("PREPARE TRANSACTION"))
}

func isBegin(tag []byte) bool {
	return bytes.HasPrefix(tag, []byte("BEGIN")) || bytes.HasPrefix(tag, []byte("START TRANSACTION"))
}

// passed takes a message that leaves, and reports whether a transaction has ended with it.
func (g *gate) passed(kind byte, body []byte) (ended bool) {
	switch kind {
	case errorResponse:
		g.failed = true
	case readyForQuery:
		g.failed, g.inBlock, ended = false, body[0] != Idle, body[0] == Idle
	case commandComplete:
		switch tag := bytes.TrimRight(body, "\x00"); {
		case isCommit(tag):
			g.inBlock, ended = false, true
		case string(tag) == "ROLLBACK": // perhaps only to a savepoint
			g.inBlock = false
		case isBegin(tag):
			g.inBlock = true
		case string(tag) == "ALTER DATABASE":
			g.database = true
		}
	}
	if ended {
		g.owed, g.applied, g.unannounced, g.database = false, false, false, false
	}
	return ended
}

// cancels knows which requests a cancel of the client may hit.
type cancels struct {
	ever     bool
	inFlight int
	through  uint64 // the number of the last request that was sent before one had arrived
}

// CancelSent notes that a request to cancel is on its way to the server.
func (t *Tracker) CancelSent() { t.cancels.ever, t.cancels.inFlight = true, t.cancels.inFlight+1 }

// CancelArrived notes that the server has signalled the session, or never will.
func (t *Tracker) CancelArrived() {
	t.cancels.inFlight, t.cancels.through = t.cancels.inFlight-1, t.requests.sent
}

// EverCancelled reports whether the client has asked to cancel anything.
func (t *Tracker) EverCancelled() bool { return t.cancels.ever }

// mayBeCancelled reports whether a cancel of the client may have hit what the server works on.
func (t *Tracker) mayBeCancelled() bool {
	head := t.requests.head()
	return t.cancels.inFlight > 0 || t.cancels.ever && t.requests.unmatched || head.kind != 0 && head.number <= t.cancels.through
}

// doubt says why a wait in COMMIT may have been cancelled without the warning, which
// client_min_messages = error suppresses.
type doubt int

const (
	certain doubt = iota
	// maybeMuted: the server turns the warning on when it announces a transaction, and has not announced this one;
	// or the sidecar has seen a commit that has not waited, and a routine may have turned the warning off.
	maybeMuted
	// maybeCancelled: the transaction has written, and the client has cancelled, or may have turned the warning off again.
	maybeCancelled
)

func (t *Tracker) doubt() doubt {
	cancelled := t.options.Writes && t.mayBeCancelled()
	switch {
	case t.id != "" && (cancelled || t.usage.mayMute || t.possible()&mutes != 0):
		return maybeCancelled
	case t.gate.unannounced && t.id == "", t.gate.unconfirmed && t.id != "", cancelled:
		return maybeMuted
	}
	return certain
}

// writesUnannounced reports whether the command with a tag can change roles or other objects that event triggers
// do not see. Where the session only reads, those are left out that are also of use in a follower.
func writesUnannounced(tag []byte, writes bool) bool {
	switch string(bytes.TrimRight(tag, "\x00")) {
	case "CREATE ROLE", "ALTER ROLE", "DROP ROLE", "GRANT ROLE", "REVOKE ROLE":
		return true
	case "CREATE DATABASE", "ALTER DATABASE", "DROP DATABASE", "CREATE EVENT TRIGGER", "ALTER EVENT TRIGGER", "DROP EVENT TRIGGER", "REASSIGN OWNED", "DROP OWNED",
		"GRANT", "REVOKE", "COMMENT", "SECURITY LABEL", "DO", "CALL":
		return writes
	}
	return false
}

// Unconfirmed says whether the sidecar knew, when the next bytes for Received arrived, that no majority had
// a commit of this session.
func (t *Tracker) Unconfirmed(is bool) { t.gate.unconfirmed = is }

// Wait returns what the event Await asks for.
func (t *Tracker) Wait() Wait { return t.wait }

// Awaited says that the wait has ended with success. The bytes that were held may leave.
func (t *Tracker) Awaited() { t.gate.awaitedTo, t.gate.awaitedApplied = t.heldTo, t.wait.Applied }
