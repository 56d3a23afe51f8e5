package replay

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
)

// lies are functions that are declared IMMUTABLE, and have another result in each database.
const lies = `CREATE FUNCTION lie(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS 'BEGIN RETURN $1 || current_database(); END';
	CREATE FUNCTION only_there(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$BEGIN RETURN CASE WHEN current_database() LIKE 'source%' THEN $1 END; END$$;
	CREATE FUNCTION only_here(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$BEGIN RETURN CASE WHEN current_database() LIKE 'dest%' THEN $1 END; END$$;
	CREATE FUNCTION day() RETURNS date LANGUAGE plpgsql IMMUTABLE AS $$BEGIN RETURN date '2020-01-01' + ascii(current_database()); END$$`

// sends runs a statement and replays it. It reports whether its entries contain a text.
func (p *pair) sends(s *Session, statement, text string) (found bool) {
	p.t.Helper()
	p.do(statement)
	for _, tx := range p.transactions() {
		found = found || bytes.Contains(tx.Payload.Body, []byte(text))
		p.apply(s, []Transaction{tx})
	}
	p.carried(s, "SELECT /* "+statement+" */")
	return found
}

// refusal returns the error of a statement that the leader must refuse with an SQLSTATE.
func (p *pair) refusal(code, statement string) *pgconn.PgError {
	p.t.Helper()
	_, err := p.source.Exec(p.t.Context(), statement)
	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || pg.Code != code {
		p.t.Fatalf("%s: %v, want %s", statement, err, code)
	}
	return pg
}

