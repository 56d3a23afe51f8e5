package tracker

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"quorate/replication/sqltext"
	"quorate/sidecar/postgres/pgwire"
)

// loss is what the tracker knows for the case that the session loses its server.
type loss struct {
	announced string // the last transaction that this server has announced or tagged,
	running   bool   // and whether that may still run
	reused    bool   // the server's session had another client before, with the same tag

	withheld   []byte // the messages by which the server has ended the session
	terminated bool   // they say that it was asked to
	fatal      bool   // the last one is an error
}

// Findings is what the logs say when the lost region cannot add to them any more.
type Findings struct {
	Last     uint64 // the highest transaction id with the session's tag; 0: there is none
	Partial  bool   // they may have the rows of that transaction without its changes of roles or settings
	Untagged bool   // they have a change that any session may have made
	Crashed  bool   // the server has ended the session by itself, while its sidecar ran
	Answer   []byte // of the request that has made the transaction Last; nil: its entry has none
}

// Action is what becomes of a session that has lost its server.
type Action int

// The actions.
const (
	// End: the session ends.
	End Action = iota
	// Continue: no request is open.
	Continue
	// Resend: the next server gets the open requests.
	Resend
	// Fail: the open request gets a serialization failure.
	Fail
	// Succeed: the open request is a COMMIT that the log has, or a ROLLBACK.
	Succeed
	// Deliver: the log has the transaction of the open request, and its answer.
	Deliver
)

// Plan is the decision of AfterLoss.
type Plan struct {
	Action Action
	// FailedBlock says that the client goes on in a transaction block, which the next server must have as a failed one.
	FailedBlock bool
	// Committed says that the open request was one transaction, and that the log has it.
	Committed bool
	// Unconfirmed says that the open request is the ROLLBACK of a transaction which may have read early commits that
	// are lost. Its success would vouch for those results, so the transaction counts as lost.
	Unconfirmed bool
	// Absent says that the log has no transaction of the open requests.
	Absent bool
	// Attempted says that the old server may have run a commit which the log lacks. A foreign server may have done its part.
	Attempted bool
	// Rest has the messages of that answer which the client lacks, for Deliver.
	Rest string
	// Reason says why the session ends.
	Reason string
}

// Obstacle says why the session cannot go on without its server, whatever the logs say; empty: it may, unless
// it is Unread.
func (t *Tracker) Obstacle() string {
	switch {
	case t.up.gone, t.down.failed, t.down.away, t.requests.unmatched:
		return "it was ending or moving, or its conversation cannot be followed"
	case t.MidMessage(), !t.up.between():
		return "a message was on its way"
	case t.open.spilt && t.Due(), t.deferred.step != notBegun:
		return "it ran a COPY, or a request that was too long to keep"
	case t.turn.listens, t.turn.held, t.turn.Channels:
		return "it listens"
	case t.usage.Lasting, t.limits.Moves:
		return "it may have made settings whose names are not known"
	case t.status != Idle && !t.Due() && t.EndsWithTransaction():
		return "its transaction has named an advisory lock, or quorate.keep_session"
	case t.usage.weakens:
		return "it has named a setting that decides whether commits are replicated"
	case !t.table.Complete(), t.table.Listed()&hasLostTypes != 0:
		return "it has too many prepared statements"
	case t.needsItsServer():
		return "it was about to run a statement that cannot be prepared elsewhere"
	}
	return ""
}

