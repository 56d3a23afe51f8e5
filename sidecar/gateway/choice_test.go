package gateway

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/entry"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/host/config"
	"quorate/test/eventually"
)

// Each way to choose has an idle session, and one in a transaction.
func testKeptChoices(t *testing.T, s *keptScene) {
	scenes := map[config.Keep]*keptScene{config.KeepAlways: s}
	for _, keep := range []config.Keep{"", config.KeepOff} {
		scenes[keep] = startKept(t, func(c *Config) { c.Region.Gateway.KeepSessions = keep })
	}
	const reset = "ALTER ROLE client RESET ALL; ALTER DATABASE app RESET quorate.keep_session"
	defer postgrestest.Exec(t, s.admin, reset)
	type choice struct {
		startUp, statement string
		want               config.Keep
	}
	for _, round := range []struct {
		gateway        config.Keep
		database, role string
		choices        []choice
	}{
		{"", "", "", []choice{{"", "", config.KeepSafe}, {"options=-cquorate.keep_session%3DAlways", "", config.KeepAlways}, {"quorate.keep_session=off", "", config.KeepOff},
			{"", "SET quorate.keep_session = always", config.KeepAlways}, {"", "SET quorate.keep_session = off", config.KeepOff}, {"", "SET quorate.keep_session = maybe", config.KeepOff},
			{"", "SET quorate.keep_session = always; RESET ALL", config.KeepSafe}}},
		{config.KeepOff, "", "", []choice{{"", "", config.KeepOff}, {"quorate.keep_session=safe", "", config.KeepSafe}}},
		{config.KeepOff, "safe", "always", []choice{{"", "", config.KeepAlways}, {"", "SET quorate.keep_session = safe", config.KeepSafe}}},
		{config.KeepAlways, "off", "", []choice{{"", "", config.KeepOff}, {"quorate.keep_session=always", "", config.KeepAlways}}},
		{config.KeepAlways, "", "maybe", []choice{{"", "", config.KeepOff}}},
	} {
		s := scenes[round.gateway]
		postgrestest.Exec(t, s.admin, reset)
		for of, value := range map[string]string{"DATABASE app": round.database, "ROLE client": round.role} {
			if value != "" {
				postgrestest.Exec(t, s.admin, "ALTER "+of+" SET quorate.keep_session = "+value)
			}
		}
		var idle, writing []*rawClient
		for _, c := range round.choices {
			open := func() *rawClient {
				client := newRawClient(t, s.dsn(s.follower(), "client:secret", c.startUp))
				t.Cleanup(func() { client.conn.Close() })
				client.ask(c.statement)
				return client
			}
			idle, writing = append(idle, open()), append(writing, open())
		}
		s.awaitRead()
		for _, client := range writing {
			client.ask("BEGIN; INSERT INTO written VALUES (1)")
		}
		s.failOver(false)
		for i, c := range round.choices {
			if _, ended := idle[i].ask("SELECT 1"); ended != (c.want == config.KeepOff) {
				t.Errorf("%v in %v: the idle session has ended: %v", c, round, ended)
			}
			if c.want == config.KeepAlways {
				writing[i].send(&pgproto3.Query{String: "COMMIT"})
			}
			got, ended := writing[i].answer()
			if c.want == config.KeepAlways && !slices.Equal(got, []string{"E 40001", "Z I"}) || c.want == config.KeepOff && !ended ||
				c.want == config.KeepSafe && (len(got) != 1 || !strings.HasPrefix(got[0], "FATAL 08007")) {
				t.Errorf("%v in %v: the transaction gets %q", c, round, got)
			}
			idle[i].conn.Close()
			writing[i].conn.Close()
		}
	}

	cfg, err := pgconn.ParseConfig(s.dsn(s.follower(), "client:secret", ""))
	if err != nil {
		t.Fatal(err)
	}
	var warning string
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { warning = n.Message }
	if conn, err := pgconn.ConnectConfig(t.Context(), cfg); err != nil || conn.Close(t.Context()) != nil || !strings.Contains(warning, config.KeepSetting) {
		t.Errorf("a role with a value that is not valid gets the warning %q: %v", warning, err)
	}
	if _, err := pgx.Connect(t.Context(), s.dsn(s.follower(), "client:secret", "quorate.keep_session=on")); code(err) != refusal.CodeInvalidValue {
		t.Errorf("a start-up packet with a value that is not valid gets %v", err)
	}
}

// ask sends a simple query, and returns its answer.
func (c *rawClient) ask(sql string) (got []string, ended bool) {
	c.send(&pgproto3.Query{String: sql})
	return c.answer()
}

