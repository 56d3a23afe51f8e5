// Package endings generates the ways in which a client of PostgreSQL can commit a transaction, and
// tells whether the client was told of success.
package endings

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// Ending is one way to run statements in a transaction and to commit it.
type Ending struct {
	Name string
	// Opening is sent first, each request after the answer to the one before. It commits nothing.
	Opening [][]pgproto3.FrontendMessage
	// Commit is sent last, all at once.
	Commit []pgproto3.FrontendMessage
	// Setup has to be run beforehand, in another session.
	Setup string
	// Function names the function whose OID the FunctionCall in Commit needs; empty: there is none.
	Function string

	tag string // that tells of the commit, besides COMMIT
}

type messages = []pgproto3.FrontendMessage

func query(statements ...string) messages {
	return messages{&pgproto3.Query{String: strings.Join(statements, "; ")}}
}

func execute(statements ...string) (all messages) {
	for _, sql := range statements {
		all = append(all, &pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Execute{})
	}
	return all
}

var (
	syncs   = messages{&pgproto3.Sync{}}
	flushes = messages{&pgproto3.Flush{}}
)

// All returns the endings. body returns statements that write, which PL/pgSQL must be able to run,
// with a suffix for the names of objects that they create. Table sink must have one integer column.
func All(prefix string, body func(suffix string) []string) (all []Ending) {
	next := func() string { return fmt.Sprintf("%s%d", prefix, len(all)) }
	add := func(name, tag string, opening []messages, commit ...messages) *Ending {
		all = append(all, Ending{Name: name, Opening: opening, Commit: slices.Concat(commit...), tag: tag})
		return &all[len(all)-1]
	}
	work := func(around ...string) []string {
		return slices.Concat(around[:min(1, len(around))], body(next()), around[min(1, len(around)):])
	}
	for _, word := range []string{"COMMIT", "END", "COMMIT AND CHAIN"} {
		add("BEGIN with the statements, then "+word, "", []messages{query(work("BEGIN")...)}, query(word))
		add("one query with "+word, "", nil, query(work("BEGIN", word, "BEGIN")...))
		add("flushed "+word, "", []messages{query("BEGIN"), slices.Concat(execute(work()...), syncs)}, execute(word), flushes)
	}
	add("savepoints", "", []messages{query(work("BEGIN", "SAVEPOINT s")...), query("ROLLBACK TO s", "SELECT 1")}, execute("RELEASE s", "COMMIT"), syncs)
	add("a pipeline with COMMIT", "", nil, execute(work("START TRANSACTION", "COMMIT", "BEGIN")...), syncs)
	add("a pipeline after an error", "", nil, execute("BEGIN", "SELECT 1/0"), syncs, query(append([]string{"ROLLBACK AND CHAIN"}, work("SELECT 1", "COMMIT")...)...))
	add("a pipeline without BEGIN", "", nil, execute(work()...), syncs)
	add("a query without BEGIN", "SELECT 7", nil, query(work("SELECT 1", "SELECT generate_series(1, 7)")...))
	add("COMMIT without BEGIN", "", nil, query(work("SELECT 1", "COMMIT", "BEGIN")...))
	add("COPY", "COPY 1", nil, query(work("SELECT 1", "COPY sink FROM STDIN")...), messages{&pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.CopyDone{}})
	code := func(after string) string { return "$e$BEGIN " + strings.Join(work(), "; ") + "; " + after + " END$e$" }
	add("DO", "DO", nil, query("DO "+code("")))
	add("DO that commits and goes on", "DO", nil, query("DO "+code("COMMIT; RAISE NOTICE 'committed'; RAISE 'committed';")))
	name, text := "ending_"+next(), code("COMMIT;")
	add("a flushed procedure", "CALL", nil, execute("CALL "+name+"()"), flushes).Setup = "CREATE PROCEDURE " + name + "() LANGUAGE plpgsql AS " + text
	name, text = "ending_"+next(), code("RETURN 1;")
	e := add("the fast path", "", nil, messages{&pgproto3.FunctionCall{}})
	e.Setup, e.Function = "CREATE FUNCTION "+name+"() RETURNS int LANGUAGE plpgsql AS "+text, name
	return all
}

// Client runs an ending on a connection that has logged in.
type Client struct {
	Ending
	front *pgproto3.Frontend
}

// Open sends the opening. function is the OID of Ending.Function.
func (e Ending) Open(conn net.Conn, function uint32) (*Client, error) {
	c := &Client{e, pgproto3.NewFrontend(conn, conn)}
	if call, ok := e.Commit[0].(*pgproto3.FunctionCall); ok {
		call.Function = function
	}
	for _, request := range e.Opening {
		if err := c.send(request); err != nil {
			return nil, err
		}
		for ready := false; !ready; {
			m, err := c.front.Receive()
			if refused, ok := m.(*pgproto3.ErrorResponse); ok {
				return nil, fmt.Errorf("%s: %s", refused.Code, refused.Message)
			}
			if err != nil {
				return nil, err
			}
			_, ready = m.(*pgproto3.ReadyForQuery)
		}
	}
	return c, nil
}

func (c *Client) send(request messages) error {
	for _, m := range request {
		c.front.Send(m)
	}
	return c.front.Flush()
}

// Run commits. It returns nil as soon as a message tells of success, and otherwise the error that it got,
// with the SQLSTATE first if there is one.
func (c *Client) Run() error {
	if err := c.send(c.Commit); err != nil {
		return err
	}
	for {
		received, err := c.front.Receive()
		if err != nil {
			return err
		}
		switch m := received.(type) {
		case *pgproto3.CommandComplete:
			if tag := string(m.CommandTag); tag == "COMMIT" || tag == c.tag {
				return nil
			}
		case *pgproto3.ReadyForQuery:
			if m.TxStatus == 'I' {
				return nil
			}
		case *pgproto3.NoticeResponse:
			if m.Message == "committed" {
				return nil
			}
		case *pgproto3.ErrorResponse:
			if m.Message == "committed" {
				return nil
			}
			if m.Code != "22012" { // the division by zero is meant
				return refusal{pgconn.ErrorResponseToPgError(m)}
			}
		}
	}
}

// refusal is an error of the server or the gateway. Its text begins with the SQLSTATE.
type refusal struct{ cause *pgconn.PgError }

func (r refusal) Error() string { return r.cause.Code + ": " + r.cause.Message }
func (r refusal) Unwrap() error { return r.cause }

// GoOn follows Run. It rolls back what is open, and returns nil if the session then answers a query.
func (c *Client) GoOn() error {
	const word = "going on"
	if err := c.send(slices.Concat(syncs, query("ROLLBACK"), query("SELECT '"+word+"'"))); err != nil {
		return err
	}
	for {
		received, err := c.front.Receive()
		if err != nil {
			return err
		}
		switch m := received.(type) {
		case *pgproto3.DataRow:
			if len(m.Values) == 1 && string(m.Values[0]) == word {
				return nil
			}
		case *pgproto3.ErrorResponse:
			if m.Message != "committed" {
				return refusal{pgconn.ErrorResponseToPgError(m)}
			}
		}
	}
}
