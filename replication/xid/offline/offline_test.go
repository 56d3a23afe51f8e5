package offline

import (
	"strings"
	"syscall"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/xid"
)

// The counter passes a wraparound, and every database still shows what was created before it.
func TestAdvance(t *testing.T) {
	s := postgrestest.Start(t, map[string]string{"fsync": "off"})
	server := Server{DataDir: s.DataDir()}
	stop := func() {
		if err := s.Stop(t.Context(), syscall.SIGINT); err != nil {
			t.Fatal(err)
		}
	}
	refused := func(want string) {
		t.Helper()
		if _, err := server.Advance(t.Context(), 1<<33); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), `CREATE DATABASE "-an app"`, "CREATE ROLE early")
	refused("stop it first")
	stop()
	const goal = 1<<32 + 300_000_000
	for _, to := range []uint64{goal, 1000} {
		if next, err := server.Advance(t.Context(), to); err != nil || next > goal || next < goal-2*pageIDs {
			t.Fatalf("towards %d the counter is at %d, %v; want it just below %d", to, next, err, uint64(goal))
		}
	}
	if _, err := s.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	conn := postgrestest.Connect(t, s, "-an app")
	postgrestest.Exec(t, conn, "CREATE TABLE t AS SELECT 1", "ALTER TABLE t OWNER TO early", "CREATE DATABASE fresh TEMPLATE template0")
	var age int
	if err := conn.QueryRow(t.Context(), "SELECT max(age(datfrozenxid)) FROM pg_database").Scan(&age); err != nil || age < 0 || age > 1000 {
		t.Errorf("the oldest database has the age %d, %v", age, err)
	}
	if next, err := xid.Next(t.Context(), conn); err != nil || next>>20 != goal>>20 {
		t.Errorf("the server assigns %d, %v; want about %d", next, err, uint64(goal))
	}
	stop()
	refused("it has tables")
}

func TestPageStart(t *testing.T) {
	for id, want := range map[uint64]uint64{700: 0, pageIDs + 5: pageIDs, 1<<32 + 700: 1<<32 - pageIDs, 1<<32 + pageIDs: 1<<32 + pageIDs} {
		if got := pageStart(id); got != want {
			t.Errorf("pageStart(%d) = %d, want %d", id, got, want)
		}
	}
}
