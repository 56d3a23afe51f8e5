package internals

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/pgversion"
)

// TestTryDecoding: the probe tells the versions that are known to differ, and leaves nothing behind.
func TestTryDecoding(t *testing.T) {
	server := postgrestest.Start(t, nil)
	conn := postgrestest.Connect(t, server, "postgres")
	found, err := TryDecoding(t.Context(), connectTo(server, "postgres"))
	if major := pgversion.Major(conn.PgConn().ParameterStatus("server_version")); err != nil || found.Unpublishes != (major < 18) || len(found.Report) > 0 {
		t.Errorf("on PostgreSQL %d the probe says %+v: %v", major, found, err)
	}
	// A server with a stale cache sends the row under the former name, as if it had been written before.
	const late = "INSERT INTO quorate_probe_renamed.moved VALUES (4);"
	stale := strings.NewReplacer(late, "", "VALUES (3)", "VALUES (3), (4)").Replace(decodingScript)
	if found, err := tryDecoding(t.Context(), connectTo(server, "postgres"), stale); err != nil || !found.Report.Failed(RenamedSchemas) {
		t.Errorf("the probe does not notice the former name: %+v, %v", found, err)
	}
	var left bool
	err = conn.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_publication) OR EXISTS (SELECT FROM pg_namespace WHERE nspname LIKE 'quorate%')").Scan(&left)
	if err != nil || left {
		t.Errorf("objects are left: %t, %v", left, err)
	}
}
