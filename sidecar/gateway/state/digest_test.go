package state

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

func TestRoutinesDigest(t *testing.T) {
	t.Parallel()
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	var last string
	for _, c := range []struct {
		command string
		changes bool
	}{
		{"CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'", true},
		{"CREATE TABLE t (id int PRIMARY KEY, parent int REFERENCES t)", false},
		{"CREATE VIEW v AS TABLE t", true}, // it may read an unlogged table
		{"CREATE TRIGGER stamp BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION stamp()", true},
		{"ALTER TABLE t RENAME TO u", true},
		{"ALTER TABLE u DISABLE TRIGGER stamp", true},
		{"DROP TRIGGER stamp ON u", true},
		{"CREATE RULE nothing AS ON DELETE TO u DO INSTEAD NOTHING", true},
		{"CREATE SCHEMA quorate; CREATE FUNCTION quorate.run_confined() RETURNS int RETURN 1", false},
		{"ALTER FUNCTION stamp SET work_mem = '1MB'", true},
	} {
		postgrestest.Exec(t, conn, c.command)
		var digest string
		if err := conn.QueryRow(t.Context(), RoutinesDigest).Scan(&digest); err != nil {
			t.Fatal(err)
		}
		if changed := digest != last; changed != c.changes {
			t.Errorf("%s has changed the digest: %t", c.command, changed)
		}
		last = digest
	}
}
