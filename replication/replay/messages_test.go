package replay

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/pgversion"
)

// newInstalledPair is installed.
var newInstalledPair = installed

// TestFunctionsFindNames: functions of indexes and generated columns refer to others
// without a schema, and found them by the search_path of the session that wrote the
// row.
func TestFunctionsFindNames(t *testing.T) {
	p, s := newInstalledPair(t)
	index := `CREATE UNIQUE INDEX ON person (plain(name))`
	if pgversion.Major(p.source.PgConn().ParameterStatus("server_version")) >= 17 {
		index = `CREATE UNIQUE INDEX ON person (name)` // PostgreSQL itself builds indexes without that search_path
	}
	p.do(`CREATE SCHEMA ext`, `CREATE EXTENSION unaccent SCHEMA ext`, `SET search_path = public, ext`,
		`CREATE FUNCTION plain(t text) RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT lower(unaccent(t)) $$`,
		`CREATE TABLE person (id int PRIMARY KEY, name text, sorted text GENERATED ALWAYS AS (plain(name)) STORED)`, index,
		`INSERT INTO person VALUES (1, 'Zoë')`, `INSERT INTO person SELECT g, 'Ünal ' || g FROM generate_series(2, 3000) g`, `UPDATE person SET name = 'Éa' WHERE id = 2`,
		`ALTER TABLE person ADD note text`, `INSERT INTO person VALUES (0, 'É')`)
	p.apply(s, p.transactions())
	postgrestest.Exec(t, p.target, `SET search_path = public, ext`) // as sessions that read the table need it
	p.same("person")
	if s.Stats().Retries != 0 {
		t.Errorf("%d batches were repeated", s.Stats().Retries)
	}
	// Replay runs as a superuser, so it does not search schemas that any user could
	// create.
	p.do(`CREATE ROLE mallory_` + p.sourceDB)
	defer postgrestest.Exec(t, p.source, `DROP OWNED BY mallory_`+p.sourceDB, `DROP ROLE mallory_`+p.sourceDB)
	p.do(`CREATE SCHEMA own AUTHORIZATION mallory_`+p.sourceDB, `SET ROLE mallory_`+p.sourceDB,
		`CREATE FUNCTION own.later(text) RETURNS text LANGUAGE sql AS 'SELECT $1'`, `RESET ROLE`, `SET search_path = public, own`,
		`CREATE FUNCTION calls(t text) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT later(t)'`, `CREATE TABLE bait (id text PRIMARY KEY, made text GENERATED ALWAYS AS (calls(id)) STORED)`, `INSERT INTO bait VALUES ('x')`)
	p.apply(s, p.transactions())
	defer postgrestest.Exec(t, p.target, `SET LOCAL quorate.bookkeeping = on; DROP OWNED BY mallory_`+p.sourceDB)
	if s.Stats().Retries == 0 {
		t.Error("replay has found the function, and needed no value of the leader's")
	}
	p.do(`RESET search_path`)
}

// TestPlantedFunctionsDoNotRun: schema public is on the search_path of a table's
// functions. A user who can create functions there must not be able to make replay call
// them, even if their argument types match better than those of PostgreSQL's own.
func TestPlantedFunctionsDoNotRun(t *testing.T) {
	p, s := installed(t)
	p.do(`CREATE FUNCTION plain(t text) RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT lower(t) $$`)
	const raises = ` LANGUAGE plpgsql AS $$ BEGIN RAISE 'a planted function runs as %', current_user; END $$`
	p.do(`CREATE FUNCTION public.unnest(text[]) RETURNS SETOF text`+raises, `CREATE FUNCTION public.unnest(oid[]) RETURNS SETOF oid`+raises,
		`CREATE FUNCTION public.quote_ident(name) RETURNS text`+raises, `CREATE FUNCTION public.pg_partition_tree(oid) RETURNS TABLE (relid regclass, parentrelid regclass, isleaf bool, level int)`+raises,
		`CREATE FUNCTION public.format(text, int2, bool, bool, bool, oid) RETURNS text`+raises,
		`CREATE FUNCTION public.equal(varchar, varchar) RETURNS bool`+raises, `CREATE OPERATOR public.= (LEFTARG = varchar, RIGHTARG = varchar, FUNCTION = public.equal)`)
	p.do(`CREATE TABLE first (name varchar(20) PRIMARY KEY, sorted text GENERATED ALWAYS AS (plain(name)) STORED)`,
		`CREATE TABLE second (id int PRIMARY KEY, sorted text GENERATED ALWAYS AS (plain(id::text)) STORED)`,
		`CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'`,
		`CREATE TRIGGER always BEFORE INSERT ON second FOR EACH ROW EXECUTE FUNCTION nothing()`, `ALTER TABLE second ENABLE ALWAYS TRIGGER always`)
	p.apply(s, p.transactions())
	p.do(`INSERT INTO first VALUES ('a'), ('b'), ('c')`, `INSERT INTO second VALUES (1), (2), (3)`, `UPDATE first SET name = 'd' WHERE name::text = 'a'`,
		`INSERT INTO first SELECT 'n' || g FROM generate_series(1, 500) g`, `DELETE FROM first WHERE name::text IN ('b', 'c')`)
	p.apply(s, p.transactions())
	p.same("first")
	p.same("second")
	if s.Stats().Retries != 0 {
		t.Errorf("%d batches were repeated", s.Stats().Retries)
	}
}

