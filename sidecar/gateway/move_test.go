package gateway

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/test/eventually"
)

// transfer hands leadership over as package shard does.
func (r *regions) transfer(t *testing.T, from, to string, stays bool) {
	t.Helper()
	_, release := r.gateways[from].local.Hold(t.Context(), routing.MainShard, to)
	if !stays {
		r.elect(to)
	}
	release(stays)
}

// A session goes on in the region that leads next, with all that PostgreSQL keeps for it.
func testMove(t *testing.T, all *regions) {
	all.exec(t, "CREATE TABLE t (id int)", "GRANT ALL ON t TO client",
		"CREATE FUNCTION become(text) RETURNS text LANGUAGE sql AS $$ SELECT set_config('app.inner', $1, false) $$")

	for _, from := range all.names {
		t.Run("from "+from, func(t *testing.T) { testMoveKeepsState(t, all, from) })
	}
	t.Run("what cannot move", func(t *testing.T) { testImmovable(t, all) })
	t.Run("replay is behind", func(t *testing.T) { testMoveWhileReplayLags(t, all) })
	t.Run("types have other numbers", func(t *testing.T) { testRenumberedTypes(t, all) })
	t.Run("types that the client never gets have other numbers", func(t *testing.T) { testUnusedRenumberedTypes(t, all) })
	t.Run("notified while it moves", func(t *testing.T) { testNotifiedWhileMoving(t, all) })
	t.Run("a transaction does not end", func(t *testing.T) { testEndlessTransaction(t, all) })
	t.Run("cancelled while it is held", func(t *testing.T) { testCancelWhileHeld(t, all) })
	t.Run("a short statement_timeout", func(t *testing.T) { testShortStatementTimeout(t, all) })
	t.Run("the server answers late", func(t *testing.T) { testLateAnswer(t, all) })
	t.Run("under load", func(t *testing.T) { testMoveUnderLoad(t, all) })
	t.Run("clients that connect", func(t *testing.T) { testConnectWhileMoving(t, all) })
}

