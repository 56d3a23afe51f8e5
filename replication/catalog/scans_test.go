package catalog_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// Two looks that nearly always find nothing must not visit the catalogs once for each table.
func TestFruitlessLooksDoNotGrowWithTheSchema(t *testing.T) {
	t.Parallel()
	const tables = 200
	s, own := installed(t)
	open(t, own, 1)
	postgrestest.Exec(t, own, "CREATE TABLE altered (id int)")
	postgrestest.Exec(t, own, fmt.Sprintf(`DO $$ BEGIN FOR i IN 1..%d LOOP EXECUTE format('CREATE TABLE t%%s (id int PRIMARY KEY)', i); END LOOP; END $$`, tables))
	// counted returns the least that a statement adds to a counter. It adds more when it has to fill caches or make plans.
	counted := func(conn *pgx.Conn, counter, statement string) int64 {
		var added []int64
		for range 5 {
			postgrestest.Exec(t, conn, "BEGIN")
			before := query[int64](t, conn, counter)
			postgrestest.Exec(t, conn, statement)
			added = append(added, query[int64](t, conn, counter)-before)
			postgrestest.Exec(t, conn, "ROLLBACK")
		}
		return slices.Min(added)
	}
	const (
		pages = "SELECT sum(pg_stat_get_xact_blocks_fetched(oid))::int8 FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace AND relname ~ '^pg_(depend|type|index|class)'"
		alter = "ALTER TABLE altered ADD n int"
	)
	client := postgrestest.Connect(t, s, "postgres")
	for _, statistics := range []string{"SELECT", "ANALYZE pg_depend, pg_type, pg_index, pg_class, pg_namespace"} {
		postgrestest.Exec(t, own, statistics)
		idle := counted(own, pages, "SELECT")
		postgrestest.Exec(t, client, "RESET quorate.awaits")
		direct := counted(client, pages, alter)
		postgrestest.Exec(t, client, "SET quorate.awaits = on")
		if n := counted(client, pages, alter) - direct; n >= tables/2 {
			t.Errorf("after %s: ALTER TABLE reads %d more pages of the catalogs for a gateway", statistics, n)
		}
		if n := counted(own, pages, "SELECT quorate.send_unreported(true)") - idle; n >= tables {
			t.Errorf("after %s: the search for what was not reported reads %d pages of the catalogs", statistics, n)
		}
	}
}

// An upgrade, a restore and an uninstallation release Quorate's objects, the first while it holds locks that stop writers.
// The catalogs' statistics are those from before the installation.
func TestReleasingTheObjectsListsThemOnce(t *testing.T) {
	t.Parallel()
	own := sidecar(t, postgrestest.Start(t, nil))
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	const rowsRead = "SELECT pg_stat_get_xact_tuples_returned('pg_depend_reference_index'::regclass)"
	objects := query[int64](t, own, "SELECT count(*) FROM quorate.own_objects")
	postgrestest.Exec(t, own, "BEGIN")
	before := query[int64](t, own, rowsRead)
	postgrestest.Exec(t, own, "SELECT quorate.show_to_dumps()")
	if n := query[int64](t, own, rowsRead) - before; n < objects/2 || n > 10*objects {
		t.Errorf("%d rows of pg_depend were read to release %d objects", n, objects)
	}
}
