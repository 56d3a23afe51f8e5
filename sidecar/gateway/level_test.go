package gateway

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
	"quorate/test/eventually"
)

// countLooks has each region's database count the questions whether it is new enough.
func countLooks(all *regions) map[string]*atomic.Int32 {
	counts := map[string]*atomic.Int32{}
	for name, g := range all.gateways {
		look, count := g.new.look, &atomic.Int32{}
		counts[name] = count
		g.new.look = func(ctx context.Context) error {
			count.Add(1)
			return look(ctx)
		}
	}
	return counts
}

// The level of a session on listen.postgres concerns the database of its server, in whichever region that is.
func TestLevelsOfWriters(t *testing.T) {
	t.Parallel()
	s := startKept(t)
	looks := countLooks(s.regions)
	waits := func(conn *pgx.Conn, sql string) bool {
		t.Helper()
		before := looks[s.leads].Load()
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
		return looks[s.leads].Load() > before
	}
	postgrestest.Exec(t, s.admin, "CREATE FUNCTION read_as(text) RETURNS text LANGUAGE sql AS $$SELECT set_config('quorate.read', $1, false)$$")
	for _, g := range s.gateways {
		eventually.True(t, time.Minute, "the routines are surveyed", func() bool { r := g.first.routines.Load(); return r != nil && len(r.WrittenChangers()) > 0 })
	}
	for _, other := range []string{"", "r2"} { // leads another shard
		s.place("beside", "beside", other)
		eventually.True(t, time.Minute, "the gateway knows the leaders", func() bool { return s.gateways["r2"].leaders.LeadsAll("r1") == (other == "") })
		for _, through := range s.names {
			conn := connect(t, s.dsn(through, "client:secret", ""))
			for _, name := range []string{"quorate.read", "quorate.tagged", "quorate.changers", "quorate.wrapped"} {
				if value := conn.PgConn().ParameterStatus(name); value != "" {
					t.Errorf("the client is told that %s is %s", name, value)
				}
			}
			for _, step := range []struct {
				sql   string
				waits bool
			}{
				{"SELECT 1", false}, {"SET quorate.read = linearizable", true}, {"RESET ALL", false}, {"SET quorate.read = own", true},
				{"SET quorate.read = 'bounded:1h'", false}, {"BEGIN; SET LOCAL quorate.read = linearizable", true}, {"COMMIT", false},
				{"SELECT set_config('quorate.' || 'read', 'linearizable', false)", true}, {"DISCARD ALL", false},
				{"SELECT read_as('linearizable')", true}, {"SELECT read_as('unconfirmed')", false},
			} {
				waits(conn, step.sql)
				if waits(conn, "SELECT 1") != step.waits || waits(conn, "SELECT 2") != step.waits {
					t.Errorf("through %s, beside a shard in %q, after %s: want a wait: %v", through, other, step.sql, step.waits)
				}
			}
			conn.Close(t.Context())
		}
	}
	conn := connect(t, s.dsn("r2", "client:secret", "quorate.read=linearizable"))
	before := looks["r1"].Load()
	if _, err := conn.PgConn().CopyFrom(t.Context(), strings.NewReader(strings.Repeat("1\n", 200_000)), "COPY written (n) FROM STDIN"); err != nil || looks["r1"].Load() != before+1 {
		t.Errorf("a COPY has waited %d times: %v", looks["r1"].Load()-before, err)
	}
	if waits(conn, "BEGIN") || waits(conn, "COMMIT") {
		t.Error("BEGIN or COMMIT waits")
	}
	conn.Close(t.Context())

	postgrestest.Exec(t, s.admin, "ALTER DATABASE app SET quorate.read = linearizable", "ALTER ROLE trusted SET quorate.read = local")
	for dsn, want := range map[string]bool{s.dsn("r2", "client:secret", ""): true, s.readDSN("r1", "client:secret"): true,
		s.dsn("r2", "trusted:secret", ""): false, s.dsn("r2", "client:secret", "quorate.read=local"): false} {
		conn := connect(t, dsn)
		if waits(conn, "SELECT 1") != want {
			t.Errorf("with defaults, %s: want a wait: %v", dsn, want)
		}
		conn.Close(t.Context())
	}
	postgrestest.Exec(t, s.admin, "ALTER DATABASE app SET quorate.read = strong")
	if _, err := pgx.Connect(t.Context(), s.dsn("r2", "client:secret", "")); code(err) != refusal.CodeInvalidValue {
		t.Errorf("with an unknown default: %v", err)
	}
	postgrestest.Exec(t, s.admin, "ALTER DATABASE app RESET quorate.read", "TRUNCATE written")

	// The request that a leader has lost, and the question for the level, are followed by a wait for the next leader.
	s.place("beside", "beside", "")
	for _, lost := range []string{"request", "question"} {
		conn := connect(t, s.dsn(s.follower(), "client:secret", ""))
		if postgrestest.Exec(t, conn, "SET quorate.read = linearizable"); lost == "request" {
			postgrestest.Exec(t, conn, "SELECT 1")
		}
		s.awaitRead()
		reached, done, next := s.link.arm(-1), make(chan error, 1), looks[s.follower()]
		go func() {
			_, err := conn.PgConn().Exec(context.Background(), fmt.Sprintf("INSERT INTO written (n) VALUES (%d)", len(lost))).ReadAll()
			done <- err
		}()
		<-reached
		before := next.Load()
		s.failOver(false)
		if err := <-done; err != nil || next.Load() == before {
			t.Errorf("after a lost %s the next leader was asked %d times: %v", lost, next.Load()-before, err)
		}
		conn.Close(t.Context())
	}

	// A wait can be cancelled.
	s.place("beside", "beside", s.follower())
	g := s.gateways[s.follower()]
	eventually.True(t, time.Minute, "the gateway knows the leaders", func() bool { return !g.leaders.LeadsAll(s.leads) })
	conn = connect(t, s.dsn(s.follower(), "client:secret", "quorate.read=linearizable"))
	s.behind.Store(true)
	defer s.behind.Store(false)
	done := make(chan error, 1)
	go func(pg *pgconn.PgConn) {
		_, err := pg.Exec(context.Background(), "INSERT INTO written (n) VALUES (0)").ReadAll()
		done <- err
	}(conn.PgConn())
	s.awaitSessions(func(one *session) bool { return one.reading.stop != nil })
	if err := conn.PgConn().CancelRequest(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-done; code(err) != "57014" {
		t.Errorf("a request that is cancelled while it waits: %v", err)
	}
}
