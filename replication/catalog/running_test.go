package catalog_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

func TestRunningTransactions(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	connect := func() *pgx.Conn { return postgrestest.Connect(t, s, "postgres") }
	conn := connect()
	if err := catalog.Install(t.Context(), conn, catalog.Options{ClusterID: "1", Region: "r1", Shard: "main", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	// Nothing completes after this transaction has its id, so the writer's id is above the xmax of every snapshot.
	postgrestest.Exec(t, postgrestest.Connect(t, s, "template1"), "BEGIN", "SELECT pg_current_xact_id()")
	writer, reader := connect(), connect()
	postgrestest.Exec(t, writer, "BEGIN", "CREATE TEMP TABLE x ()")
	postgrestest.Exec(t, reader, "BEGIN", "SELECT 1")
	var want string
	if err := writer.QueryRow(t.Context(), "SELECT quorate.running_id()").Scan(&want); err != nil {
		t.Fatal(err)
	}
	runs := func(want string) {
		t.Helper()
		running, err := catalog.RunningTransactions(t.Context(), conn)
		if err != nil {
			t.Fatal(err)
		}
		if id := running[writer.PgConn().PID()]; id != want || len(running) != 1 {
			t.Errorf("%v run, want only %s", running, want)
		}
	}
	runs(want)
	postgrestest.Exec(t, writer, "ROLLBACK")

	// Beside other shards the id names the log.
	shard := catalog.Placed{Name: "eu", Number: 2, Schemas: []string{"eu"}, Leader: "r1", Apart: true}
	if err := catalog.OpenFence(t.Context(), conn, "main", 1, 1); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, conn, "CREATE SCHEMA eu", "CREATE TABLE eu.t (id int)")
	if err := errors.Join(catalog.PlaceShards(t.Context(), conn, []catalog.Placed{shard}), catalog.PublishApplied(t.Context(), conn, "eu", 7),
		catalog.Gate{Shard: "eu", Log: "eu", Number: 2}.Open(t.Context(), conn, 1, 1, 0)); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, writer, "BEGIN", "INSERT INTO eu.t VALUES (1)")
	if err := writer.QueryRow(t.Context(), "SELECT quorate.running_id()").Scan(&want); err != nil || !strings.Contains(want, ":20000000000007:") {
		t.Fatalf("%s, %v", want, err)
	}
	runs(want)
}
