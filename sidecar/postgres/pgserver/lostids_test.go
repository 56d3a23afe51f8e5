package pgserver

import (
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

func TestLostIDsAreNotAssignedAgain(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"wal_writer_delay": "10s"})
	id := func(conn *pgx.Conn) (id uint64) {
		t.Helper()
		if err := conn.QueryRow(t.Context(), "SELECT pg_current_xact_id()::text::int8").Scan(&id); err != nil {
			t.Fatal(err)
		}
		return id
	}
	var lost uint64
	for range 5 { // transactions at work, whose WAL nobody has flushed
		conn := postgrestest.Connect(t, server, "postgres")
		postgrestest.Exec(t, conn, "BEGIN")
		lost = id(conn)
	}
	if err := server.Stop(t.Context(), syscall.SIGQUIT); err != nil {
		t.Fatal(err)
	}
	if _, err := server.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	conn, db := postgrestest.Connect(t, server, "postgres"), &Server{common: &common{}}
	if _, err := db.PassLostIDs(t.Context(), conn); err != nil {
		t.Fatal(err)
	}
	next := id(conn)
	if next <= lost {
		t.Errorf("transaction %d after %d was lost", next, lost)
	}
	if _, err := db.PassLostIDs(t.Context(), conn); err != nil {
		t.Fatal(err)
	}
	if again := id(conn); again != next+1 {
		t.Errorf("took ids out of use twice: %d after %d", again, next)
	}
}
