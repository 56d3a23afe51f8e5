package databasecommand

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/serverconn"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// textBytesMax is the longest message whose text is read.
const textBytesMax = 16 << 10

// The server fails these messages in any state. They stand for a refused Query and a refused Execute.
var (
	flush          = pgwire.Frame(pgwire.Flush, nil)
	failingQuery   = pgwire.Frame(pgwire.Query, []byte(`"quorate has refused a command on a database"`+"\x00"))
	failingExecute = pgwire.Frame(pgwire.Execute, []byte("quorate has refused a command on a database\x00\x00\x00\x00\x00"))
)

// Prepared is what the region has done for a command.
type Prepared struct {
	// Finish, unless it is nil, follows the success of a command that runs alone, before the client learns of that. The
	// client gets its error instead, and the session ends.
	Finish  func() error
	End     func() // nil: nothing has to end
	Warning []byte // a NoticeResponse that the client gets if the command succeeds; nil: none
}

// PrepareFunc prepares a command. An error of type *pgconn.PgError reaches the client as it is.
type PrepareFunc func(context.Context, sqltext.DatabaseCommand) (Prepared, error)

// handler implements serverconn.Handler. Conn.Mu guards it.
type handler struct {
	conn     *serverconn.Conn
	prepare  PrepareFunc
	encoding atomic.Pointer[clientEncoding]

	batched bool                       // a statement has run since the last Sync, and its transaction goes on
	ran     *[]sqltext.DatabaseCommand // the commands of the last Execute, unless a Bind has followed; a portal runs once
	last    outcome                    // the last command's outcome
	held    []hold                     // the preparations that have not ended
	ending  bool                       // the reader finishes or ends some
	stop    context.CancelFunc         // interrupts a preparation; nil: none is being made
	over    bool                       // the session has ended
}

// outcome is what the client gets beside the server's answer to a request, or instead.
type outcome struct {
	request uint64
	warning []byte
	refusal []byte
	finish  func() error
}

// hold is a preparation.
type hold struct {
	command sqltext.DatabaseCommand
	request uint64
	end     func()
}

// Watch adds the handler to a session. greeting has the messages that the server has sent at the login.
func Watch(conn *serverconn.Conn, greeting []byte, prepare PrepareFunc) {
	h := &handler{conn: conn, prepare: prepare}
	pgwire.KeepMessages(greeting, func(kind byte, body []byte) bool {
		h.noteEncoding(kind, body)
		return false
	})
	conn.Handle(h, false)
}

// Sent implements serverconn.Handler. With a command it waits for the answers to the earlier requests, and for the preparation.
func (h *handler) Sent(m *serverconn.Message) error {
	kind, batched := m.Head[0], h.batched
	if m.Text != nil && m.Whole && len(m.Head) <= textBytesMax {
		if commands := sqltext.DatabaseCommands(h.encoding.Load().read(m.Text)); commands != nil {
			m.Statement.Commands = new(commands)
		}
	}
	var runs *[]sqltext.DatabaseCommand
	switch kind {
	case pgwire.Bind:
		h.ran = nil
	case pgwire.Execute:
		if m.Whole && m.Statement.Commands != h.ran {
			runs = m.Statement.Commands
		}
		// The server commits a creation or a drop at once.
		h.ran, h.batched = m.Statement.Commands, batched || runs == nil || !(*runs)[0].Verb.RunsAlone()
	case pgwire.Query, pgwire.Sync, pgwire.FunctionCall:
		runs, h.batched = m.Statement.Commands, false
	}
	if runs == nil {
		return nil
	}
	return h.precede(m, *runs, batched)
}

// precede prepares the commands of a message, or replaces the message. batched says that they follow another statement in one
// transaction. Conn.Mu is free meanwhile.
func (h *handler) precede(m *serverconn.Message, commands []sqltext.DatabaseCommand, batched bool) error {
	c := h.conn
	c.Insert(flush)
	c.Mu.Unlock()
	err := c.Forward()
	if c.Mu.Lock(); err != nil {
		return err
	}
	for !h.over && (h.ending || c.Requests.Head() != 0 && c.Requests.Reads()) {
		c.Changed.Wait()
	}
	inBlock := batched || c.Status != tracker.Idle
	if h.over || !c.Requests.Reads() || c.Status == tracker.Failed || inBlock && commands[0].Verb.RunsAlone() {
		commands = nil
	}
	commands = slices.DeleteFunc(slices.Clone(commands), func(command sqltext.DatabaseCommand) bool {
		return slices.ContainsFunc(h.held, func(one hold) bool { return sameNeed(one.command, command) })
	})
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	h.stop = stop
	c.Mu.Unlock()
	held, result := h.prepareAll(ctx, commands)
	c.Mu.Lock()
	if h.stop = nil; h.over {
		c.Mu.Unlock()
		defer c.Mu.Lock()
		endAll(held)
		return net.ErrClosed
	}
	switch {
	case result.refusal == nil:
	case m.Head[0] == pgwire.Query:
		m.Head = failingQuery
	default:
		m.Head = failingExecute
	}
	result.request = c.Requests.Next()
	for _, one := range held {
		one.request = result.request
		h.held = append(h.held, one)
	}
	h.last = result
	return nil
}

