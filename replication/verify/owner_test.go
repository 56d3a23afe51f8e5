package verify

import (
	"slices"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestFunctionsOfOwners compares and repairs tables whose functions fail as a superuser, or without a search_path.
func TestFunctionsOfOwners(t *testing.T) {
	postgrestest.Exec(t, postgrestest.Connect(t, shared.Server(t), "postgres"), "DROP ROLE IF EXISTS tenant", "CREATE ROLE tenant")
	p := newTwo(t, "CREATE EXTENSION cube", "CREATE EXTENSION earthdistance", "CREATE EXTENSION unaccent",
		"CREATE FUNCTION folded(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN lower(unaccent($1)); END'",
		"CREATE TABLE shops (id int PRIMARY KEY, v int, name text DEFAULT 'Café', lat float8 DEFAULT 60)",
		"CREATE INDEX ON shops USING gist (ll_to_earth(lat, 10))", "CREATE INDEX ON shops (folded(name))",
		"CREATE SCHEMA own AUTHORIZATION tenant", "SET ROLE tenant",
		`CREATE FUNCTION own.ordinary() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
			IF (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN RAISE 'run by a superuser'; END IF;
			RETURN 0; END $$`,
		"CREATE TABLE own.indexed (id int PRIMARY KEY, v int)", "CREATE INDEX ON own.indexed ((v + own.ordinary()))",
		"CREATE TABLE own.counted (id int PRIMARY KEY, v int)", "CREATE STATISTICS own.s ON (v + own.ordinary()), id FROM own.counted",
		"CREATE DOMAIN own.key AS int CHECK (VALUE >= own.ordinary())", "CREATE TABLE own.keyed (id own.key PRIMARY KEY, v int)",
		"CREATE TABLE own.hidden (id int PRIMARY KEY, v int)",
		"INSERT INTO own.indexed VALUES (1, 1), (2, 2)", "INSERT INTO own.counted TABLE own.indexed", "INSERT INTO own.keyed TABLE own.indexed", "INSERT INTO own.hidden TABLE own.indexed",
		"ALTER TABLE own.hidden ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY", "REVOKE ALL ON own.hidden FROM tenant",
		"RESET ROLE", "INSERT INTO shops (id, v) VALUES (1, 1), (2, 2)")
	postgrestest.Exec(t, p.there, "UPDATE shops SET v = 9", "UPDATE own.hidden SET v = 9",
		"SET ROLE tenant", "UPDATE own.indexed SET v = 9", "UPDATE own.counted SET v = 9", "UPDATE own.keyed SET v = 9", "RESET ROLE")
	for _, name := range []string{"shops", "indexed", "counted", "keyed", "hidden"} {
		table := p.table(name)
		p.walk(table)
		before := equals(p.compared())
		p.repair(table, []string{"0"})
		p.walk(table)
		if got := append(before, equals(p.compared())...); !slices.Equal(got, []bool{false, true}) {
			t.Errorf("%s is equal before and after its repair: %v", name, got)
		}
	}
	if _, err := p.leader.Schema(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := p.compared(); !got[0].Equal {
		t.Errorf("the repair has changed the schema: %v", got[0].Differences)
	}
}