// AfterLoss decides what becomes of the session. The findings count only if Due is true. Conclude carries it out.
func (t *Tracker) AfterLoss(f Findings) Plan {
	if why := t.Obstacle(); why != "" {
		return Plan{Reason: why}
	}
	if !t.Due() {
		return Plan{Action: Continue, FailedBlock: t.status != Idle}
	}
	o := &t.open
	commands, bare := o.commands()
	ends := slices.ContainsFunc(commands, sqltext.Command.Ends)
	only := sqltext.Other
	if len(commands) == 1 && o.single() {
		only = commands[0]
	}
	plainEnd := bare && !o.tagged && (only == sqltext.Commit || only == sqltext.Rollback)
	// The sidecar writes the entries for these commands, in steps of its own and without the session's tag.
	ofDatabase := t.gate.database || slices.Contains(commands, sqltext.OfDatabase)
	if ofDatabase && (t.status == Idle || ends) && only != sqltext.Rollback {
		return Plan{Reason: "its request may have created, changed or dropped a database"}
	}
	if f.Last >= o.firstID() {
		return t.inLog(f, commands, plainEnd && only == sqltext.Commit)
	}
	// The lost server may still run the requests. It refuses writes of a transaction that is old by then, so
	// they must not begin a second one.
	inner := slices.ContainsFunc(commands[:max(0, len(commands)-1)], sqltext.Command.Ends)
	contained := o.single() && !inner || firstOf(commands) == sqltext.Begin && !ends
	switch outside := t.status == Idle; {
	case f.Untagged && (outside || ends):
		return Plan{Reason: "the log has a change that its request may have made"}
	case outside && contained && !o.answered && !t.mayBeCancelled() && (only == sqltext.Begin || !o.resent && (!f.Crashed || t.loss.terminated)):
		return Plan{Action: Resend, Attempted: ends || firstOf(commands) != sqltext.Begin}
	case !o.single():
		return Plan{Reason: "several requests were open, or a part of one"}
	case !ends: // clients take it for granted that BEGIN has opened a block
		failed := !outside || t.gate.inBlock || firstOf(commands) == sqltext.Begin
		return Plan{Action: Fail, FailedBlock: failed, Attempted: !failed}
	case !plainEnd:
		return Plan{Absent: !inner, Reason: "its request ends a transaction and does more"}
	case only == sqltext.Rollback:
		return Plan{Action: Succeed, Unconfirmed: t.status == InBlock}
	}
	return Plan{Action: Fail, Attempted: true}
}

// inLog is AfterLoss for a request of which a transaction may be in the log.
func (t *Tracker) inLog(f Findings, commands []sqltext.Command, plainCommit bool) Plan {
	if f.Partial {
		return Plan{Reason: "the log has its transaction, but may lack a change of roles or settings in it"}
	}
	announced := t.loss.running && f.Last == XidOf(t.loss.announced)
	if plainCommit && announced {
		return Plan{Action: Succeed, Committed: true}
	}
	// Another id than the announced one, or one in a session that another client has had, may be of an earlier transaction.
	own := announced || !t.loss.running && (!t.loss.reused || t.open.announced != "")
	one := t.status == Idle && !slices.ContainsFunc(commands, func(c sqltext.Command) bool { return c != sqltext.Data })
	if last := len(commands) - 1; t.status == InBlock && last >= 0 {
		one = commands[last] == sqltext.Commit && slices.IndexFunc(commands, sqltext.Command.Ends) == last
	}
	committed := own && one && t.open.single()
	if rest, fits := t.restOf(f.Answer); fits && committed && t.status == Idle {
		return Plan{Action: Deliver, Committed: true, Rest: string(rest)}
	}
	return Plan{Committed: committed, Reason: "the result of its request was lost"}
}

// firstID returns the lowest id that a transaction of the open requests can have.
func (o *open) firstID() uint64 {
	if o.running {
		return max(1, XidOf(o.announced))
	}
	return XidOf(o.announced) + 1
}

// XidOf returns PostgreSQL's part of an announcement; 0: there is none.
func XidOf(id string) uint64 {
	xid, _ := strconv.ParseUint(id[strings.LastIndexByte(id, ':')+1:], 10, 63)
	return xid
}

