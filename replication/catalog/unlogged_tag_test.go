package catalog_test

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
)

// A write to an unlogged table writes no WAL, so its COMMIT does not wait. Whatever else its transaction writes has the tag.
func TestUnloggedWritesGetNoTag(t *testing.T) {
	t.Parallel()
	const tag entry.Tag = 7
	s, own := withTags(t, false)
	admin, conn := postgrestest.Connect(t, s, "postgres"), tagged(t, s, tag)
	postgrestest.Exec(t, admin, "CREATE UNLOGGED TABLE cache (n int)", "CREATE UNLOGGED TABLE parent (n int)", "CREATE TABLE child () INHERITS (parent)",
		"INSERT INTO child VALUES (1)", "CREATE UNLOGGED TABLE adopts (n int)", "CREATE UNLOGGED TABLE fires (n int)",
		"CREATE FUNCTION copied() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM writes(); RETURN NULL; END'",
		"CREATE CONSTRAINT TRIGGER copied AFTER INSERT ON fires INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION copied()")
	postgrestest.Exec(t, admin, "CREATE TABLE turned (n int)", "ALTER TABLE turned SET UNLOGGED", "CREATE UNLOGGED TABLE back (n int)", "ALTER TABLE back SET LOGGED",
		"CREATE FUNCTION same(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END'", "CREATE UNLOGGED TABLE indexed AS SELECT 1 AS n", "CREATE INDEX ON indexed (same(n))",
		"CREATE TABLE split (n int) PARTITION BY LIST (n)", "CREATE UNLOGGED TABLE part PARTITION OF split DEFAULT")
	const marks = "SELECT string_agg(tgrelid::regclass::text, ' ' ORDER BY tgrelid::regclass::text) FROM pg_trigger WHERE tgname = 'quorate_fence' AND tgnargs > 0"
	const unlogged = "adopts cache fires indexed parent part turned"
	if got := query[string](t, admin, marks); got != unlogged {
		t.Errorf("the fences of %s have an argument, want those of %s", got, unlogged)
	}
	// An earlier version gives no table the mark, and takes it from none.
	postgrestest.Exec(t, own, `UPDATE pg_trigger SET tgnargs = 0, tgargs = '' WHERE tgname = 'quorate_fence' AND tgrelid = 'public.cache'::regclass`,
		`UPDATE pg_trigger SET tgnargs = 1, tgargs = 'unlogged\000' WHERE tgname = 'quorate_fence' AND tgrelid = 'public.back'::regclass`)
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	if got := query[string](t, admin, marks); got != unlogged {
		t.Errorf("after an installation the fences of %s have an argument, want those of %s", got, unlogged)
	}

	var logged []uint64
	commit := func() {
		logged = append(logged, query[uint64](t, conn, "SELECT pg_current_xact_id()::text::bigint"))
		postgrestest.Exec(t, conn, "COMMIT")
	}
	for _, isolation := range []string{"READ COMMITTED", "REPEATABLE READ"} {
		begin := "BEGIN ISOLATION LEVEL " + isolation
		postgrestest.Exec(t, conn, begin, "INSERT INTO cache VALUES (1)", "UPDATE cache SET n = 2",
			"INSERT INTO turned VALUES (1)", "UPDATE indexed SET n = 2", "INSERT INTO part VALUES (1)")
		if id := query[string](t, conn, "SHOW quorate.announced"); id != "0" {
			t.Errorf("under %s a write to an unlogged table was announced and tagged as %s", isolation, id)
		}
		postgrestest.Exec(t, conn, "INSERT INTO t VALUES (1)")
		commit()
		for _, write := range []string{"UPDATE parent SET n = n + 1", "INSERT INTO fires VALUES (1)", "INSERT INTO back VALUES (1)"} {
			postgrestest.Exec(t, conn, begin, write)
			commit()
		}
	}
	postgrestest.Exec(t, conn, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1")
	postgrestest.Exec(t, admin, "ALTER TABLE child INHERIT adopts")
	postgrestest.Exec(t, conn, "UPDATE adopts SET n = n + 1")
	commit()
	got := committedSince(t, own)
	for i, xid := range logged {
		if p, has := got[xid]; !has || p.Header.Tag != tag {
			t.Errorf("transaction %d has an entry (%t), with tag %s", i, has, p.Header.Tag)
		}
	}

	postgrestest.Exec(t, own, "SELECT quorate.close_fence('main', 9, 9)")
	refused(t, conn, "25006", "INSERT INTO cache VALUES (1)")
}