func testKeptLost(t *testing.T, s *keptScene) {
	open := func(statements ...string) *rawClient {
		client := newRawClient(t, s.dsn(s.follower(), "client:secret", ""))
		t.Cleanup(func() { client.conn.Close() })
		for _, sql := range statements {
			client.ask(sql)
		}
		return client
	}
	postgrestest.Exec(t, s.admin, "CREATE FUNCTION elect() RETURNS bool LANGUAGE sql AS 'SELECT pg_try_advisory_xact_lock(5)'")
	nested := open("SELECT pg_advisory_xact_lock(1)", "BEGIN; INSERT INTO written VALUES (1); SAVEPOINT s", "SELECT 1/0")
	prepared, local := open(), open("SET quorate.keep_session = always")
	s.awaitRead()
	prepared.send(&pgproto3.Parse{Name: "lock", Query: "SELECT PG_TRY_ADVISORY_XACT_LOCK(3)"}, &pgproto3.Sync{}, &pgproto3.Query{String: "BEGIN"},
		&pgproto3.Bind{PreparedStatement: "lock"}, &pgproto3.Execute{}, &pgproto3.Sync{})
	for range 3 {
		prepared.answer()
	}
	local.ask("BEGIN; SET LOCAL quorate.keep_session = safe")
	ending := []*rawClient{open("BEGIN", "SELECT pg_advisory_xact_lock(2)", "SELECT 1"), prepared, local, open("BEGIN", "SELECT pg_advisory_xact_lock(4)"),
		open("BEGIN", "SELECT elect()")}
	reached := s.link.arm(-1)
	ending[3].send(&pgproto3.Query{String: "SELECT 1"})
	<-reached
	s.failOver(false)
	s.awaitSessions(func(one *session) bool { return one.backend.Region == s.leads })
	for _, sql := range []string{"-- ping", "ROLLBACK TO s", "ROLLBACK TO s", "", "SELECT 1", "SELEC", "COMMIT"} {
		want := []string{"E 40001", map[bool]string{true: "Z I", false: "Z E"}[sql == "COMMIT"]}
		if got, _ := nested.ask(sql); !slices.Equal(got, want) {
			t.Errorf("%q in a lost transaction gets %q", sql, got)
		}
	}
	if got, _ := nested.ask(""); !slices.Equal(got, []string{"I", "Z I"}) {
		t.Errorf("the session gets %q after its transaction", got)
	}
	for i, client := range ending {
		if got, ended := client.ask("ROLLBACK"); !ended {
			t.Errorf("session %d goes on: %q", i, got)
		}
	}
}

// A simple query reaches the server as it is once a routine could tell the difference, or a rule may add rows to it.
func testKeptProtocol(t *testing.T, s *keptScene) {
	client := newRawClient(t, s.dsn(s.follower(), "client:secret", ""))
	defer client.conn.Close()
	await := func(sql, row string) {
		t.Helper()
		eventually.NoError(t, time.Minute, "the answer has the row", func(context.Context) error {
			if got, _ := client.ask(sql); !slices.Contains(got, row) {
				return fmt.Errorf("%s still gets %q", sql, got)
			}
			return nil
		})
	}
	postgrestest.Exec(t, s.admin, "CREATE FUNCTION is_first() RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN now() = statement_timestamp(); END'")
	await("INSERT INTO written VALUES (1) RETURNING is_first()", "D [t]")
	postgrestest.Exec(t, s.admin, "DROP FUNCTION is_first()")
	await("INSERT INTO written VALUES (1) RETURNING EXISTS (SELECT FROM pg_cursors)", "D [t]") // only the portal of a Bind is listed
	postgrestest.Exec(t, s.admin, "CREATE RULE tell AS ON INSERT TO written DO ALSO SELECT 7")
	defer postgrestest.Exec(t, s.admin, "DROP RULE tell ON written")
	await("INSERT INTO written VALUES (1)", "D [7]")
}

// Clients that share a server session, and so its tag, get only their own answers from the log.
func TestAnswersInReusedSessions(t *testing.T) {
	t.Parallel()
	s := startKept(t, func(c *Config) { c.Region.Gateway.ReuseSessions = time.Hour })
	insert := func(n string) []pgproto3.FrontendMessage {
		return []pgproto3.FrontendMessage{&pgproto3.Parse{Query: "INSERT INTO written VALUES (" + n + ") RETURNING n"},
			&pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Sync{}}
	}
	for _, passes := range []int{allButReady, -1} {
		first := newRawClient(t, s.dsn(s.leads, "client:secret", ""))
		process, _ := first.ask("SELECT pg_backend_pid()")
		first.send(insert("1")...)
		first.answer()
		first.send(&pgproto3.Terminate{})
		watchedPool{s.gateways[s.leads].pool}.await(t, 1)
		first.conn.Close()
		second := newRawClient(t, s.dsn(s.leads, "client:secret", ""))
		if got, _ := second.ask("SELECT pg_backend_pid()"); !slices.Equal(got, process) {
			t.Fatalf("the second client has the process %q, and the first had %q", got, process)
		}
		s.awaitRead()
		reached := s.link.arm(passes)
		second.send(insert("2")...)
		<-reached
		if passes == allButReady { // capture waits only a moment for the gateway to read the answer
			var tag entry.Tag
			var xid uint64
			s.unlogged(func(g entry.Tag, x uint64) { tag, xid = g, x })
			for begun := time.Now(); s.gateways[s.leads].local.Results().Take(tag, xid) == nil; time.Sleep(time.Millisecond) {
				if time.Since(begun) > time.Minute {
					t.Fatal("the gateway does not read the answer")
				}
			}
		}
		s.failOver(false)
		got, ended := second.answer()
		// If the request is lost, the log has only the first client's transaction, which may be taken for a doubtful one.
		if slices.Contains(got, "D [1]") || !slices.Contains(got, "D [2]") && (passes == allButReady || !ended) {
			t.Errorf("with %d messages passing, the second client gets %q", passes, got)
		}
		second.conn.Close()
	}
}
