package region

import (
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/eventually"
)

// A session with a temporary table outlasts the repair that has terminated it, for as long as its last commit waits.
func TestTerminatedSessionMayBeUndone(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"synchronous_standby_names": "quorate", "synchronous_commit": "local"})
	own, client := postgrestest.Connect(t, server, "postgres"), postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, client, "CREATE TEMP TABLE scratch ()", "SET synchronous_commit = on")
	process := client.PgConn().PID()
	if err := notUndone(t.Context(), own, process); err != nil {
		t.Fatalf("before the repair: %v", err)
	}
	if _, err := catalog.TerminateClients(t.Context(), own, "postgres"); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, time.Minute, "the last commit waits", func() (waits bool) {
		err := own.QueryRow(t.Context(), "SELECT wait_event = 'SyncRep' FROM pg_stat_activity WHERE pid = $1", process).Scan(&waits)
		return err == nil && waits
	})
	if notUndone(t.Context(), own, process) == nil {
		t.Error("the commits of a terminated session are called confirmed")
	}
}