func testMoveKeepsState(t *testing.T, all *regions, from string) {
	all.elect("r1")
	var notified []string
	cfg, err := pgx.ParseConfig(all.dsn(from, "client:secret", "application_name=mover&options=-cwork_mem%3D3MB"))
	if err != nil {
		t.Fatal(err)
	}
	cfg.OnNotification = func(_ *pgconn.PgConn, n *pgconn.Notification) { notified = append(notified, n.Payload) }
	conn, err := pgx.ConnectConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	for _, sql := range []string{
		"SET search_path = pg_temp, public; SET statement_timeout = '77s'", "SET app.tenant = 'it''s \\ me'", "SELECT set_config('app.local', 'x', true)",
		"SELECT become('inner')", "SET TIME ZONE 'Asia/Tokyo'", "SET ROLE boss", `LISTEN "a ""channel"""`, "PREPARE by_sql (int) AS SELECT $1 + 1",
	} {
		if _, err := conn.Exec(t.Context(), sql, pgx.QueryExecModeSimpleProtocol); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	if _, err := conn.Prepare(t.Context(), "by_message", "SELECT $1::text"+strings.Repeat(" ", 100)+"|| 'x'"); err != nil {
		t.Fatal(err)
	}
	all.transfer(t, "r1", "r2", false)
	if got := port(t, conn); got != all.servers["r2"].Port {
		t.Fatalf("after the transfer the session is at port %d", got)
	}
	for expression, want := range map[string]string{
		"current_setting('search_path')": "pg_temp, public", "current_setting('statement_timeout')": "77s", "current_setting('app.tenant')": `it's \ me`,
		"current_setting('app.local', true)": "", "current_setting('app.inner')": "inner", "current_setting('TimeZone')": "Asia/Tokyo",
		"current_user::text": "boss", "session_user::text": "client", "current_setting('work_mem')": "3MB", "current_setting('application_name')": "mover",
	} {
		var got string
		if err := conn.QueryRow(t.Context(), "SELECT "+expression).Scan(&got); err != nil || got != want {
			t.Errorf("%s is %q, want %q: %v", expression, got, want, err)
		}
	}
	var text string
	if err := conn.QueryRow(t.Context(), "by_message", "a").Scan(&text); err != nil || text != "ax" {
		t.Errorf("the statement prepared by a message gives %q: %v", text, err)
	}
	if _, err := conn.Exec(t.Context(), "EXECUTE by_sql(1)", pgx.QueryExecModeSimpleProtocol); err != nil {
		t.Errorf("the statement prepared by SQL: %v", err)
	}
	if zone := conn.PgConn().ParameterStatus("TimeZone"); zone != "Asia/Tokyo" {
		t.Errorf("the driver knows time zone %q", zone)
	}
	postgrestest.Exec(t, postgrestest.Connect(t, all.servers["r2"], "app"), `NOTIFY "a ""channel""", 'hello'`)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := conn.PgConn().WaitForNotification(ctx); err != nil || len(notified) != 1 {
		t.Errorf("notified of %q: %v", notified, err)
	}
	// And back.
	all.transfer(t, "r2", "r1", false)
	if got := port(t, conn); got != all.servers["r1"].Port {
		t.Errorf("after the second transfer the session is at port %d", got)
	}
}

func testImmovable(t *testing.T, all *regions) {
	for _, sql := range []string{
		"CREATE TEMP TABLE x ()", "SELECT pg_advisory_lock(1)", "DECLARE c CURSOR WITH HOLD FOR SELECT 1", "SELECT set_config('app.' || 'x', 'y', false)",
	} {
		all.elect("r1")
		conn := connect(t, all.dsn("r2", "client:secret", ""))
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
		all.transfer(t, "r1", "r2", true)
		if got := port(t, conn); got != all.servers["r1"].Port {
			t.Errorf("%s: the leader stayed, and the session is at port %d", sql, got)
		}
		all.transfer(t, "r1", "r2", false)
		if _, err := conn.Exec(t.Context(), "SELECT 1"); code(err) != refusal.CodeAdminShutdown {
			t.Errorf("%s: the session ends with %v", sql, err)
		}
	}

	// The same holds if another region takes over than the one that was announced.
	all.elect("r1")
	locks, plain := connect(t, all.dsn("r2", "client:secret", "")), connect(t, all.dsn("r2", "client:secret", ""))
	postgrestest.Exec(t, locks, "SELECT pg_advisory_lock(1)")
	_, release := all.gateways["r1"].local.Hold(t.Context(), routing.MainShard, oldRegion)
	all.elect("r2")
	release(false)
	if _, err := locks.Exec(t.Context(), "SELECT 1"); code(err) != refusal.CodeAdminShutdown {
		t.Errorf("the session with a lock ends with %v", err)
	}
	if got := port(t, plain); got != all.servers["r2"].Port {
		t.Errorf("the session without one is at port %d", got)
	}
}

func testMoveWhileReplayLags(t *testing.T, all *regions) {
	all.elect("r1")
	old, next := postgrestest.Connect(t, all.servers["r1"], "app"), postgrestest.Connect(t, all.servers["r2"], "app")
	const create = "CREATE TABLE late (id int)"
	postgrestest.Exec(t, old, create, "GRANT ALL ON late TO client")
	conn := connect(t, all.dsn("r2", "client:secret", ""))
	statements := map[string]string{"late": "SELECT count(*) FROM late"}
	for i := range 8 { // before and after it, in whatever order the server lists them
		statements[fmt.Sprint("early", i)] = "SELECT count(*) FROM t"
	}
	for name, sql := range statements {
		if _, err := conn.Prepare(t.Context(), name, sql); err != nil {
			t.Fatal(err)
		}
	}
	begun := time.Now()
	since, release := all.gateways["r1"].local.Hold(t.Context(), routing.MainShard, "r2")
	if since.Before(begun) || since.After(time.Now()) {
		t.Errorf("the client is said to wait since %v, want a time after %v", since, begun)
	}
	postgrestest.Exec(t, next, create, "GRANT ALL ON late TO client")
	all.elect("r2")
	release(false)
	for name := range statements {
		if _, err := conn.Exec(t.Context(), name); err != nil {
			t.Errorf("statement %s: %v", name, err)
		}
	}
}

func testNotifiedWhileMoving(t *testing.T, all *regions) {
	for _, from := range all.names {
		all.elect("r1")
		conn := connect(t, all.dsn(from, "client:secret", ""))
		if _, err := conn.Exec(t.Context(), "LISTEN news"); err != nil {
			t.Fatal(err)
		}
		old := postgrestest.Connect(t, all.servers["r1"], "app")
		_, release := all.gateways["r1"].local.Hold(t.Context(), routing.MainShard, "r2")
		postgrestest.Exec(t, old, "NOTIFY news, 'early'") // by a transaction that ends later than others
		time.Sleep(100 * time.Millisecond)
		postgrestest.Exec(t, old, "NOTIFY news, 'late'")
		all.elect("r2")
		release(false)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for _, want := range []string{"early", "late"} {
			if n, err := conn.WaitForNotification(ctx); err != nil || n.Payload != want {
				t.Errorf("from %s: notified of %+v, want %s: %v", from, n, want, err)
			}
		}
		if got := port(t, conn); got != all.servers["r2"].Port {
			t.Errorf("from %s: the session is at port %d", from, got)
		}
	}
}

func testEndlessTransaction(t *testing.T, all *regions) {
	all.elect("r1")
	const name = "endless"
	conn := connect(t, all.dsn("r1", "client:secret", "application_name="+name))
	if _, err := conn.Exec(t.Context(), "BEGIN"); err != nil {
		t.Fatal(err)
	}
	g := all.gateways["r1"]
	for _, s := range g.sessions.writing() {
		if s.request.Parameters["application_name"] != name {
			continue
		}
		life, cancel := context.WithTimeout(t.Context(), time.Second) // instead of moveWithin
		defer cancel()
		g.move(life, s, "r2", nil, func() { all.elect("r2") })
	}
	if _, err := conn.Exec(t.Context(), "SELECT 1"); code(err) != refusal.CodeAdminShutdown || !strings.Contains(detail(err), "did not end in time") {
		t.Errorf("the session ends with %v: %s", err, detail(err))
	}
}

// A request to cancel is for what the client has sent, and not for what the gateway asks.
func testCancelWhileHeld(t *testing.T, all *regions) {
	all.elect("r1")
	conn := connect(t, all.dsn("r1", "client:secret", "application_name=cancelled"))
	_ = port(t, conn)
	g := all.gateways["r1"]
	open := g.sessions.writing()
	s := open[slices.IndexFunc(open, func(s *session) bool { return s.request.Parameters["application_name"] == "cancelled" })]
	for _, sent := range []bool{false, true} {
		if err := s.hold(t.Context()); err != nil {
			t.Fatal(err)
		}
		result := make(chan error, 1)
		run := func() {
			_, err := conn.Exec(t.Context(), "SELECT pg_sleep(CASE WHEN "+strconv.FormatBool(sent)+" THEN 60 ELSE 0.1 END)", pgx.QueryExecModeSimpleProtocol)
			result <- err
		}
		if sent {
			go run()
			eventually.True(t, time.Minute, "the gateway holds the statement back", func() bool {
				s.mu.Lock()
				defer s.mu.Unlock()
				return s.flow.Waiting()
			})
		}
		if err := conn.PgConn().CancelRequest(t.Context()); err != nil {
			t.Fatal(err)
		}
		g.resume(s)
		if !sent {
			go run()
		}
		if err := <-result; (code(err) == "57014") != sent || !sent && err != nil {
			t.Errorf("cancelled after it was sent: %v; it ends with %v", sent, err)
		}
	}
}

// It is meant for the client's statements, and not for what the gateway asks and sets.
func testShortStatementTimeout(t *testing.T, all *regions) {
	all.elect("r1")
	conn := connect(t, all.dsn("r1", "client:secret", "statement_timeout=200ms"))
	_ = port(t, conn)
	locker := postgrestest.Connect(t, all.servers["r1"], "app")
	postgrestest.Exec(t, locker, "BEGIN", "LOCK TABLE pg_rewrite")
	time.AfterFunc(400*time.Millisecond, func() { locker.PgConn().Conn().Close() })
	all.transfer(t, "r1", "r2", false)
	var timeout string
	if err := conn.QueryRow(t.Context(), "SHOW statement_timeout", pgx.QueryExecModeSimpleProtocol).Scan(&timeout); err != nil || timeout != "200ms" {
		t.Errorf("after the transfer it is %q: %v, %s", timeout, err, detail(err))
	}
	if got := port(t, conn); got != all.servers["r2"].Port {
		t.Errorf("after the transfer the session is at port %d", got)
	}
}

// The rest of an answer that comes late must not reach the client. If the client's own
// timeout has ended the question, the answer is complete.
func testLateAnswer(t *testing.T, all *regions) {
	for timeout, want := range map[string]string{"0": refusal.CodeAdminShutdown, "20ms": ""} {
		all.elect("r1")
		conn := connect(t, all.dsn("r1", "client:secret", "application_name=late"+timeout+"&lock_timeout="+timeout))
		_ = port(t, conn)
		locker := postgrestest.Connect(t, all.servers["r1"], "app")
		postgrestest.Exec(t, locker, "BEGIN", "LOCK TABLE pg_proc")
		g := all.gateways["r1"]
		for _, s := range g.sessions.writing() {
			if s.request.Parameters["application_name"] == "late"+timeout {
				within := time.Minute // instead of moveWithin
				if want != "" {
					within = time.Second // No answer comes while the lock is held.
				}
				life, cancel := context.WithTimeout(t.Context(), within)
				defer cancel()
				g.find(life, life, s)
			}
		}
		postgrestest.Exec(t, locker, "ROLLBACK")
		awaitRow(t, locker, "SELECT WHERE NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name LIKE 'late%' AND state = 'active')")
		var got int
		if err := conn.QueryRow(t.Context(), "SELECT 7", pgx.QueryExecModeSimpleProtocol).Scan(&got); code(err) != want || want == "" && got != 7 {
			t.Errorf("with lock_timeout %s the client reads %d, %v", timeout, got, err)
		}
	}
}

func testMoveUnderLoad(t *testing.T, all *regions) {
	all.elect("r1")
	const clients, transfers = 8, 6
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	results := make(chan error, clients)
	for i := range clients {
		conn := connect(t, all.dsn(all.names[i%2], "client:secret", ""))
		go func() {
			for n := 0; ctx.Err() == nil; n++ {
				// Both protocols, and transactions of several statements.
				err := pgx.BeginFunc(t.Context(), conn, func(tx pgx.Tx) error {
					var got int
					if err := tx.QueryRow(t.Context(), "SELECT $1::int", n).Scan(&got); err != nil || got != n {
						return fmt.Errorf("got %d, want %d: %w", got, n, err)
					}
					_, err := tx.Exec(t.Context(), "SELECT count(*) FROM t", pgx.QueryExecModeSimpleProtocol)
					return err
				})
				if err != nil {
					results <- fmt.Errorf("client %d, transaction %d: %w", i, n, err)
					return
				}
			}
			results <- nil
		}()
	}
	for i := range transfers {
		time.Sleep(100 * time.Millisecond)
		all.transfer(t, all.names[i%2], all.names[(i+1)%2], i == 2)
		if i == 2 {
			all.transfer(t, all.names[i%2], all.names[(i+1)%2], false)
		}
	}
	stop()
	for range clients {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
}

func testConnectWhileMoving(t *testing.T, all *regions) {
	all.elect("r1")
	const clients, transfers = 6, 8
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	results := make(chan error, clients)
	for i := range clients {
		go func() {
			for ctx.Err() == nil {
				conn, err := pgx.Connect(t.Context(), all.dsn(all.names[i%2], "client:secret", ""))
				if err == nil {
					_, err = conn.Exec(t.Context(), "SELECT pg_sleep(0.01)")
					conn.Close(t.Context())
				}
				if err != nil {
					results <- err
					return
				}
			}
			results <- nil
		}()
	}
	for i := range transfers {
		time.Sleep(200 * time.Millisecond)
		_, release := all.gateways[all.names[i%2]].local.Hold(t.Context(), routing.MainShard, all.names[(i+1)%2])
		time.Sleep(100 * time.Millisecond) // as long as it takes to step down
		all.elect(all.names[(i+1)%2])
		release(false)
	}
	stop()
	for range clients {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
}
