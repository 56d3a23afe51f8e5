package gateway

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/tracker"
	"quorate/test/eventually"
)

func TestKeptSessions(t *testing.T) {
	t.Parallel()
	scene := startKept(t)
	for _, test := range []struct {
		name string
		run  func(*testing.T, *keptScene)
	}{
		{"state", testKeptState}, {"obstacles", testKeptObstacles}, {"a change just before", testKeptUnread}, {"a default that waits", testKeptDeferrable}, {"unnamed changers", testKeptChangers},
		{"pools", testKeptPools}, {"the verdict first", testKeptVerdictFirst}, {"calls", testKeptCalls}, {"defaults", testKeptDefaults},
		{"a reading that fails", testKeptRefused}, {"statements that have changed", testKeptStatements}, {"termination", testKeptTermination}, {"cancel", testKeptCancel}, {"a region that leads again", testKeptReturn},
		{"a cancel at a failover", testCancelledAtFailover}, {"who waits goes first", testWaitingFirst}, {"an idle holder of a lock", testIdleHolderEnds},
		{"the next leader falls silent", testKeptTwice}, {"choices", testKeptChoices}, {"lost transactions", testKeptLost}, {"routines that see the protocol", testKeptProtocol},
	} {
		t.Run(test.name, func(t *testing.T) {
			scene.t = t
			test.run(t, scene)
		})
	}
}

// client connects through the region that does not lead, and runs statements.
func (s *keptScene) client(statements ...string) *pgx.Conn {
	conn := connect(s.t, s.dsn(s.follower(), "client:secret", ""))
	postgrestest.Exec(s.t, conn, statements...)
	return conn
}

func hasEnded(t *testing.T, conn *pgx.Conn) bool {
	_, err := conn.Exec(t.Context(), "SELECT 1")
	return err != nil && conn.IsClosed()
}

func testKeptState(t *testing.T, s *keptScene) {
	postgrestest.Exec(t, s.admin, "CREATE TYPE mood AS ENUM ('calm')")
	conn := s.client("SET work_mem = '5MB'; SET app.tenant = 'north'; SET ROLE boss; SET jit = off; SET enable_seqscan = off", "PREPARE seven AS SELECT 7", "SELECT pg_advisory_lock(1); SELECT pg_advisory_unlock(1)")
	const ask = "SELECT concat_ws(' ', current_setting('work_mem'), current_setting('app.tenant'), current_user, current_setting('jit'), $1::mood)"
	for round := range 3 {
		var got string
		var seven int
		if err := conn.QueryRow(t.Context(), ask, "calm").Scan(&got); err != nil || got != "5MB north boss off calm" {
			t.Fatalf("after %d failovers the session has %q: %v", round, got, err)
		}
		if err := conn.QueryRow(t.Context(), "EXECUTE seven").Scan(&seven); err != nil || seven != 7 {
			t.Fatalf("after %d failovers its statement gives %d: %v", round, seven, err)
		}
		s.awaitRead()
		s.failOver(round == 1)
		s.awaitSessions(func(one *session) bool { return one.backend.Region == s.leads })
	}
}

func testKeptObstacles(t *testing.T, s *keptScene) {
	postgrestest.Exec(t, s.admin, "CREATE FUNCTION lock_it() RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_lock(3)'",
		"CREATE FUNCTION outer_one() RETURNS void LANGUAGE plpgsql AS 'BEGIN PERFORM lock_it(); END'",
		"CREATE FUNCTION hurried() RETURNS int LANGUAGE sql SET synchronous_commit = off AS 'SELECT 1'",
		"CREATE FUNCTION harmless() RETURNS void LANGUAGE plpgsql AS 'BEGIN UPDATE written SET n = 1 WHERE false; END'")
	conns := map[string]*pgx.Conn{}
	for _, sql := range []string{"SELECT pg_advisory_lock(2)", "CREATE TEMP TABLE t ()", "LISTEN news", "DECLARE c CURSOR WITH HOLD FOR SELECT 1", "SELECT outer_one()", "SELECT hurried()",
		"BEGIN; SET LOCAL synchronous_commit = local; COMMIT", "SET quorate.tag = ''"} {
		conns[sql] = s.client(sql)
	}
	conns["a commit that does not wait"] = connect(t, s.dsn(s.follower(), "client:secret", "synchronous_commit=off"))
	other := s.client("SELECT harmless()")
	s.awaitRead()
	s.failOver(false)
	for sql, conn := range conns {
		if !hasEnded(t, conn) {
			t.Errorf("the session goes on after %s", sql)
		}
	}
	if hasEnded(t, other) {
		t.Error("a session without an obstacle has ended")
	}
	postgrestest.Exec(t, s.admin, "ALTER ROLE client SET app.region = 'south'")
	defer postgrestest.Exec(t, s.admin, "ALTER ROLE client RESET ALL")
	if s.failOver(false); !hasEnded(t, other) {
		t.Error("a session goes on with other defaults")
	}
}