// TestRewrites: the rows of a rewrite travel unless it is proved to give the same everywhere, and are equal either way.
func TestRewrites(t *testing.T) {
	p, s := installed(t)
	p.carried(s, lies, `CREATE TYPE mood AS ENUM ('a', 'b'); CREATE TYPE "Mood, 2" AS ENUM ('b', 'a'); CREATE TYPE odd AS ENUM ('a', 'b');
		CREATE FUNCTION odd(text) RETURNS odd LANGUAGE sql IMMUTABLE AS $$SELECT (enum_range(NULL::public.odd))[1 + (public.only_here('') IS NULL)::int]$$;
		CREATE CAST (text AS odd) WITH FUNCTION odd(text); CREATE DOMAIN positive AS int CHECK (VALUE > 0); CREATE DOMAIN stamped AS text DEFAULT lie('') CHECK (true);
		CREATE ACCESS METHOD other TYPE TABLE HANDLER heap_tableam_handler; CREATE TYPE shape AS (v text)`)
	const table = `DROP TABLE IF EXISTS t CASCADE;
		CREATE TABLE t (id int PRIMARY KEY, v varchar(40), "U, u" text, j json, at timestamp, m mood, r regclass, a int[], g int GENERATED ALWAYS AS (7) STORED);
		INSERT INTO t VALUES (1, 'a', gen_random_uuid(), '{"b": 1.0}', '2020-06-01', 'b', 'pg_class', '{1}'); CREATE TABLE heir () INHERITS (t); INSERT INTO heir (id, v) VALUES (2, 'b')`
	for statement, travels := range map[string]bool{
		"ALTER TABLE t ALTER id TYPE bigint": false,
		"alter table if exists public.T alter column ID set data type numeric(10, 2) using (id)::numeric(10,2), alter v drop not null":           false,
		`ALTER TABLE t ALTER "U, u" TYPE uuid USING CAST("U, u" AS uuid), ALTER j TYPE jsonb, ALTER v TYPE char(5)`:                              false,
		`ALTER TABLE t ALTER m TYPE "Mood, 2" USING m::text::"Mood, 2"`:                                                                          false,
		"SET LOCAL TimeZone = 'Asia/Tokyo'; ALTER TABLE t ALTER at TYPE timestamp with time zone":                                                false,
		"ALTER TABLE t ALTER at TYPE timestamptz USING at AT TIME ZONE 'Asia/Tokyo', ALTER a TYPE bigint[]":                                      false,
		"ALTER TABLE t ALTER id TYPE positive, ADD p positive DEFAULT 3, ADD UNIQUE (v)":                                                         false,
		"ALTER TABLE t ADD h text GENERATED ALWAYS AS (v || (j->>'b')) STORED":                                                                   false,
		"ALTER TABLE t OWNER TO pg_monitor; ALTER TABLE heir OWNER TO pg_monitor; SET LOCAL ROLE pg_monitor; ALTER TABLE t ALTER id TYPE bigint": false,
		"DROP TABLE heir; ALTER TABLE t ALTER j TYPE jsonb USING t.j::jsonb, ALTER at TYPE timestamptz USING at::date AT TIME ZONE 'UTC'":        false,
		"ALTER TABLE t SET ACCESS METHOD other": false,
		"DO $$ BEGIN EXECUTE 'SELECT 1; ALTER TABLE t ALTER v SET NOT NULL; ALTER TABLE t ALTER id TYPE bigint'; END $$": false,
		"ALTER TABLE t ADD c text DEFAULT lie('x'), ALTER c SET DEFAULT ''":                                              false,
		"ALTER TABLE t ADD c text DEFAULT only_there('x'), ADD d text DEFAULT only_here('x')":                            false,
		"SET LOCAL quorate.compute_rewrites = on; ALTER TABLE t ALTER v TYPE text USING upper(v)":                        false,

		"ALTER TABLE t ADD token text DEFAULT md5(random()::text), ALTER token SET DEFAULT ''":               true,
		"ALTER TABLE t ADD c text DEFAULT lie('x'), ALTER id TYPE bigint":                                    true,
		"ALTER TABLE t ADD exclude stamped":                                                                  true,
		"ALTER TABLE t ADD h text NOT NULL GENERATED ALWAYS AS (lie(v)) STORED":                              true,
		"ALTER TABLE t ALTER v TYPE text USING lie(v)":                                                       true,
		"ALTER TABLE t ALTER v TYPE odd USING v::text::odd":                                                  true,
		"ALTER TABLE t ALTER v TYPE text USING current_catalog":                                              true,
		"ALTER TABLE t RENAME v TO restart; ALTER TABLE t ALTER COLUMN restart TYPE text USING lie(restart)": true,
		"ALTER TABLE t ALTER r TYPE bigint":                                                                  true,
		"ALTER TABLE t ALTER id TYPE bigint USING id::bigint + ascii(lie(''))":                               true,

		"CREATE TABLE typed OF shape; INSERT INTO typed VALUES ('a'); ALTER TYPE shape ADD ATTRIBUTE s stamped CASCADE": true,
	} {
		p.carried(s, table)
		if got := p.sends(s, statement, entry.ContentsPrefix); got != travels {
			t.Errorf("%s: rows travel: %t", statement, got)
		}
	}

	// Only the leader's rows need to pass a domain's check.
	p.carried(s, table, "CREATE DOMAIN checked AS text CHECK (only_there('') IS NOT NULL)")
	p.do("ALTER TABLE t ALTER v TYPE checked")
	p.apply(s, p.transactions())
	p.same("t")
	s.retries.Store(0)
	p.carried(s, `ALTER TABLE t ALTER "U, u" TYPE checked USING v`)

	// A column that exists keeps its value, although the leader's table no longer has that in the catalog.
	p.carried(s, table, "ALTER TABLE t ADD c int DEFAULT 5", "VACUUM FULL t", "ALTER TABLE t ALTER c SET NOT NULL; ALTER TABLE t ADD IF NOT EXISTS c int DEFAULT 5")
}

