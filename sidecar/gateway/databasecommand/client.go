package databasecommand

import (
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

const (
	// textBytesMax is the longest message whose text is read.
	textBytesMax = 16 << 10
	// namesBytes is as much of other messages as has the names of portals and statements.
	namesBytes = 256
	// namedMax bounds the statements, and the portals, that are remembered. Then all are forgotten.
	namedMax = 1024
)

// The server fails these messages in any state. They stand for a refused Query and a refused Execute.
var (
	flush          = pgwire.Frame(pgwire.Flush, nil)
	failingQuery   = pgwire.Frame(pgwire.Query, []byte(`"quorate has refused a command on a database"`+"\x00"))
	failingExecute = pgwire.Frame(pgwire.Execute, []byte("quorate has refused a command on a database\x00\x00\x00\x00\x00"))
)

// client follows what the client sends.
type client struct {
	up                  pgwire.Stream
	statements, portals named
	batched             bool // a statement has run since the last Sync, and its transaction goes on

	encoding atomic.Pointer[clientEncoding] // The reader of the server's messages sets it.
}

// named has the commands of those statements or portals that have any.
type named map[string][]sqltext.DatabaseCommand

func (n *named) set(name []byte, commands []sqltext.DatabaseCommand) {
	switch {
	case commands == nil:
		delete(*n, string(name))
	case *n == nil || len(*n) >= namedMax:
		*n = named{string(name): commands}
	default:
		(*n)[string(name)] = commands
	}
}

func wantedOfClient(kind byte) int {
	switch kind {
	case pgwire.Query, pgwire.Parse:
		return textBytesMax
	case pgwire.Bind, pgwire.Execute, pgwire.Close:
		return namesBytes
	}
	return 0
}

// runs takes the head of a message, and returns the commands that the message runs. batched says that they follow another
// statement in one transaction.
func (x *client) runs(head []byte, whole bool) (commands []sqltext.DatabaseCommand, batched bool) {
	if len(x.statements)+len(x.portals) > 0 || head[0] == pgwire.Query || head[0] == pgwire.Parse {
		commands = x.follow(head, whole)
	}
	batched = x.batched
	switch head[0] {
	case pgwire.Execute: // the server commits a creation or a drop at once
		x.batched = x.batched || commands == nil || !commands[0].Verb.RunsAlone()
	case pgwire.Sync, pgwire.Query, pgwire.FunctionCall:
		x.batched = false
	}
	return commands, batched
}

func (x *client) follow(head []byte, whole bool) (runs []sqltext.DatabaseCommand) {
	first, rest, _ := bytes.Cut(head[pgwire.HeaderBytes:], []byte{0})
	second, _, _ := bytes.Cut(rest, []byte{0})
	commandsOf := func(text []byte) []sqltext.DatabaseCommand {
		if !whole || len(head) > textBytesMax {
			return nil
		}
		return sqltext.DatabaseCommands(x.encoding.Load().read(text))
	}
	switch head[0] {
	case pgwire.Query:
		x.statements.set(nil, nil)
		x.portals.set(nil, nil)
		return commandsOf(first)
	case pgwire.Parse:
		x.statements.set(first, commandsOf(second))
	case pgwire.Bind:
		x.portals.set(first, x.statements[string(second)])
	case pgwire.Execute:
		if whole {
			runs = x.portals[string(first)]
		}
		x.portals.set(first, nil) // it runs once
	case pgwire.Close:
		if name, is := bytes.CutPrefix(first, []byte("S")); is {
			x.statements.set(name, nil)
		} else if name, is := bytes.CutPrefix(first, []byte("P")); is {
			x.portals.set(name, nil)
		}
	}
	return runs
}

// Write implements io.Writer. With a command it waits for the answers to the earlier requests, and for the preparation.
func (c *Conn) Write(p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	x := &c.client
	b, from := x.up.Join(p), 0
	at := x.up.Body(b)
	for at < len(b) {
		head, whole := x.up.Next(b[at:], wantedOfClient)
		if head == nil {
			break
		}
		if commands, batched := x.runs(head, whole); commands != nil {
			if err := c.send(b[from:at], head, commands, batched); err != nil {
				return 0, err
			}
			from = at + len(head)
		} else {
			c.mu.Lock()
			c.requests.Sent(head[0])
			c.mu.Unlock()
		}
		at += len(head)
	}
	if from < at {
		if _, err := c.Conn.Write(b[from:at]); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

// send gives the server the messages before one with commands, and then that one or its substitute.
func (c *Conn) send(before, message []byte, commands []sqltext.DatabaseCommand, batched bool) error {
	if _, err := c.Conn.Write(slices.Concat(before, flush)); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	c.mu.Lock()
	for !c.over && (c.ending || c.requests.Head() != 0 && c.requests.Reads()) {
		c.changed.Wait()
	}
	inBlock := batched || c.status != tracker.Idle
	if c.over || !c.requests.Reads() || c.status == tracker.Failed || inBlock && commands[0].Verb.RunsAlone() {
		commands = nil
	}
	commands = slices.DeleteFunc(slices.Clone(commands), func(command sqltext.DatabaseCommand) bool {
		return slices.ContainsFunc(c.held, func(h hold) bool { return sameNeed(h.command, command) })
	})
	c.stop = stop
	c.mu.Unlock()

	held, result := c.prepareAll(ctx, commands)
	switch {
	case result.refusal == nil:
	case message[0] == pgwire.Query:
		message = failingQuery
	default:
		message = failingExecute
	}
	c.mu.Lock()
	if c.stop = nil; c.over {
		c.mu.Unlock()
		endAll(held)
		return net.ErrClosed
	}
	result.request = c.requests.Next()
	for _, h := range held {
		h.request = result.request
		c.held = append(c.held, h)
	}
	c.last = result
	c.requests.Sent(message[0])
	c.mu.Unlock()
	_, err := c.Conn.Write(message)
	return err
}

// sameNeed reports whether one preparation serves two commands. A second one would wait for the end of the first.
func sameNeed(a, b sqltext.DatabaseCommand) bool {
	a.NewName = b.NewName
	return a == b
}

// prepareAll prepares all commands of a request, or none.
func (c *Conn) prepareAll(ctx context.Context, commands []sqltext.DatabaseCommand) (held []hold, result outcome) {
	for i, command := range commands {
		if slices.ContainsFunc(commands[:i], func(earlier sqltext.DatabaseCommand) bool { return sameNeed(earlier, command) }) {
			continue
		}
		prepared, err := c.prepare(ctx, command)
		if err != nil {
			endAll(held)
			return nil, outcome{refusal: c.errorResponse(err, "ERROR")}
		}
		if result.warning, result.finish = prepared.Warning, prepared.Finish; prepared.End != nil {
			held = append(held, hold{command: command, end: prepared.End})
		}
	}
	return held, result
}

// errorResponse returns the message for a refusal.
func (c *Conn) errorResponse(err error, severity string) []byte {
	const objectNotInPrerequisiteState = "55000"
	m := pgproto3.ErrorResponse{Severity: severity, SeverityUnlocalized: severity, Code: objectNotInPrerequisiteState,
		Message: "the sidecar could not prepare this command", Detail: err.Error(), Hint: "The command was not run. Try again, and see paxosctl status if it fails again."}
	if refused, is := errors.AsType[*pgconn.PgError](err); is {
		m.Code, m.Message, m.Detail, m.Hint = refused.Code, refused.Message, refused.Detail, refused.Hint
	}
	b, _ := m.Encode(nil) // only a message of gigabytes fails
	return c.client.encoding.Load().write(b)
}