// A transaction keeps the gateway from reading the state.
func testKeptUnread(t *testing.T, s *keptScene) {
	for _, sql := range []string{"DO $$BEGIN SET work_mem = '5MB'; END$$", "SELECT pg_advisory_lock(4)"} {
		conn := s.client("BEGIN; " + sql + "; COMMIT; BEGIN")
		if s.failOver(false); !hasEnded(t, conn) {
			t.Errorf("the session goes on after %s", sql)
		}
	}
}

func testKeptDeferrable(t *testing.T, s *keptScene) {
	postgrestest.Exec(t, s.admin, "BEGIN ISOLATION LEVEL SERIALIZABLE; INSERT INTO written VALUES (0)")
	defer postgrestest.Exec(t, s.admin, "ROLLBACK")
	conn := s.client("SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ ONLY, DEFERRABLE; SET work_mem FROM CURRENT")
	s.awaitRead()
	postgrestest.Exec(t, conn, "BEGIN ISOLATION LEVEL READ COMMITTED; SELECT 1; COMMIT")
}

// The session notices nothing of it, and ends with its server because its state is not known.
func testKeptRefused(t *testing.T, s *keptScene) {
	postgrestest.Exec(t, s.admin, "REVOKE SELECT ON pg_locks FROM PUBLIC")
	defer postgrestest.Exec(t, s.admin, "GRANT SELECT ON pg_locks TO PUBLIC")
	conn := s.client("DO $$BEGIN SET work_mem = '5MB'; END$$")
	s.awaitSessions(func(one *session) bool { return one.keeping.refusals > 0 })
	if hasEnded(t, conn) || conn.PgConn().TxStatus() != tracker.Idle {
		t.Fatal("the reading has ended the session, or left it in a transaction")
	}
	if s.failOver(false); !hasEnded(t, conn) {
		t.Error("the session goes on without its setting")
	}
}

func testKeptChangers(t *testing.T, s *keptScene) {
	postgrestest.Exec(t, s.admin, "CREATE VIEW locking AS SELECT pg_try_advisory_lock(1, 2)")
	defer postgrestest.Exec(t, s.admin, "DROP VIEW locking")
	conn := s.client("SELECT 1")
	if s.failOver(false); !hasEnded(t, conn) {
		t.Error("a session goes on although a view may have taken a lock")
	}
}

func testKeptStatements(t *testing.T, s *keptScene) {
	postgrestest.Exec(t, s.admin, "CREATE TABLE priced AS SELECT 1 AS price", "CREATE TABLE dropped AS SELECT 2 AS n", "GRANT ALL ON priced, dropped TO client")
	conn := s.client()
	for _, table := range []string{"priced", "dropped"} {
		if _, err := conn.Prepare(t.Context(), table, "TABLE "+table); err != nil {
			t.Fatal(err)
		}
	}
	postgrestest.Exec(t, s.admin, "ALTER TABLE priced ALTER price TYPE real", "ALTER TABLE dropped RENAME TO away")
	if s.failOver(false); hasEnded(t, conn) {
		t.Fatal("a statement that is not valid has ended the session")
	}
	postgrestest.Exec(t, s.admin, "ALTER TABLE away RENAME TO dropped")
	var n int
	if err := conn.QueryRow(t.Context(), "dropped").Scan(&n); err != nil || n != 2 {
		t.Errorf("a statement that is valid again gives %d: %v", n, err)
	}
	if err := conn.QueryRow(t.Context(), "priced").Scan(&n); code(err) != refusal.CodeAdminShutdown {
		t.Errorf("a statement with other columns gives %d: %v", n, err)
	}
}