// TestDefaultsThatFailInFollowers: a follower does not need a default whose result it gets from the leader.
func TestDefaultsThatFailInFollowers(t *testing.T) {
	p, s := installed(t)
	p.carried(s, lies, `CREATE FUNCTION insist(text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$BEGIN RETURN $1 || 1 / (public.only_here('') IS NULL)::int; END$$`)
	for _, statement := range []string{
		`ALTER TABLE t ADD c text DEFAULT insist('a "b", \ ''') NOT NULL, ADD UNIQUE (id, c), ADD d text[] DEFAULT ARRAY[lie('x'), NULL]`,
		"ALTER TABLE t ADD c text NOT NULL DEFAULT only_there('x'), ADD UNIQUE (id, c), ALTER c SET DEFAULT ''",
		"INSERT INTO t TABLE t; ALTER TABLE t ADD c text DEFAULT only_here('x'), ADD UNIQUE (id, c)",
		"ALTER TABLE t ADD c text NOT NULL DEFAULT insist('x') || random()",
		"ALTER TABLE t ADD c text DEFAULT insist('x'), ADD IF NOT EXISTS v text DEFAULT lie('y'), ALTER n TYPE bigint",
		"TRUNCATE t; ALTER TABLE t ADD c text DEFAULT insist('x') || random()",
		"ALTER TABLE t ADD c text DEFAULT only_there('x'), ADD PRIMARY KEY (id, c)",
	} {
		p.carried(s, `DROP TABLE IF EXISTS t; CREATE TABLE t (id int, n int, v text) PARTITION BY HASH (id);
			CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 1, REMAINDER 0); INSERT INTO t VALUES (1, 1, 'a')`)
		p.do(statement)
		p.apply(s, p.transactions())
		if s.retries.Swap(0) == 0 {
			t.Errorf("%s: the follower has accepted it at once, so nothing was tested", statement)
		}
		p.carried(s, "SELECT /* "+statement+" */")
		const defaults = "SELECT string_agg(pg_get_expr(adbin, adrelid), ' ' ORDER BY adrelid, adnum) FROM pg_attrdef WHERE adrelid IN ('t'::regclass, 't0'::regclass)"
		if want, got := one[string](t, p.source, defaults), one[string](t, p.target, defaults); got != want {
			t.Errorf("%s: the defaults are %s, want %s", statement, got, want)
		}
	}
}

// A table that a foreign key refers to keeps its rows while a follower runs the command, unless the command fails on them.
func TestRewriteOfAReferredTableThatFailsInFollowers(t *testing.T) {
	p, s := installed(t)
	p.carried(s, lies)
	for _, statement := range []string{
		"ALTER TABLE t ALTER id TYPE numeric, ADD c text DEFAULT only_there('x'), ALTER c SET NOT NULL",
		"ALTER TABLE t ALTER id TYPE bigint USING id + length(only_there(''))",
		"ALTER TABLE t ALTER id TYPE bigint USING id + 100 * (only_here('') IS NOT NULL)::int",
	} {
		p.carried(s, `DROP TABLE IF EXISTS t, child, parted; CREATE TABLE t (id int PRIMARY KEY, parent int REFERENCES t); CREATE TABLE child (id int PRIMARY KEY REFERENCES t);
			CREATE TABLE parted (id int REFERENCES t) PARTITION BY HASH (id); CREATE TABLE part PARTITION OF parted FOR VALUES WITH (MODULUS 1, REMAINDER 0);
			INSERT INTO t VALUES (1, NULL), (2, 1); INSERT INTO child VALUES (1), (2); INSERT INTO parted VALUES (2)`)
		p.do(statement)
		p.apply(s, p.transactions())
		if s.retries.Swap(0) == 0 {
			t.Errorf("%s: the follower has accepted it at once, so nothing was tested", statement)
		}
		p.carried(s, "SELECT /* "+statement+" */")
		p.same("t", "child", "part")
	}
}

// TestRewriteThatCannotFit: such a command fails before it converts a row, and its hint names the way out.
func TestRewriteThatCannotFit(t *testing.T) {
	p, s := installed(t)
	p.carried(s, `CREATE TABLE t (id int, v text) PARTITION BY HASH (id); CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0);
		CREATE TABLE t1 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 1); INSERT INTO t SELECT i, repeat('x', 100) FROM generate_series(1, 3000) i; ANALYZE t`)
	if err := catalog.Publish(t.Context(), p.source, catalog.State{Shard: catalog.DefaultShard, LogRoom: 100_000}); err != nil {
		t.Fatal(err)
	}
	if hint := p.refusal("54000", "ALTER TABLE t ALTER v TYPE int USING 1 / (id - id)").Hint; !strings.Contains(hint, "quorate.compute_rewrites") {
		t.Errorf("the hint is %q", hint)
	}
	p.carried(s, "ALTER TABLE t ALTER v TYPE varchar(200)")
	if !p.sends(s, "SET LOCAL quorate.compute_rewrites = on; ALTER TABLE t ALTER v TYPE text USING upper(v)", `"computed": [{"table": "t`) {
		t.Error("the message does not name the tables that are to be compared")
	}
	p.carried(s, "DELETE FROM t WHERE id > 100; ALTER TABLE t ALTER v TYPE text USING upper(v)", "VACUUM ANALYZE t", "ALTER TABLE t ALTER v TYPE text USING lower(v)")
}

