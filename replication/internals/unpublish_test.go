package internals

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/pgversion"
)

// TestTryUnpublishing: the probe tells the versions that are known to differ, and leaves nothing behind.
func TestTryUnpublishing(t *testing.T) {
	server := postgrestest.Start(t, nil)
	conn := postgrestest.Connect(t, server, "postgres")
	holds, err := TryUnpublishing(t.Context(), connectTo(server, "postgres"))
	if major := pgversion.Major(conn.PgConn().ParameterStatus("server_version")); err != nil || holds != (major < 18) {
		t.Errorf("on PostgreSQL %d the probe says %t: %v", major, holds, err)
	}
	var left bool
	err = conn.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_publication) OR EXISTS (SELECT FROM pg_namespace WHERE nspname LIKE 'quorate%')").Scan(&left)
	if err != nil || left {
		t.Errorf("objects are left: %t, %v", left, err)
	}
}
