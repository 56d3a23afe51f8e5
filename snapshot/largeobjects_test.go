package snapshot

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

func TestLargeObjects(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	conn := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, conn, `CREATE ROLE "Keeper of Scans"`, "CREATE ROLE scan_reader", `SET ROLE "Keeper of Scans"`,
		"SELECT lo_from_bytea(n, convert_to((SELECT string_agg(md5((n * m)::text), '') FROM generate_series(1, n * 100) m), 'UTF8')) FROM generate_series(1, 40) n",
		"SELECT lo_put(lo_create(4000000000), 3000000000, 'sparse')", "GRANT SELECT ON LARGE OBJECT 2, 3 TO scan_reader, PUBLIC", "REVOKE ALL ON LARGE OBJECT 4 FROM CURRENT_USER",
		"COMMENT ON LARGE OBJECT 3 IS E'a\\tscan'", "RESET ROLE", "SELECT lo_create(41)")
	address := serve(t, &exporter{connString: src.DSN(db)}, 1<<19)
	into := newWritable(t, dst, "d")
	if _, err := Load(t.Context(), loadConfig(t, address, dst.DSN(into))); err != nil {
		t.Fatal(err)
	}
	const all = `SELECT string_agg(concat_ws(' ', m.oid, m.lomowner::regrole, m.lomacl, obj_description(m.oid, 'pg_largeobject'), md5(lo_get(m.oid, 0, 1000000)), lo_get(m.oid, 3000000000, 9),
		(SELECT string_agg(d.refobjid::regrole::text || d.deptype::text, ',' ORDER BY d.deptype) FROM pg_shdepend d JOIN pg_database b ON b.oid = d.dbid
		  WHERE b.datname = current_database() AND d.classid = 'pg_largeobject'::regclass AND d.objid = m.oid)), E'\n' ORDER BY m.oid) FROM pg_largeobject_metadata m`
	if want, got := one[string](t, conn, all), one[string](t, postgrestest.Connect(t, dst, into), all); got != want {
		t.Errorf("loaded\n%s\nwant\n%s", got, want)
	}
}