// sameNeed reports whether one preparation serves two commands. A second one would wait for the end of the first.
func sameNeed(a, b sqltext.DatabaseCommand) bool {
	a.NewName = b.NewName
	return a == b
}

// prepareAll prepares all commands of a request, or none.
func (h *handler) prepareAll(ctx context.Context, commands []sqltext.DatabaseCommand) (held []hold, result outcome) {
	for i, command := range commands {
		if slices.ContainsFunc(commands[:i], func(earlier sqltext.DatabaseCommand) bool { return sameNeed(earlier, command) }) {
			continue
		}
		prepared, err := h.prepare(ctx, command)
		if err != nil {
			endAll(held)
			return nil, outcome{refusal: h.errorResponse(err, "ERROR")}
		}
		if result.warning, result.finish = prepared.Warning, prepared.Finish; prepared.End != nil {
			held = append(held, hold{command: command, end: prepared.End})
		}
	}
	return held, result
}

// errorResponse returns the message for a refusal.
func (h *handler) errorResponse(err error, severity string) []byte {
	const objectNotInPrerequisiteState = "55000"
	m := pgproto3.ErrorResponse{Severity: severity, SeverityUnlocalized: severity, Code: objectNotInPrerequisiteState,
		Message: "the sidecar could not prepare this command", Detail: err.Error(),
		Hint: "The command was not run. Try again, and see paxosctl status if it fails again."}
	if refused, is := errors.AsType[*pgconn.PgError](err); is {
		m.Code, m.Message, m.Detail, m.Hint = refused.Code, refused.Message, refused.Detail, refused.Hint
	}
	b, _ := m.Encode(nil) // only a message of gigabytes fails
	return h.encoding.Load().write(b)
}

// Wanted implements serverconn.Handler.
func (h *handler) Wanted(kind byte) int {
	if kind == pgwire.ParameterStatus || kind == pgwire.ErrorResponse && h.last.refusal != nil {
		return textBytesMax
	}
	return 0
}

// Received implements serverconn.Handler. It ends the preparations that are over.
func (h *handler) Received(out []byte, m *serverconn.Message) []byte {
	if m.Tail {
		return out
	}
	kind, body := m.Head[0], m.Head[pgwire.HeaderBytes:]
	h.noteEncoding(kind, body)
	switch last := h.last; {
	case last.request == 0 || last.request != m.Answers:
	case kind == pgwire.CommandComplete:
		h.last = outcome{}
		if err := h.finish(last.finish); err != nil {
			h.conn.Fail()
			h.over = true // a command that waits in precede may wake before End is called
			m.Head, m.Whole = h.errorResponse(err, "FATAL"), true
			return slices.Clip(out)
		}
		out = append(slices.Clip(out), last.warning...)
	case kind == pgwire.ErrorResponse && m.Whole && string(pgwire.Field(body, 'V')) == "ERROR":
		if h.last = (outcome{}); last.refusal != nil {
			out, m.Head = slices.Clip(out), last.refusal
		}
	}
	if len(h.held) > 0 {
		h.release(kind == pgwire.ReadyForQuery && h.conn.Status == tracker.Idle, m)
	}
	return out
}

// finish calls Prepared.Finish, unless that is nil. Conn.Mu is free meanwhile.
func (h *handler) finish(finish func() error) error {
	if finish == nil {
		return nil
	}
	wasEnding := h.ending
	h.ending = true
	h.conn.Mu.Unlock()
	err := finish()
	h.conn.Mu.Lock()
	h.ending = wasEnding
	return err
}

// release ends the preparations that are over with a message. idle says that the message ends a transaction. The server
// had no earlier request, so each ReadyForQuery follows the command.
func (h *handler) release(idle bool, m *serverconn.Message) {
	var over []hold
	h.held = slices.DeleteFunc(h.held, func(one hold) bool {
		ends := idle || m.Done && m.Answers == one.request && one.command.Verb.RunsAlone()
		if ends {
			over = append(over, one)
		}
		return ends
	})
	if over == nil {
		return
	}
	h.ending = true
	h.conn.Later(func() {
		endAll(over)
		h.conn.Mu.Lock()
		defer h.conn.Mu.Unlock()
		h.ending = false
		h.conn.Changed.Broadcast()
	})
}

// End implements serverconn.Handler.
func (h *handler) End(bool) func() {
	held := h.held
	if h.held, h.over = nil, true; h.stop != nil {
		h.stop()
	}
	if len(held) == 0 {
		return nil
	}
	return func() { endAll(held) }
}

func endAll(held []hold) {
	for _, h := range held {
		h.end()
	}
}
