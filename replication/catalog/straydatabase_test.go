package catalog_test

import (
	"strings"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/catalog/catalogtest"
)

// A database that was put aside may still have Quorate in it. It becomes a local database all the same, and keeps its rows.
func TestStrayCopyOfAReplicatedDatabase(t *testing.T) {
	t.Parallel()
	const name = catalog.StrayPrefix + "1"
	s, own := guarded(t)
	postgrestest.Exec(t, own, "CREATE DATABASE "+name+" TEMPLATE template0")
	in := catalogtest.Sidecar(t, s, name)
	postgrestest.Exec(t, in, "CREATE TABLE kept AS SELECT 7 AS id")
	if err := catalog.Install(ctx(t), in, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	postgrestest.RequireStandby(t, own, "absent") // The guard must not wait for a confirmation.
	for range 2 {
		if got := guard(t, own); len(got) != 1 || !strings.Contains(got[0], name+" on this server holds tables, which are closed to writes") {
			t.Fatalf("the problems are %q", got)
		}
	}
	client := postgrestest.Connect(t, s, name)
	if _, err := client.Exec(ctx(t), "DELETE FROM kept"); err == nil || query[int](t, client, "SELECT id FROM kept") != 7 {
		t.Errorf("the table should keep its row and refuse writes: %v", err)
	}
}
