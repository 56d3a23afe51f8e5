package snapshot

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/awkward"
)

// No function of the tenant runs as a superuser, at either end, and all are as they were afterwards.
func TestAwkwardDatabase(t *testing.T) {
	src, dst := servers(t)
	awkward.WatchLogs(t, src.LogFile())
	awkward.WatchLogs(t, dst.LogFile())
	db := newDatabase(t, src, "s")
	conn := postgrestest.Connect(t, src, db)
	awkward.Load(t, conn, awkward.Few)
	postgrestest.Exec(t, conn, `INSERT INTO "Tenant A"."it's; odd" ("Amount") SELECT generate_series(1, 2000)`) // several parts
	dest := newWritable(t, dst, "d")
	if _, err := Load(t.Context(), loadConfig(t, serve(t, &exporter{connString: src.DSN(db)}, 32<<10), dst.DSN(dest))); err != nil {
		t.Fatal(err)
	}
	got := postgrestest.Connect(t, dst, dest)
	compare(t, hashesUnder(t, conn, "public"), hashesUnder(t, got, "public"))
	const functions = `SELECT string_agg(concat_ws(' ', proname, prosecdef, proconfig), ', ' ORDER BY proname) FROM pg_proc WHERE proname IN ('probe', 'folded')`
	if want, got := one[string](t, conn, functions), one[string](t, got, functions); got != want {
		t.Errorf("the functions are %s, want %s", got, want)
	}
	postgrestest.Exec(t, got, "SET default_transaction_read_only = off", awkward.Upkeep)
	if _, err := got.Exec(t.Context(), `SELECT (-1)::"Tenant A".amount`); err == nil {
		t.Error("the domain has lost its constraint")
	}
}

// Tables that were added to an extension arrive with all that belongs to them, whether other
// objects need them or they need other objects.
func TestTablesAddedToAnExtension(t *testing.T) {
	src, dst := servers(t)
	db := newDatabase(t, src, "s")
	conn := postgrestest.Connect(t, src, db)
	postgrestest.Exec(t, conn, `CREATE EXTENSION tcn; CREATE ROLE consumer;
		CREATE TABLE early (id serial PRIMARY KEY, gone int, body text CHECK (body <> ';')); ALTER TABLE early DROP gone;
		CREATE INDEX ON early (body); COMMENT ON TABLE early IS 'it''s; a queue'; GRANT SELECT ON early TO consumer;
		CREATE VIEW bodies AS SELECT body FROM early; CREATE TABLE orders (id int PRIMARY KEY, message int REFERENCES early);
		CREATE TYPE state AS ENUM ('new');
		CREATE TABLE late (id bigint GENERATED ALWAYS AS IDENTITY, s state, o int REFERENCES orders) PARTITION BY RANGE (id);
		CREATE TABLE late_1 PARTITION OF late DEFAULT; CREATE INDEX ON late (s); ALTER TABLE late OWNER TO consumer;
		CREATE TRIGGER changed AFTER INSERT ON early FOR EACH ROW EXECUTE FUNCTION triggered_change_notification();
		ALTER TABLE early ENABLE ROW LEVEL SECURITY; CREATE POLICY seen ON early TO consumer USING (id > 0);
		ALTER EXTENSION tcn ADD TABLE early; ALTER EXTENSION tcn ADD TABLE late; ALTER EXTENSION tcn ADD SEQUENCE late_id_seq;
		CREATE MATERIALIZED VIEW sums AS SELECT 42 AS n; CREATE VIEW numbers AS SELECT id FROM orders;
		ALTER EXTENSION tcn ADD MATERIALIZED VIEW sums; ALTER EXTENSION tcn ADD VIEW numbers;
		INSERT INTO early (body) VALUES ('a'), ('b'); INSERT INTO orders VALUES (1, 2); INSERT INTO late (s, o) VALUES ('new', 1)`)
	dest := newWritable(t, dst, "d")
	if _, err := Load(t.Context(), loadConfig(t, serve(t, &exporter{connString: src.DSN(db)}, 0), dst.DSN(dest))); err != nil {
		t.Fatal(err)
	}
	got := postgrestest.Connect(t, dst, dest)
	compare(t, hashes(t, conn), hashes(t, got))
	const definitions = `SELECT string_agg(line, E'\n' ORDER BY line) FROM (
		SELECT concat_ws(' ', oid::regclass, relowner::regrole, relacl, relrowsecurity, relispartition, obj_description(oid)) FROM pg_class WHERE relnamespace = 'public'::regnamespace
		UNION ALL SELECT concat_ws(' ', pg_describe_object(classid, objid, objsubid), deptype, pg_describe_object(refclassid, refobjid, refobjsubid)) FROM pg_depend
		           WHERE objid >= 16384 AND pg_describe_object(classid, objid, objsubid) !~ 'RI_Constraint|pg_toast'
		UNION ALL SELECT concat_ws(' ', indexrelid::regclass, indisvalid) FROM pg_index WHERE indrelid::regclass::text LIKE 'public.%'
		UNION ALL SELECT concat_ws(' ', sequencename, last_value) FROM pg_sequences) l (line)`
	if want, got := one[string](t, conn, definitions), one[string](t, got, definitions); got != want {
		t.Errorf("the copy has\n%s\nand the source\n%s", got, want)
	}
}
