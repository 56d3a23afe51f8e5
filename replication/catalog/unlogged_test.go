package catalog_test

import (
	"errors"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

func TestEmptyUnlogged(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	client, reader := postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	open(t, own, 1)
	postgrestest.Exec(t, client, `
		CREATE SCHEMA eu; CREATE SCHEMA us; CREATE UNLOGGED TABLE eu.t AS SELECT 1 AS id; CREATE UNLOGGED TABLE us.t AS SELECT 1 AS id;
		CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''fired''; END';
		CREATE UNLOGGED TABLE "odd %s" (id int PRIMARY KEY); CREATE UNLOGGED TABLE refers (id int REFERENCES "odd %s");
		CREATE TABLE heir () INHERITS (refers);
		CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY LIST (id);
		CREATE UNLOGGED TABLE part1 PARTITION OF parts FOR VALUES IN (1); CREATE TABLE part2 PARTITION OF parts FOR VALUES IN (2);
		CREATE TABLE lasting (id int REFERENCES parts);
		CREATE UNLOGGED TABLE read (id int);
		INSERT INTO "odd %s" VALUES (1); INSERT INTO refers VALUES (1); INSERT INTO heir VALUES (2); INSERT INTO parts VALUES (1), (2);
		INSERT INTO lasting VALUES (2); INSERT INTO read VALUES (1);
		CREATE TRIGGER fail BEFORE TRUNCATE ON refers EXECUTE FUNCTION fail(); ALTER TABLE refers ENABLE ALWAYS TRIGGER fail;
		CREATE TRIGGER fail BEFORE DELETE ON read EXECUTE FUNCTION fail(); ALTER TABLE read ENABLE ALWAYS TRIGGER fail;
		CREATE RULE keep AS ON DELETE TO read DO INSTEAD NOTHING; ALTER TABLE read ENABLE ALWAYS RULE keep;
		CREATE ROLE keeper; CREATE FUNCTION same(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN n; END'; CREATE INDEX ON read (same(id));
		ALTER TABLE read OWNER TO keeper, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`)
	place(t, own, apart(eu), apart(us))
	openGate(t, own, apart(eu), 1, 0)
	if err := catalog.CloseFence(ctx(t), own, "main", 1, 1, 0); err != nil {
		t.Fatal(err)
	}
	const rows = `SELECT coalesce(string_agg(tableoid::regclass::text, ' ' ORDER BY tableoid::regclass::text), '') FROM (
		SELECT tableoid FROM eu.t UNION ALL SELECT tableoid FROM us.t UNION ALL SELECT tableoid FROM "odd %s" UNION ALL SELECT tableoid FROM refers
		UNION ALL SELECT tableoid FROM parts UNION ALL SELECT tableoid FROM lasting UNION ALL SELECT tableoid FROM read) r`
	leaves := func(shard string, spared []string, want string) {
		t.Helper()
		if _, err := catalog.EmptyUnlogged(ctx(t), own, shard, spared, time.Minute); err != nil {
			t.Fatal(err)
		}
		if got := query[string](t, client, rows); got != want {
			t.Errorf("after shard %s without %v there are rows in %q, want %q", shard, spared, got, want)
		}
	}

	postgrestest.Exec(t, reader, "BEGIN", "LOCK read")
	if _, err := catalog.EmptyUnlogged(ctx(t), own, "main", nil, 100*time.Millisecond); !errors.Is(err, catalog.ErrTableInUse) {
		t.Errorf("behind an exclusive lock: %v", err)
	}
	postgrestest.Exec(t, reader, "ROLLBACK", "BEGIN", "TABLE read")
	leaves("main", []string{"us"}, "eu.t heir lasting part2 us.t")
	if n := query[int64](t, reader, "SELECT count(*) FROM read"); n != 0 {
		t.Errorf("the reader's next statement sees %d rows", n)
	}
	postgrestest.Exec(t, reader, "COMMIT")
	leaves("main", nil, "eu.t heir lasting part2")
	if !query[bool](t, own, "SELECT quorate.gate('eu') IS NOT NULL") {
		t.Error("Quorate's own tables were emptied")
	}
	leaves("eu", nil, "heir lasting part2")

	// Fences, triggers and rules are still there.
	refused(t, client, "25006", "INSERT INTO read VALUES (1)")
	open(t, own, 2)
	refused(t, client, "P0001", "TRUNCATE refers")
	refused(t, client, "23503", "INSERT INTO refers VALUES (7)")
	postgrestest.Exec(t, client, "DELETE FROM read")
}
