package results

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres"
	"quorate/replication/entry"
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/databasecommand"
	"quorate/sidecar/gateway/serverconn"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

// Before the commit the client gets only the buffers that PostgreSQL would have sent, and never the end of the last row.
func TestHoldsWhatTheServerWould(t *testing.T) {
	for _, size := range []int{500, 3000, bufferBytes - 40, bufferBytes, 3 * bufferBytes, 100_000} {
		for _, piece := range []int{1, 1000, 1 << 20} {
			server := &scripted{}
			conn := watch(&Board{}, server, testTag, testKey, indifferent())
			received := func(b []byte) []byte {
				server.unread = b
				got, _ := io.ReadAll(conn) // it ends with the deadline
				return got
			}
			_, _ = conn.Write(encode(run("INSERT INTO t VALUES (1) RETURNING note")...))
			answer := slices.Concat(pgwire.Frame(pgwire.ParseComplete, nil), pgwire.Frame(pgwire.BindComplete, nil),
				pgwire.Frame(pgwire.DataRow, bytes.Repeat([]byte("x"), size)), pgwire.Frame(pgwire.CommandComplete, []byte("INSERT 0 1\x00")))
			var got []byte
			for part := range slices.Chunk(answer, piece) {
				got = append(got, received(part)...)
			}
			if want := (len(answer) - 1) / bufferBytes * bufferBytes; len(got) != want {
				t.Errorf("of a row of %d bytes in pieces of %d, %d bytes leave before the commit, want %d", size, piece, len(got), want)
			}
			ready := pgwire.Frame(pgwire.ReadyForQuery, []byte{tracker.Idle})
			if got = append(got, received(ready)...); !bytes.Equal(got, slices.Concat(answer, ready)) {
				t.Errorf("a row of %d bytes in pieces of %d arrives changed", size, piece)
			}
		}
	}
}

// scripted is a server that takes all, and sends what the test has given it.
type scripted struct {
	net.Conn
	unread []byte
}

func (s *scripted) Write(p []byte) (int, error) { return len(p), nil }

func (s *scripted) Read(p []byte) (int, error) {
	n := copy(p, s.unread)
	if s.unread = s.unread[n:]; n == 0 {
		return 0, os.ErrDeadlineExceeded
	}
	return n, nil
}

// watch gives a connection the handlers of a session with a tag.
func watch(board *Board, server net.Conn, tag entry.Tag, key []byte, indifferent *atomic.Bool) net.Conn {
	conn := serverconn.New(server)
	databasecommand.Watch(conn, nil, func(context.Context, sqltext.DatabaseCommand) (databasecommand.Prepared, error) {
		return databasecommand.Prepared{}, nil
	})
	board.Watch(conn, tag, key, indifferent)
	return conn
}

func run(statement string) []pgproto3.FrontendMessage {
	return []pgproto3.FrontendMessage{&pgproto3.Parse{Query: statement}, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Sync{}}
}

func encode(messages ...pgproto3.FrontendMessage) (b []byte) {
	for _, m := range messages {
		b, _ = m.Encode(b)
	}
	return b
}

// A write has its answer in the log whatever drivers have sent before it, unless that has opened a transaction block.
func testAfterOthers(t *testing.T, server *postgres.Server) {
	copying := func(data string) func(*client) {
		return func(c *client) { // the server ignores the first Sync
			c.send(1<<20, run("COPY t (n) FROM STDIN")...)
			for kind := byte(0); kind != 'G'; {
				var err error
				if kind, _, err = pgwire.ReadMessage(c.conn, 1<<20); err != nil {
					t.Fatal(err)
				}
			}
			c.send(1<<20, &pgproto3.CopyData{Data: []byte(data)}, &pgproto3.CopyDone{}, &pgproto3.Sync{})
			c.answer()
		}
	}
	query := func(text string) []pgproto3.FrontendMessage {
		return []pgproto3.FrontendMessage{&pgproto3.Query{String: text}}
	}
	for _, test := range []struct {
		name     string
		before   func(*client)
		ahead    [][]pgproto3.FrontendMessage
		recorded bool
	}{
		{"a COPY", copying("1\n"), nil, true},
		{"a COPY that has failed", copying("one\n"), nil, true},
		{"a reset", nil, [][]pgproto3.FrontendMessage{query("DISCARD ALL")}, true},
		{"several requests", nil, [][]pgproto3.FrontendMessage{query("SELECT 1/0"), run("RESET ALL"), query("INSERT INTO watched.t VALUES (1)")}, true},
		{"a write", nil, [][]pgproto3.FrontendMessage{query("INSERT INTO t VALUES (1)")}, true},
		{"BEGIN", nil, [][]pgproto3.FrontendMessage{query("BEGIN")}, false},
	} {
		board, c := &Board{}, newClient(t, server, "watched")
		c.conn = watch(board, c.conn, testTag, testKey, indifferent())
		if test.before != nil {
			test.before(c)
		}
		c.send(1<<20, append(slices.Concat(test.ahead...), run("INSERT INTO watched.t VALUES (2) RETURNING n")...)...)
		for range test.ahead {
			c.answer()
		}
		described, result := c.answer()
		xid := c.xids[len(c.xids)-1]
		if got := Open(board.Take(testTag, xid), testKey, testTag, xid); test.recorded && !bytes.Equal(got, result) || !test.recorded && got != nil {
			t.Errorf("after %s the log has %q of the answer %s", test.name, got, fmt.Sprint(described))
		}
		c.conn.Close()
	}
}