// TestFunctionsSeeTheWritersSettings: a function that is wrongly declared IMMUTABLE
// returns the value that it had in the session that wrote the row.
func TestFunctionsSeeTheWritersSettings(t *testing.T) {
	p, s := newInstalledPair(t)
	p.do(`CREATE FUNCTION day_of(t timestamptz) RETURNS date LANGUAGE sql IMMUTABLE AS 'SELECT t::date'`,
		`CREATE FUNCTION shown(t anyelement) RETURNS text LANGUAGE sql IMMUTABLE AS 'SELECT t::text'`,
		`CREATE TABLE plain (id int PRIMARY KEY, v text)`,
		`CREATE TABLE booking (id int PRIMARY KEY, at timestamptz, i interval, day date GENERATED ALWAYS AS (day_of(at)) STORED, s text GENERATED ALWAYS AS (shown(i) || shown(at)) STORED)`,
		`CREATE TABLE builtin (id int PRIMARY KEY, f float8, b bytea, s text GENERATED ALWAYS AS (f::text || b::text) STORED)`,
		`CREATE TABLE parts (id int PRIMARY KEY, at timestamptz) PARTITION BY RANGE (id)`, `CREATE TABLE part PARTITION OF parts DEFAULT`,
		`ALTER TABLE parts ADD day date GENERATED ALWAYS AS (day_of(at)) STORED`)
	write := func(id string) {
		p.do(`INSERT INTO booking VALUES (`+id+`, '2025-01-01 22:00+00', '1 day -2 hours'), (-`+id+`, 'infinity', NULL)`, `INSERT INTO builtin VALUES (`+id+`, 0.1 + 0.2::float8, '\x61ff')`,
			`INSERT INTO parts VALUES (`+id+`, '2025-01-01 22:00+00')`, `INSERT INTO plain VALUES (`+id+`, '')`)
	}
	p.do(`SET TimeZone = 'UTC'`)
	write("1")
	p.do(`SET TimeZone = 'Asia/Tokyo'`, `SET DateStyle = 'German, DMY'`, `SET IntervalStyle = 'iso_8601'`, `SET extra_float_digits = 0`, `SET bytea_output = escape`)
	write("2")
	p.do(`BEGIN; SET LOCAL TimeZone = 'America/New_York'; INSERT INTO booking VALUES (3, '2025-01-01 03:00+00'); SAVEPOINT a; SET LOCAL TimeZone = 'UTC'; INSERT INTO booking VALUES (4, '2025-01-01 03:00+00');
		ROLLBACK TO a; INSERT INTO booking VALUES (4, '2025-01-01 03:00+00'); ALTER TABLE booking ADD n int; INSERT INTO booking (id, at) VALUES (5, '2025-01-01 03:00+00'); COMMIT`)
	p.do(`SET TimeZone = 'UTC'`, `SET DateStyle = 'ISO, MDY'`, `SET IntervalStyle = 'postgres'`, `SET extra_float_digits = 3`, `SET bytea_output = hex`)
	write("6")
	p.do(`RESET TimeZone`)
	p.apply(s, p.transactions())
	p.same("plain", "booking", "builtin", "part")
	if got := one[string](t, p.target, `SELECT string_agg(day::text, ' ' ORDER BY id) FROM booking WHERE id > 0`); got != "2025-01-01 2025-01-02 2024-12-31 2024-12-31 2024-12-31 2025-01-01" {
		t.Errorf("days are %s", got)
	}
	if n := one[int](t, p.source, `SELECT count(*) FROM pg_trigger WHERE tgname = 'quorate_fence' AND tgnargs > 0`); n != 4 {
		t.Errorf("%d tables request their writers' settings, want the four that compute values", n)
	}
}
