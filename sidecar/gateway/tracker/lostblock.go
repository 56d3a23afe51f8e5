package tracker

import (
	"bytes"
	"slices"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// A transaction that was open when its server was lost goes on in a failed block of the next server. That
// server runs none of its statements and commits nothing. The tracker only changes the words in which
// it says so: all but a full ROLLBACK gets the same error, each time, because drivers swallow some errors.
// A COMMIT that fails ends the block, as it does in PostgreSQL.

var (
	lostError      = encodeError("40001", "could not serialize access because the leader has changed")
	cancelledError = encodeError("57014", "canceling statement due to user request")
)

func encodeError(code, message string) []byte {
	const rest = "DThe transaction was not committed.\x00HRepeat the transaction. The session goes on with the next leader.\x00\x00"
	return pgwire.Frame(errorResponse, []byte("SERROR\x00VERROR\x00C"+code+"\x00M"+message+"\x00"+rest))
}

// TellsLoss reports whether an answer of Conclude or Resend says that a transaction was lost.
func TellsLoss(answer []byte) bool { return bytes.HasPrefix(answer, lostError) }

// lostBlock is the state of such a block.
type lostBlock struct {
	active     bool
	untold     bool // the client does not know that its transaction has failed
	committing bool // the client has run a COMMIT that it will see fail, and has not sent Sync yet
	tangled    bool // see TransactionLost
}

// sent takes a whole message of the client with its statement, which is nil if the table lacks it. complete says that the
// table has forgotten nothing. sent reports whether the message is known to run a ROLLBACK.
func (l *lostBlock) sent(kind byte, s *statement, complete bool) (rollback bool) {
	l.tangled = l.tangled || l.committing && kind != syncMessage && kind != flush && kind != terminate
	l.committing = l.committing && kind != syncMessage
	if !l.active || kind != query && kind != bind && kind != execute {
		return false
	}
	commands := s.commands()
	first := firstOf(commands)
	l.tangled = l.tangled || first == sqltext.Tangled || kind == query && first == sqltext.Commit && len(commands) > 1
	l.committing = l.committing || kind == execute && (first == sqltext.Commit || s == nil && !complete)
	return kind != bind && first == sqltext.Rollback
}

func firstOf(commands []sqltext.Command) sqltext.Command {
	if len(commands) == 0 {
		return sqltext.Other
	}
	return commands[0]
}

// reword takes a whole message of the server and the request that it answers. It returns what the client
// gets instead; nil: the message itself.
func (l *lostBlock) reword(r request, message []byte) []byte {
	switch kind, body := message[0], message[headerBytes:]; {
	case kind == errorResponse && string(pgwire.Field(body, 'V')) == "ERROR", kind == emptyQuery: // drivers check connections with that
		l.untold = false
		return lostError
	case kind == commandComplete: // in a failed block only its end has a tag
		if l.active, l.untold = false, false; !r.rollback {
			return lostError
		}
	case kind == readyForQuery && l.untold:
		return slices.Concat(message[:headerBytes], []byte{InBlock})
	}
	return nil
}

// The holder of an advisory lock may only watch its connection, so it must lose both together. A reading of the
// session's state finds the locks that outlast a transaction. The others are known only by the text of statements.

// namesLock also finds the setting with which a session chooses its fate. What a lost transaction has made of that
// is not known. Functions that only unlock do not count: the pool of asyncpg calls one at each use.
func namesLock(text []byte) bool {
	return sqltext.Mentions(text, "_advisory_lock") || sqltext.Mentions(text, "_advisory_xact_lock") || sqltext.Mentions(text, "keep_session")
}

// EndsWithTransaction reports whether the session must end if it loses its open transaction, whatever it has asked for.
func (t *Tracker) EndsWithTransaction() bool { return t.namedLock || t.hidden&endsSession != 0 }
