package catalog_test

import (
	"fmt"
	"slices"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/globals"
	"quorate/replication/wal"
)

// A drop and a REASSIGN OWNED to the bootstrap superuser both delete from pg_shdepend. The Watcher reports only the
// second: for each kind of object, and whatever the transaction has deleted before.
func TestDropsAreNoReassignments(t *testing.T) {
	s := postgrestest.Start(t, nil)
	client, reader := postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE ROLE giver SUPERUSER", "CREATE ROLE reader", "CREATE TABLE rows AS SELECT generate_series(1, 1000) AS n",
		"CREATE FOREIGN DATA WRAPPER nowhere")
	bootstrap := query[string](t, client, "SELECT 10::regrole::text")
	watcher, err := globals.NewWatcher(ctx(t), reader, query[uint64](t, reader, "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint"))
	if err != nil {
		t.Fatal(err)
	}
	reported := func(sql string) bool {
		t.Helper()
		postgrestest.Exec(t, client, "BEGIN", sql)
		xid := query[uint64](t, client, "SELECT pg_current_xact_id()::text::bigint")
		postgrestest.Exec(t, client, "COMMIT")
		if _, err := wal.Flush(ctx(t), client.PgConn()); err != nil {
			t.Fatal(err)
		}
		found, lost, err := watcher.Commits(ctx(t))
		if lost != nil || err != nil {
			t.Fatal(lost, err)
		}
		return slices.Contains(found, xid)
	}
	if reported("SET LOCAL ROLE giver; CREATE TEMP TABLE stage (id int PRIMARY KEY, note text) ON COMMIT DROP") {
		t.Error("a temporary table was reported")
	}
	for i, object := range []struct{ create, drop string }{
		{"CREATE TABLE o (id serial PRIMARY KEY, note text); GRANT SELECT (id), UPDATE ON o TO reader", "DROP TABLE o"},
		{"CREATE VIEW o AS SELECT 1 AS n", "DROP VIEW o"},
		{"CREATE SEQUENCE o", "DROP SEQUENCE o"},
		{"CREATE SCHEMA o", "DROP SCHEMA o"},
		{"CREATE TYPE o AS ENUM ()", "DROP TYPE o"},
		{"CREATE TYPE o AS (n int)", "DROP TYPE o"},
		{"CREATE DOMAIN o int", "DROP DOMAIN o"},
		// Its row has a value that is stored apart.
		{"DO $$ BEGIN EXECUTE format('CREATE FUNCTION o() RETURNS text LANGUAGE sql AS %L', (SELECT 'SELECT ' || quote_literal(string_agg(md5(n::text), '')) FROM rows)); END $$", "DROP FUNCTION o"},
		{`CREATE COLLATION o FROM "C"`, "DROP COLLATION o"},
		{"CREATE STATISTICS o ON (n + 1) FROM rows", "DROP STATISTICS o"},
		{"CREATE TEXT SEARCH CONFIGURATION o (COPY = simple)", "DROP TEXT SEARCH CONFIGURATION o"},
		{"CREATE SERVER o FOREIGN DATA WRAPPER nowhere", "DROP SERVER o"},
		{"CREATE PUBLICATION o", "DROP PUBLICATION o"},
		{"SELECT lo_from_bytea(4711, 'x')", "SELECT lo_unlink(4711)"},
	} {
		create := "SET ROLE giver; " + object.create + "; RESET ROLE"
		postgrestest.Exec(t, client, create)
		if reported(object.drop) {
			t.Errorf("%s was reported", object.drop)
		}
		for _, before := range []string{"", fmt.Sprintf("DELETE FROM rows WHERE n = %d; ", i+1), "CREATE TEMP TABLE gone (); DROP TABLE gone; ", "SAVEPOINT s; "} {
			postgrestest.Exec(t, client, create)
			if !reported(before + "REASSIGN OWNED BY giver TO " + bootstrap) {
				t.Errorf("%sREASSIGN OWNED was not reported after %s", before, object.create)
			}
			postgrestest.Exec(t, client, object.drop)
		}
	}
}
