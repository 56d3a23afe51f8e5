package databasecommand

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/serverconn"
	"quorate/sidecar/postgres/pgwire"
	"quorate/test/eventually"
)

// scene is a session whose preparations are noted, with the databases that the server has at those moments.
type scene struct {
	t    *testing.T
	conn *serverconn.Conn

	mu     sync.Mutex
	admin  *pgx.Conn
	events []string
}

// bytewise passes everything on in pieces of one byte.
type bytewise struct{ *net.TCPConn }

func (c bytewise) Read(p []byte) (int, error) { return c.TCPConn.Read(p[:1]) }

func newScene(t *testing.T, server *postgres.Server, pieces bool) *scene {
	s := &scene{t: t, admin: postgrestest.Connect(t, server, "postgres")}
	plain := postgrestest.Connect(t, server, "postgres").PgConn()
	if err := plain.SyncConn(t.Context()); err != nil { // see postgrestest.Socket
		t.Fatal(err)
	}
	session, err := plain.Hijack()
	if err != nil {
		t.Fatal(err)
	}
	_ = session.Conn.SetDeadline(time.Now().Add(2 * time.Minute))
	if pieces {
		session.Conn = bytewise{session.Conn.(*net.TCPConn)}
	}
	s.conn = serverconn.New(session.Conn)
	Watch(s.conn, nil, func(_ context.Context, c sqltext.DatabaseCommand) (Prepared, error) {
		switch c.Name {
		case "refused":
			return Prepared{}, &pgconn.PgError{Code: "0A000", Message: "not this one"}
		case "broken":
			return Prepared{}, errors.New("no leader")
		case "finished", "unfinished":
			finish := func() error {
				if s.note("finish " + c.Name); c.Name == "unfinished" {
					return &pgconn.PgError{Code: "08007"}
				}
				return nil
			}
			return Prepared{Finish: finish, End: func() { s.note("end " + c.Name) }}, nil
		case "warned":
			return Prepared{Warning: pgwire.Frame(pgwire.NoticeResponse, []byte("C01000\x00\x00"))}, nil
		}
		s.note("begin " + c.Name)
		return Prepared{End: func() { s.note("end " + c.Name) }}, nil
	})
	t.Cleanup(func() { s.conn.Close() })
	return s
}

func (s *scene) note(event string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var names string
	if err := s.admin.QueryRow(context.Background(), "SELECT concat(string_agg(datname, '' ORDER BY datname)) FROM pg_database WHERE length(datname) = 1").Scan(&names); err != nil {
		s.t.Error(err)
	}
	s.events = append(s.events, event+" ["+names+"]")
}

func (s *scene) taken() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	events := strings.Join(s.events, ", ")
	s.events = nil
	return events
}

type messages = []pgproto3.FrontendMessage

func query(sql string) messages { return messages{&pgproto3.Query{String: sql}} }

func unsynced(sql string) messages {
	return messages{&pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Execute{}}
}

var synced = messages{&pgproto3.Sync{}}

// converse sends all messages without waiting, and returns the tags, the codes and the states in the answers.
func (s *scene) converse(sent messages, pieceBytes int) string {
	var b []byte
	requests := 0
	for _, m := range sent {
		from := len(b)
		b, _ = m.Encode(b)
		if b[from] == pgwire.Query || b[from] == pgwire.Sync {
			requests++
		}
	}
	var writing sync.WaitGroup
	defer writing.Wait()
	writing.Go(func() {
		for piece := range slices.Chunk(b, pieceBytes) {
			if _, err := s.conn.Write(piece); err != nil {
				s.t.Error(err)
				return
			}
		}
	})
	var answers []string
	for requests > 0 {
		kind, body, err := pgwire.ReadMessage(s.conn, 1<<20)
		switch {
		case err != nil:
			s.conn.Close()
			s.t.Fatal(err)
		case kind == pgwire.CommandComplete:
			answers = append(answers, string(body[:len(body)-1]))
		case kind == pgwire.ErrorResponse, kind == pgwire.NoticeResponse:
			answers = append(answers, pgwire.ErrorCode(body))
		case kind == pgwire.ReadyForQuery:
			answers, requests = append(answers, string(body)), requests-1
		}
	}
	return strings.Join(answers, ", ")
}