func testKeptTermination(t *testing.T, s *keptScene) {
	open := func() *rawClient {
		client := newRawClient(t, s.dsn(s.follower(), "client:secret", ""))
		t.Cleanup(func() { client.conn.Close() })
		return client
	}
	const all = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'client'"
	client, begun := open(), time.Now()
	postgrestest.Exec(t, s.admin, all)
	s.awaitSessions(func(one *session) bool { return one.flow.Lost() })
	s.awaitSessions(func(*session) bool { return false }) // The gateway asks the region, and gives up.
	if time.Since(begun) >= s.gateways[s.follower()].router.LeaderWait {
		t.Error("a session that was terminated has waited for another leader")
	}
	s.failOver(false)
	if got, _ := client.answer(); len(got) != 1 || got[0] != "FATAL 57P01 terminating connection due to administrator command" {
		t.Errorf("a session that was terminated gets %q", got)
	}

	// A region that stops leading ends its sessions in the same way.
	client = open()
	s.elect("")
	postgrestest.Exec(t, s.admin, all)
	s.failOver(true)
	client.send(&pgproto3.Query{String: "SELECT 1"})
	if got, ended := client.answer(); ended {
		t.Errorf("a session of a region that was demoted gets %q", got)
	}
}

func testKeptCancel(t *testing.T, s *keptScene) {
	conn := s.client()
	reached, answered := s.link.arm(-1), make(chan error)
	go func() {
		_, err := conn.Exec(context.Background(), "INSERT INTO written VALUES (1)")
		answered <- err
	}()
	<-reached
	if err := conn.PgConn().CancelRequest(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.awaitSessions(func(one *session) bool { return one.track.EverCancelled() })
	s.failOver(false)
	if err := <-answered; code(err) != "57014" || hasEnded(t, conn) {
		t.Errorf("a request that was cancelled gets %v", err)
	}
}

func testKeptReturn(t *testing.T, s *keptScene) {
	conn := s.client()
	s.returns.Add(1) // unknown to the client's gateway
	_, err := conn.Exec(t.Context(), "INSERT INTO written VALUES (-1)")
	var rows int
	if err := s.admin.QueryRow(t.Context(), "SELECT count(*) FROM written WHERE n = -1").Scan(&rows); err != nil {
		t.Fatal(err)
	}
	if !strings.HasPrefix(code(err), "08") || rows != 0 {
		t.Errorf("a request for an earlier term has written %d rows: %v", rows, err)
	}
}

// The next leader does not answer while it gets the session's statements, and another region takes over from it.
func testKeptTwice(t *testing.T, s *keptScene) {
	postgrestest.Exec(t, s.admin, "CREATE TABLE locked AS SELECT 7 AS n", "GRANT ALL ON locked TO PUBLIC")
	conn := s.client("SET work_mem = '5MB'", "PREPARE seven AS SELECT n FROM locked")
	s.awaitRead()
	locker := postgrestest.Connect(t, s.servers["r1"], "app")
	postgrestest.Exec(t, locker, "BEGIN", "LOCK locked")
	awaitBlocked := func(sessions int) {
		t.Helper()
		eventually.True(t, time.Minute, "the session reaches the next leader", func() bool {
			var n int
			return s.admin.QueryRow(t.Context(), "SELECT count(*) FROM pg_locks WHERE NOT granted").Scan(&n) == nil && n >= sessions
		})
	}
	s.failOver(false)
	awaitBlocked(1)
	s.leads = s.follower()
	s.log.open(s.leads)
	s.advance()
	s.elect(s.leads)
	awaitBlocked(2)
	postgrestest.Exec(t, locker, "COMMIT")
	var seven int
	if err := conn.QueryRow(t.Context(), "EXECUTE seven").Scan(&seven); err != nil || seven != 7 {
		t.Errorf("under the third leader its statement gives %d: %v", seven, err)
	}
	s.awaitRecovered()
}