// TestComputedBounds: a partition has the leader's bound, even if this region's own would overlap another.
func TestComputedBounds(t *testing.T) {
	p, s := installed(t)
	p.carried(s, lies, `CREATE TABLE t (at date) PARTITION BY RANGE (at); CREATE TABLE "(values)" (LIKE t);
		CREATE TABLE early PARTITION OF t FOR VALUES FROM (MINVALUE) TO ('2020-04-20')`)
	p.carried(s, `CREATE TABLE a PARTITION OF t FOR /* values ) */ VALUES FROM (day()) TO ((day() + length(')'))) PARTITION BY LIST (at)`,
		`INSERT INTO "(values)" VALUES (day() + 1); ALTER TABLE t ATTACH PARTITION "(values)" FOR VALUES FROM (day() + 1) TO (MAXVALUE)`,
		`CREATE SCHEMA inside CREATE TABLE l (v text) PARTITION BY LIST (v) CREATE TABLE l0 PARTITION OF l DEFAULT CREATE TABLE l1 PARTITION OF l FOR VALUES IN ('for values')
			CREATE TABLE l2 PARTITION OF l FOR VALUES IN (public.lie('a'), NULL)`)
	const bounds = "SELECT string_agg(relname || ' ' || pg_get_expr(relpartbound, oid), ', ' ORDER BY relname) FROM pg_class WHERE relispartition"
	if want, got := one[string](t, p.source, bounds), one[string](t, p.target, bounds); got != want {
		t.Errorf("the bounds are\n%s\nwant\n%s", got, want)
	}
}

// TestSecretsStayWithTheSession: a setting's value travels only if a follower has to evaluate it.
func TestSecretsStayWithTheSession(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE TABLE t (id int, v text); INSERT INTO t VALUES (1)", "SET app.key = 'sesame'")
	for _, statement := range []string{
		"CREATE FUNCTION key() RETURNS text LANGUAGE sql STABLE AS $$SELECT current_setting('app.key')$$",
		"CREATE POLICY p ON t USING (v = current_setting('app.key'))", "ALTER POLICY p ON t USING (v = key())",
		"ALTER TABLE t ADD n int, ALTER v SET DEFAULT current_setting('app.key')", "CREATE VIEW w AS SELECT current_setting('app.key')",
	} {
		if p.sends(s, statement, "sesame") {
			t.Errorf("%s: the log has the secret", statement)
		}
	}
	p.carried(s, "ALTER TABLE t ADD a int DEFAULT length(current_setting('app.key'))", "ALTER TABLE t ADD b int DEFAULT length(key())")
}

// TestPartitionsByTheHashOfAnEnum: each region has other rows in one such partition, so no command may take it by itself.
func TestPartitionsByTheHashOfAnEnum(t *testing.T) {
	p, s := installed(t)
	run := func(statements ...string) {
		t.Helper()
		p.do(statements...)
		p.apply(s, p.transactions())
		p.same("t")
	}
	run(`CREATE TYPE e AS ENUM ('a', 'b', 'c', 'd', 'e', 'f'); CREATE TABLE t (year int, k e) PARTITION BY LIST (year);
		CREATE TABLE h PARTITION OF t FOR VALUES IN (1) PARTITION BY HASH (k); CREATE TABLE others PARTITION OF t DEFAULT;
		CREATE TABLE h0 PARTITION OF h FOR VALUES WITH (MODULUS 2, REMAINDER 0); CREATE TABLE h1 (LIKE t); INSERT INTO t VALUES (2, 'a')`)
	p.refusal("0A000", `INSERT INTO h1 SELECT 1, k FROM unnest(enum_range(NULL::e)) k WHERE satisfies_hash_partition('h'::regclass, 2, 1, k); ALTER TABLE h1 ALTER year SET NOT NULL;
		INSERT INTO h1 VALUES (1, 'a'); DELETE FROM h1 WHERE NOT satisfies_hash_partition('h'::regclass, 2, 1, k); ALTER TABLE h ATTACH PARTITION h1 FOR VALUES WITH (MODULUS 2, REMAINDER 1)`)
	run("TRUNCATE h1; ALTER TABLE h ATTACH PARTITION h1 FOR VALUES WITH (MODULUS 2, REMAINDER 1)", "INSERT INTO t SELECT 1, unnest(enum_range(NULL::e))")
	for _, statement := range []string{"TRUNCATE h0", "DROP TABLE h1", "ALTER TABLE h DETACH PARTITION h0", "ALTER TABLE h DETACH PARTITION h0 CONCURRENTLY"} {
		p.refusal("0A000", statement)
	}
	run("TRUNCATE h1, h0", "INSERT INTO t SELECT 1, unnest(enum_range(NULL::e))", "TRUNCATE h", "INSERT INTO t VALUES (1, 'a')")
	run("ALTER TABLE t DETACH PARTITION h", "DROP TABLE h")
}

