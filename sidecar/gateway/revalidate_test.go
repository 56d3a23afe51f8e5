package gateway

import (
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/postgres/pgwire"
)

// Random conversations prepare statements under one search_path and use them under another. A session that moves
// in between gets the same answers as one with a single server, however its bytes are cut.
func testDeferredStatements(t *testing.T, all *regions) {
	all.exec(t, "CREATE SCHEMA a; CREATE TABLE a.items AS SELECT 'of a' AS name; CREATE SCHEMA b; CREATE TABLE b.items AS SELECT 'of b' AS name")
	defer all.exec(t, "DROP SCHEMA a, b CASCADE")
	type messages = []pgproto3.FrontendMessage
	names := []string{"one", "two", "three"}
	query := func(sql string) messages { return messages{&pgproto3.Query{String: sql}} }
	step := func(random *rand.Rand) (m messages) {
		name := names[random.IntN(len(names))]
		switch random.IntN(8) {
		case 0, 1, 2:
			return query("SET search_path = " + []string{"a", "b", "public"}[random.IntN(3)])
		case 3:
			return query([]string{"BEGIN", "ROLLBACK", "DEALLOCATE " + name, "PREPARE " + name + " (int) AS SELECT 'by SQL' AS name"}[random.IntN(4)])
		}
		for range 1 + random.IntN(3) { // a pipeline
			switch name = names[random.IntN(len(names))]; random.IntN(12) {
			case 0:
				m = append(m, &pgproto3.Close{ObjectType: 'S', Name: name})
			case 1:
				m = append(m, &pgproto3.Parse{Name: name, Query: "SELECT name || '!' AS name FROM items WHERE $1 > 0"})
			case 2:
				m = append(m, &pgproto3.Describe{ObjectType: 'S', Name: name})
			case 3:
				m = append(m, &pgproto3.Sync{})
			default:
				m = append(m, &pgproto3.Bind{PreparedStatement: name, Parameters: [][]byte{[]byte("1")}}, &pgproto3.Execute{})
			}
		}
		return append(m, &pgproto3.Sync{})
	}
	talk := func(conn net.Conn, m messages, random *rand.Rand) (answers string) {
		var b []byte
		due := 0
		for _, one := range m {
			at := len(b)
			if b, _ = one.Encode(b); b[at] == 'S' || b[at] == 'Q' {
				due++
			}
		}
		_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
		for len(b) > 0 {
			n := min(len(b), 1+random.IntN(40))
			if _, err := conn.Write(b[:n]); err != nil {
				t.Fatal(err)
			}
			b = b[n:]
		}
		for due > 0 {
			switch kind, body, err := pgwire.ReadMessage(conn, 1<<20); {
			case err != nil:
				t.Fatalf("after %s: %v", answers, err)
			case kind == pgwire.ErrorResponse:
				answers += " " + pgwire.ErrorCode(body)
			case kind == pgwire.ReadyForQuery, kind == pgwire.DataRow:
				if answers += fmt.Sprintf(" %c%q", kind, body); kind == pgwire.ReadyForQuery {
					due--
				}
			case kind != pgwire.ParameterStatus && kind != 'N' && kind != 't': // the server describes parameters before it finds a statement invalid
				answers += " " + string(kind)
			}
		}
		return answers
	}
	const sessions, rounds, steps = 8, 3, 12
	all.elect("r1")
	var conns [sessions][2]net.Conn
	random := rand.New(rand.NewPCG(3, 4))
	both := func(i int, m messages) {
		if got, want := talk(conns[i][0], m, random), talk(conns[i][1], m, random); got != want {
			t.Fatalf("session %d, %d messages from %+v on: got %s, want %s", i, len(m), m[0], got, want)
		}
	}
	for i := range conns {
		conns[i] = [2]net.Conn{postgrestest.Socket(t, connect(t, all.dsn(all.names[i%2], "postgres:secret", ""))), postgrestest.Socket(t, postgrestest.Connect(t, all.servers["r1"], "app"))}
		both(i, query("SET search_path = a"))
		for _, name := range names {
			both(i, messages{&pgproto3.Parse{Name: name, Query: "SELECT name FROM items WHERE $1 > 0"}, &pgproto3.Describe{ObjectType: 'S', Name: name}, &pgproto3.Sync{}})
		}
	}
	for round := range rounds {
		for i := range conns {
			both(i, query("ROLLBACK; RESET search_path"))
		}
		all.transfer(t, all.names[round%2], all.names[1-round%2], false)
		for i := range conns {
			for range steps {
				both(i, step(random))
			}
		}
	}
}

// PostgreSQL crashes when it describes a FETCH whose cursor is gone. Drivers keep such statements in their caches.
func TestPreparedFetchMoves(t *testing.T) {
	t.Parallel()
	all := start(t)
	all.elect("r1")
	conn := connect(t, all.dsn("r1", "client:secret", ""))
	fetch := func() {
		t.Helper()
		var n int
		postgrestest.Exec(t, conn, "BEGIN", "DECLARE c CURSOR FOR SELECT 7")
		if err := conn.QueryRow(t.Context(), "/* cached */ FETCH 1 c").Scan(&n); err != nil || n != 7 {
			t.Fatalf("FETCH gives %d: %v", n, err)
		}
		postgrestest.Exec(t, conn, "COMMIT")
	}
	fetch()
	all.transfer(t, "r1", "r2", false)
	fetch()
	if got := port(t, conn); got != all.servers["r2"].Port {
		t.Errorf("the session is with port %d", got)
	}
}
