package replay

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// Replay reads a table's definition again after each schema change. That must not cost more
// with every other table that the database has.
func TestDefinitionIsReadByIndex(t *testing.T) {
	p := newPair(t)
	postgrestest.Exec(t, p.target, "CREATE TABLE one (id serial PRIMARY KEY CHECK (id > 0))")
	s := p.connect()
	const soFar = "SELECT sum(pg_stat_get_xact_tuples_returned(builtin))::int8 FROM generate_series(1, 9999) builtin"
	rowsRead := func() int64 {
		postgrestest.Exec(t, s.conn, "BEGIN")
		defer postgrestest.Exec(t, s.conn, "ROLLBACK")
		var before int64
		for range 8 { // by then the plans are generic and the caches filled
			before = one[int64](t, s.conn, soFar)
			if _, err := loadTarget(t.Context(), s.conn, "public", "one"); err != nil {
				t.Fatal(err)
			}
		}
		return one[int64](t, s.conn, soFar) - before
	}
	alone := rowsRead()
	postgrestest.Exec(t, p.target, `DO $$ BEGIN FOR i IN 1..100 LOOP
		EXECUTE format('CREATE TABLE other%s (id serial PRIMARY KEY CHECK (id > 0))', i); END LOOP; END $$`)
	if among := rowsRead(); among >= alone+100 {
		t.Errorf("%d rows of the catalogs were read among 100 other tables, and %d without them", among, alone)
	}
}