// TestOtherKeysThatDependOnOIDs: a follower finds each row in the partition where its own hash looks for it.
func TestOtherKeysThatDependOnOIDs(t *testing.T) {
	p, s := installed(t)
	p.do(`CREATE TYPE e AS ENUM ('a', 'b', 'c', 'd', 'e', 'f', 'g', 'h'); CREATE DOMAIN d AS e; CREATE TYPE pair AS (k d, n int)`)
	for _, label := range "abcdefgh" {
		p.do("CREATE SEQUENCE " + string(label) + "_seq")
	}
	for _, tc := range []struct{ typ, key, value string }{
		{"regclass", "k", "(x || '_seq')::regclass"}, {"pair", "k", "ROW(x, 1)::pair"}, {"d[]", "k", "ARRAY[x]"}, {"e[]", "(k[1])", "ARRAY[x]"},
	} {
		p.do("DROP TABLE IF EXISTS t", "CREATE TABLE t (k "+tc.typ+") PARTITION BY HASH ("+tc.key+")",
			"CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0); CREATE TABLE t1 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 1)",
			"INSERT INTO t SELECT "+tc.value+" FROM unnest(enum_range(NULL::e)) x")
		p.refusal("0A000", "DROP TABLE t0")
		p.apply(s, p.transactions())
		placed := "SELECT count(*)::int FROM public.t WHERE satisfies_hash_partition('public.t'::regclass, 2, right(tableoid::regclass::text, 1)::int, " + tc.key + ")"
		if n := one[int](t, p.target, placed); n != 8 {
			t.Errorf("by %s of type %s, %d of 8 rows are in the right partition", tc.key, tc.typ, n)
		}
	}
}

// TestEachTableHasItsOwnPath: the function of one tenant's index does not find another tenant's helper.
func TestEachTableHasItsOwnPath(t *testing.T) {
	p, s := installed(t)
	if one[bool](t, p.source, "SELECT current_setting('server_version_num')::int >= 170000") {
		p.refusal("42883", `CREATE FUNCTION a() RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 1'; CREATE FUNCTION b(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT a()';
			CREATE TABLE t (id int); CREATE INDEX ON t (b(id))`)
		return // PostgreSQL itself builds no such index
	}
	for _, tenant := range []string{"acme", "globex"} {
		p.carried(s, strings.ReplaceAll(`CREATE SCHEMA TENANT; SET LOCAL search_path = TENANT; CREATE FUNCTION prefix() RETURNS text LANGUAGE sql IMMUTABLE AS $$SELECT 'TENANT'$$;
			CREATE FUNCTION code(int) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$BEGIN RETURN prefix() || $1; END$$; CREATE TABLE t (id int); CREATE UNIQUE INDEX ON t (code(id))`, "TENANT", tenant))
	}
	p.carried(s, "SET LOCAL search_path = acme; INSERT INTO t VALUES (1); SET LOCAL search_path = globex; INSERT INTO t VALUES (1)")
	postgrestest.Exec(t, p.target, "SET enable_seqscan = off; SET search_path = globex")
	if found := one[int](t, p.target, "SELECT count(*)::int FROM t WHERE code(id) = 'globex1'"); found != 1 {
		t.Errorf("the index finds %d rows", found)
	}
}