// Conclude forgets the lost server, and carries a plan out that does not end the session. It returns the
// rest of the open request's answer, for the client.
func (t *Tracker) Conclude(p Plan) (answer []byte) {
	untold := p.Action == Continue && (t.status != Failed || t.lostBlock.untold)
	t.id, t.unmuted, t.gate, t.loss = "", false, gate{inBlock: p.FailedBlock}, loss{}
	t.down.struck, t.lostBlock = false, lostBlock{}
	t.Moved()
	t.table.DropPortals()
	say := func(kind byte, body ...byte) {
		answer = append(answer, pgwire.Frame(kind, body)...)
		t.answer(kind, body, true)
	}
	status := byte(Idle)
	if p.FailedBlock {
		status, t.lostBlock = Failed, lostBlock{active: true, untold: untold}
	}
	switch p.Action {
	case Fail:
		if t.mayBeCancelled() {
			say(errorResponse, cancelledError[headerBytes:]...)
		} else {
			say(errorResponse, lostError[headerBytes:]...)
		}
		say(readyForQuery, status)
	case Succeed:
		tag := []byte("ROLLBACK\x00")
		if p.Committed {
			tag = []byte("COMMIT\x00")
		}
		answers := map[byte]byte{parse: parseComplete, bind: bindComplete, closeObject: closeComplete, describe: noData}
		for _, r := range slices.Clone(t.requests.pending()) {
			if kind, ok := answers[r.kind]; ok {
				say(kind)
			} else if r.kind == query || r.kind == execute {
				say(commandComplete, tag...)
			}
		}
		say(readyForQuery, status)
	case Deliver:
		for _, m := range messagesOf([]byte(p.Rest)) {
			say(m[0], m[headerBytes:]...)
		}
		say(readyForQuery, status)
	default:
		t.status = status
	}
	return answer
}

// Resend returns what the next server must get first, after Conclude with that action. If the client has
// cancelled since, or a statement had to be deferred, it returns the request's failure for the client
// instead. ok is false if neither is possible.
func (t *Tracker) Resend() (request, answer []byte, ok bool) {
	if !t.mayBeCancelled() && !t.hasDeferred() {
		t.open.resent = true
		return bytes.Clone(t.open.bytes), nil, true
	}
	if !t.open.single() {
		return nil, nil, false
	}
	commands, _ := t.open.commands()
	begins := firstOf(commands) == sqltext.Begin && !slices.ContainsFunc(commands, sqltext.Command.Ends)
	if begins {
		return nil, nil, false // the next server has no failed block
	}
	return nil, t.Conclude(Plan{Action: Fail}), true
}

// Tagged says that the session has a server with another tag, which an earlier client may have used.
func (t *Tracker) Tagged(reused bool) {
	t.loss, t.open.announced, t.open.running = loss{reused: reused}, "", false
}

// withholds takes a whole message, and reports whether the server ends the session with it because of a
// crash or a signal. The region may have lost its leadership, and then the client is not to see it.
func (t *Tracker) withholds(kind byte, message []byte) bool {
	if !t.options.Keeps || kind != errorResponse && kind != noticeResponse || len(t.loss.withheld) > WholeMax {
		return false
	}
	body := message[headerBytes:]
	code, routine := string(pgwire.Field(body, 'C')), string(pgwire.Field(body, 'R'))
	if fatal := string(pgwire.Field(body, 'V')) == "FATAL"; routine != "quickdie" && (code != "57P01" || !fatal && routine != pgwire.WaitingRoutine) {
		return false
	}
	t.loss.withheld = append(t.loss.withheld, message...)
	// The postmaster's death has the same code. What comes from an unknown routine counts as that.
	t.loss.terminated = code == "57P01" && (routine == "ProcessInterrupts" || routine == pgwire.WaitingRoutine)
	t.loss.fatal = kind == errorResponse
	return true
}

// Withheld returns those messages, for a session that ends after all.
func (t *Tracker) Withheld() (messages []byte) {
	messages, t.loss.withheld = t.loss.withheld, nil
	t.down.failed = t.down.failed || len(messages) > 0 && t.loss.fatal
	return messages
}
