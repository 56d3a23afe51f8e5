package replay

import (
	"errors"
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A transaction names objects in its rows, and commits after another one has dropped them. The rows then name nothing, as on the leader.
func TestObjectsDroppedBesideTheirValues(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE SCHEMA a", "GRANT USAGE ON SCHEMA a TO PUBLIC", `CREATE TABLE a."odd (name" (id int PRIMARY KEY)`, "CREATE TYPE a.mood AS ENUM ()", "CREATE FUNCTION a.f(text, a.mood) RETURNS int RETURN 1",
		"CREATE OPERATOR a.=== (FUNCTION = a.f, LEFTARG = text, RIGHTARG = a.mood)", `CREATE COLLATION a.plain FROM "C"`,
		"CREATE TEXT SEARCH CONFIGURATION a.words (COPY = simple)", "CREATE TEXT SEARCH DICTIONARY a.stems (TEMPLATE = simple)",
		"CREATE TABLE registry (c regclass[], t regtype, p regprocedure, o regoperator, l regcollation, w regconfig, d regdictionary, n regnamespace, kept regclass)",
		"CREATE FUNCTION twice(n int) RETURNS int IMMUTABLE RETURN 2 * n", "CREATE TABLE owned (r regclass PRIMARY KEY, n int CHECK (twice(n) > 0))", "ALTER TABLE owned OWNER TO pg_monitor",
		`INSERT INTO owned VALUES ('a."odd (name"', 1)`)
	const values = `(ARRAY['a."odd (name"', 'a."odd (name_pkey"']::regclass[], 'a.mood[]'::regtype, 'a.f(text,a.mood)'::regprocedure, 'a.===(text,a.mood)'::regoperator,
		'a.plain'::regcollation, 'a.words'::regconfig, 'a.stems'::regdictionary, 'a'::regnamespace, 'registry'::regclass)`
	const numbers = "SELECT concat_ws(' ', c::oid[], t::oid, p::oid, o::oid, l::oid, w::oid, d::oid, n::oid, kept::oid) FROM "
	want := one[string](t, p.target, numbers+"(VALUES "+values+") v (c, t, p, o, l, w, d, n, kept)")

	writer := postgrestest.Connect(t, p.server, p.sourceDB)
	postgrestest.Exec(t, writer, "BEGIN", "INSERT INTO registry VALUES "+values, "UPDATE owned SET n = 2")
	p.do("DROP SCHEMA a CASCADE")
	postgrestest.Exec(t, writer, "COMMIT")
	for _, tx := range p.transactions() {
		p.apply(s, []Transaction{tx})
	}
	if got := one[string](t, p.target, numbers+"registry"); got != want {
		t.Errorf("the row has the numbers %s, want those that the objects had here: %s", got, want)
	}
	if n := one[int](t, p.target, "SELECT n FROM owned"); n != 2 {
		t.Errorf("the row whose key names the table has %d, want 2", n)
	}

	// The rows of a shard may be ahead of main's log, where the name may have been given again.
	postgrestest.Exec(t, p.target, "SET quorate.wrote = 'eu'")
	if one[bool](t, p.target, "SELECT quorate.dropped_number('regnamespace', 'a') IS NOT NULL") {
		t.Error("the log of another shard gets the number of a dropped object")
	}

	// After a day the next DROP forgets the names, and a missing object is a conflict again.
	postgrestest.Exec(t, p.target, "UPDATE quorate.dropped_objects SET at = at - interval '25 hours'")
	p.do("DROP TABLE owned")
	p.apply(s, p.transactions())
	p.do("CREATE SCHEMA a")
	p.drop()
	p.do("INSERT INTO registry (n) VALUES ('a')")
	if _, ok := errors.AsType[*ConflictError](s.Apply(t.Context(), p.transactions())); !ok {
		t.Error("the name of a schema that was dropped long ago is no conflict")
	}
}
