package snapshot

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// The writers of these rows chose the only method of compression with which they fit.
func TestEntriesThatFitWithOneCompression(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	client := postgrestest.Connect(t, src, db)
	postgrestest.SkipWithoutLZ4(t, client)
	const lz4, pglz = "repeat('abc', 100000)", "(SELECT string_agg(left(md5(g::text), 3) || 'xyz', '') FROM generate_series(1, 730) g)"
	postgrestest.Exec(t, client, "CREATE DOMAIN word AS text",
		`CREATE TABLE mixed (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, gone int, "V" varchar(400000) UNIQUE, d word UNIQUE, a varchar(400000)[] UNIQUE,
			n int GENERATED ALWAYS AS (length("V")) STORED, x xml, p point)`, "ALTER TABLE mixed DROP gone",
		"CREATE TABLE child (id int REFERENCES mixed)", "CREATE TABLE computed (v text)", "CREATE INDEX ON computed (upper(v))",
		"CREATE TABLE parted (k int, v text) PARTITION BY LIST (k)", "CREATE TABLE part PARTITION OF parted DEFAULT", "CREATE INDEX ON parted (v)",
		"SET default_toast_compression = pglz", `INSERT INTO mixed ("V", a) VALUES (`+pglz+", '[3:4]={a,b}'), (NULL, NULL), ('', '{}')",
		"SET default_toast_compression = lz4", `INSERT INTO mixed ("V", d, a, x) SELECT v, v, ARRAY[v], xmlelement(NAME a, chr(1)) FROM `+lz4+" v",
		"INSERT INTO child VALUES (1)", "INSERT INTO computed VALUES ("+lz4+")", "INSERT INTO parted VALUES (1, "+lz4+")",
		"CREATE MATERIALIZED VIEW kept AS SELECT "+lz4+" AS v", "CREATE INDEX ON kept (v)")
	postgrestest.Exec(t, client, `CREATE FUNCTION modest() RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$
		BEGIN ASSERT current_user = 'compressor' OR current_database() = '`+db+`', current_query(); RETURN 0; END $$`,
		"CREATE STATISTICS odd ON (id + modest()), n FROM mixed", "CREATE ROLE compressor", "ALTER FUNCTION modest OWNER TO compressor", "ALTER TABLE mixed OWNER TO compressor")
	if _, err := client.Exec(t.Context(), "INSERT INTO parted VALUES (2, "+pglz+")"); !isTooLarge(err) {
		t.Fatalf("the value for pglz with lz4: got %v, want it not to fit", err)
	}
	dest := newWritable(t, dst, "d")
	if _, err := Load(t.Context(), loadConfig(t, serve(t, &exporter{connString: src.DSN(db)}, 0), dst.DSN(dest))); err != nil {
		t.Fatal(err)
	}
	got := postgrestest.Connect(t, dst, dest)
	for _, conn := range []*pgx.Conn{client, got} { // the test's own queries would fail
		postgrestest.Exec(t, conn, "SET default_transaction_read_only = off", "DROP STATISTICS public.odd")
	}
	compare(t, hashes(t, client), hashes(t, got))
	if a, b := schemaOf(t, src, db), schemaOf(t, dst, dest); a != b {
		t.Errorf("schemas differ:\n%s", firstDifference(a, b))
	}
	postgrestest.Exec(t, got, "SET enable_seqscan = off")
	for _, where := range []string{"mixed WHERE id = 4", `mixed WHERE "V" = ` + lz4, `mixed WHERE "V" = ` + pglz, "computed WHERE upper(v) = upper(" + lz4 + ")", "kept WHERE v = " + lz4} {
		if n := one[int](t, got, "SELECT count(*) FROM public."+where); n != 1 {
			t.Errorf("%s: the index finds %d rows, want 1", where, n)
		}
	}
}
