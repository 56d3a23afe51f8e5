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

// doomedNamesMax bounds the statements that a client prepares within such a block.
const doomedNamesMax = 1024

// doom is the state of such a block.
type doom struct {
	active bool
	untold bool // the client does not know that its transaction has failed

	prepared   map[uint64]sqltext.Command // by the digests of their names
	portal     uint64                     // of the last Bind,
	bound      sqltext.Command            // and what that runs
	committing bool                       // the client has run a COMMIT that it will see fail, and has not sent Sync yet
	tangled    bool                       // see TransactionLost
}

// doomed takes a whole message of the client, and reports whether that is known to run a ROLLBACK.
func (t *Tracker) doomed(kind byte, body []byte) (rollback bool) {
	d := &t.doom
	d.tangled = d.tangled || d.committing && kind != syncMessage && kind != flush && kind != terminate
	d.committing = d.committing && kind != syncMessage
	if !d.active {
		return false
	}
	name, rest, _ := bytes.Cut(body, []byte{0})
	switch kind {
	case query:
		commands := t.commands(string(name))
		first := firstOf(commands)
		d.tangled = d.tangled || first == sqltext.Tangled || first == sqltext.Commit && len(commands) > 1
		return first == sqltext.Rollback
	case parse:
		if d.prepared == nil {
			d.prepared = map[uint64]sqltext.Command{}
		}
		d.prepared[nameDigest(name)] = firstOf(t.commands(parsed(body).Text))
		d.tangled = d.tangled || len(d.prepared) > doomedNamesMax
	case bind:
		command, known := d.prepared[nameDigest(rest)]
		if !known {
			command = firstOf(t.commands(t.textOf(nameDigest(rest))))
		}
		d.portal, d.bound, d.tangled = nameDigest(name), command, d.tangled || command == sqltext.Tangled
	case execute:
		known := nameDigest(name) == d.portal
		d.committing = !known || d.bound == sqltext.Commit
		return known && d.bound == sqltext.Rollback
	}
	return false
}

func firstOf(commands []sqltext.Command) sqltext.Command {
	if len(commands) == 0 {
		return sqltext.Other
	}
	return commands[0]
}

// reword takes a whole message of the server and the request that it answers. It returns what the client
// gets instead; nil: the message itself.
func (d *doom) reword(r request, message []byte) []byte {
	switch kind, body := message[0], message[headerBytes:]; {
	case kind == errorResponse && string(pgwire.Field(body, 'V')) == "ERROR", kind == emptyQuery: // drivers check connections with that
		d.untold = false
		return lostError
	case kind == commandComplete: // in a failed block only its end has a tag
		if d.active, d.untold, d.prepared = false, false, nil; !r.rollback {
			return lostError
		}
	case kind == readyForQuery && d.untold:
		return slices.Concat(message[:headerBytes], []byte{inBlock})
	}
	return nil
}