func TestConn(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"fsync": "off"})
	for _, pieceBytes := range []int{1 << 20, 1} {
		s := newScene(t, server, pieceBytes == 1)
		for _, tc := range []struct {
			name            string
			sent            messages
			answers, events string
		}{
			{"a pipeline is prepared step by step", slices.Concat(query("CREATE DATABASE a"), unsynced("CREATE DATABASE b"), unsynced("DROP DATABASE a"), synced),
				"CREATE DATABASE, I, CREATE DATABASE, DROP DATABASE, I", "begin a [], end a [a], begin b [a], end b [ab], begin a [ab], end a [b]"},
			{"a renaming lasts until its commit", slices.Concat(query("BEGIN; ALTER DATABASE b RENAME TO c; ALTER DATABASE c RENAME TO b"), unsynced("ALTER DATABASE b RENAME TO a"), synced, query("COMMIT")),
				"BEGIN, ALTER DATABASE, ALTER DATABASE, T, ALTER DATABASE, T, COMMIT, I", "begin b [b], begin c [b], end b [a], end c [a]"},
			{"a renaming commits at Sync", slices.Concat(unsynced("ALTER DATABASE a RENAME TO b"), synced), "ALTER DATABASE, I", "begin a [a], end a [b]"},
			{"preparing runs nothing", messages{&pgproto3.Parse{Name: "s", Query: "DROP DATABASE c"}, &pgproto3.Sync{}}, "I", ""},
			{"a prepared command that fails", messages{&pgproto3.Bind{PreparedStatement: "s", DestinationPortal: "p"}, &pgproto3.Execute{Portal: "p"}, &pgproto3.Sync{}},
				"3D000, I", "begin c [b], end c [b]"},
			{"its name is used again", messages{&pgproto3.Close{ObjectType: 'S', Name: "s"}, &pgproto3.Parse{Name: "s", Query: "SELECT"}, &pgproto3.Bind{PreparedStatement: "s"}, &pgproto3.Execute{}, &pgproto3.Sync{}},
				"SELECT 1, I", ""},
			{"a command that is skipped", slices.Concat(unsynced("SELECT 1/0"), unsynced("ALTER DATABASE b RENAME TO c"), synced), "22012, I", ""},
			{"a drop in a block", slices.Concat(query("BEGIN"), query("DROP DATABASE b (FORCE)"), query("ALTER DATABASE b RENAME TO c"), query("ROLLBACK")), "BEGIN, T, 25001, E, 25P02, E, ROLLBACK, I", ""},
			{"a drop behind BEGIN", slices.Concat(unsynced("BEGIN"), unsynced("DROP DATABASE b (FORCE)"), synced, query("ROLLBACK")), "BEGIN, 25001, E, ROLLBACK, I", ""},
			{"refusals", slices.Concat(query("DROP DATABASE refused"), query("SELECT 1/0"), unsynced("CREATE DATABASE broken"), unsynced("SELECT"), synced), "0A000, I, 22012, I, 55000, I", ""},
			{"a refusal fails its transaction", slices.Concat(query("BEGIN"), query("ALTER DATABASE b RENAME TO c; ALTER DATABASE refused RENAME TO b"), query("COMMIT")),
				"BEGIN, T, 0A000, E, ROLLBACK, I", "begin b [b], end b [b]"},
			{"only success has the warning", slices.Concat(query("DROP DATABASE warned"), query("CREATE DATABASE warned"), unsynced("DROP DATABASE warned"), synced, query("SELECT")),
				"3D000, I, 01000, CREATE DATABASE, I, 01000, DROP DATABASE, I, SELECT 1, I", ""},
			{"a command behind a COPY", slices.Concat(query("CREATE TEMP TABLE t (a text); COPY t FROM STDIN"), messages{&pgproto3.CopyData{Data: []byte("DROP DATABASE b\n")}, &pgproto3.CopyDone{}}, query("DROP DATABASE b")),
				"CREATE TABLE, COPY 1, I, DROP DATABASE, I", "begin b [b], end b []"},
		} {
			if answers, events := s.converse(tc.sent, pieceBytes), s.taken(); answers != tc.answers || events != tc.events {
				t.Fatalf("%s, in pieces of %d bytes:\nthe client gets %s\n           want %s\nthe region sees %s\n           want %s", tc.name, pieceBytes, answers, tc.answers, events, tc.events)
			}
		}
	}

	// The server goes on with a command whose client is gone.
	s, locker := newScene(t, server, false), postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, locker, "CREATE DATABASE a", "BEGIN", "COMMENT ON DATABASE a IS 'locked'")
	drop, _ := query("DROP DATABASE a")[0].Encode(nil)
	if _, err := s.conn.Write(drop); err != nil {
		t.Fatal(err)
	}
	var reading sync.WaitGroup
	reading.Go(func() { _, _ = s.conn.Read(make([]byte, 1)) })
	s.conn.Close()
	s.conn.Close()
	reading.Wait()
	postgrestest.Exec(t, locker, "COMMIT")
	var events string
	eventually.True(t, time.Minute, "the preparation ends", func() bool { events += s.taken(); return strings.Contains(events, "end") })
	if !strings.HasSuffix(events, "end a []") {
		t.Errorf("the preparation has ended before the command: %s", events)
	}
}

func TestNoSuccessBeforeFinish(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"fsync": "off"})
	for _, form := range []func(string) messages{query, func(sql string) messages { return slices.Concat(unsynced(sql), synced) }} {
		for _, pieces := range []bool{false, true} {
			s := newScene(t, server, pieces)
			answers := s.converse(slices.Concat(form("CREATE DATABASE finished"), form("CREATE DATABASE finished")), 1<<20)
			if events := s.taken(); answers != "CREATE DATABASE, I, 42P04, I" || events != "finish finished [], end finished [], end finished []" {
				t.Errorf("the client has got %s, after %s", answers, events)
			}
			var request []byte
			for _, m := range form("CREATE DATABASE unfinished") {
				request, _ = m.Encode(request)
			}
			go s.conn.Write(request) // it waits for the answers to Parse and Bind, and its failure shows below
			var last string
			kind, body, err := pgwire.ReadMessage(s.conn, 1<<20)
			for ; err == nil && kind != pgwire.CommandComplete; kind, body, err = pgwire.ReadMessage(s.conn, 1<<20) {
				last = string(pgwire.Field(body, 'V')) + " " + pgwire.ErrorCode(body)
			}
			if events := s.taken(); err == nil || last != "FATAL 08007" || events != "finish unfinished [], end unfinished []" {
				t.Errorf("the session ends with %q and %v, after %s", last, err, events)
			}
			postgrestest.Exec(t, s.admin, "DROP DATABASE finished", "DROP DATABASE unfinished")
		}
	}
}
