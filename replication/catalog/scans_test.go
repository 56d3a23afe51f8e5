package catalog_test

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// Two looks that nearly always find nothing must not visit the catalogs once for each table.
func TestFruitlessLooksDoNotGrowWithTheSchema(t *testing.T) {
	t.Parallel()
	const tables = 200
	s, own := installed(t)
	open(t, own, 1)
	postgrestest.Exec(t, own, "CREATE TABLE altered (id int)")
	postgrestest.Exec(t, own, fmt.Sprintf(`DO $$ BEGIN FOR i IN 1..%d LOOP EXECUTE format('CREATE TABLE t%%s (id int PRIMARY KEY)', i); END LOOP; END $$`, tables), "ANALYZE")
	// counted returns what a statement adds to a counter, once its plans are made.
	counted := func(conn *pgx.Conn, counter, statement string) (n int64) {
		for range 7 {
			postgrestest.Exec(t, conn, "BEGIN")
			n = -query[int64](t, conn, counter)
			postgrestest.Exec(t, conn, statement)
			n += query[int64](t, conn, counter)
			postgrestest.Exec(t, conn, "ROLLBACK")
		}
		return n
	}
	const rows = "SELECT sum(seq_tup_read + idx_tup_fetch)::int8 FROM pg_stat_xact_sys_tables WHERE relname IN ('pg_depend', 'pg_type')"
	const alter = "ALTER TABLE altered ADD n int"
	client := postgrestest.Connect(t, s, "postgres")
	direct := counted(client, rows, alter)
	postgrestest.Exec(t, client, "SET quorate.awaits = on")
	if more := counted(client, rows, alter) - direct; more >= tables/2 {
		t.Errorf("ALTER TABLE reads %d more rows of the catalogs for a gateway", more)
	}
	const lookups = "SELECT sum(idx_scan)::int8 FROM pg_stat_xact_all_tables"
	if n := counted(own, lookups, "SELECT quorate.send_unreported(true)"); n >= tables/2 {
		t.Errorf("the search for what was not reported makes %d lookups", n)
	}
}
