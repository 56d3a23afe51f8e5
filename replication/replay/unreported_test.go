package replay

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

const sweep = "SELECT quorate.send_unreported(true)"

// TestCreatedWithinExplain: relations for which no event trigger fires reach the replica,
// whatever follows them.
func TestCreatedWithinExplain(t *testing.T) {
	p, s := installed(t)
	owner := "planner_" + p.sourceDB
	p.carried(s, "CREATE ROLE "+owner, "GRANT ALL ON SCHEMA public TO "+owner, "CREATE TYPE mood AS ENUM ('up', 'down')",
		"CREATE FUNCTION noisy() RETURNS int LANGUAGE plpgsql AS $$ BEGIN CREATE TEMP TABLE IF NOT EXISTS noise (); RETURN 1; END $$")
	const query = `SELECT g, 'up'::mood AS m, '{down}'::mood[] AS ms, random()::numeric(5, 3) AS r, 'x' COLLATE "C" AS "Odd ""name" FROM generate_series(1, 300) g`
	for _, create := range []string{
		"CREATE TABLE made WITH (fillfactor = 70) AS " + query, "SELECT 1 AS g INTO made", "CREATE TABLE made AS " + query + " WITH NO DATA",
		"CREATE UNLOGGED TABLE made AS " + query, "CREATE MATERIALIZED VIEW made AS " + query, "CREATE MATERIALIZED VIEW made AS " + query + " WITH NO DATA",
	} {
		drop := "DROP TABLE made CASCADE"
		if strings.Contains(create, "VIEW") {
			drop = "DROP MATERIALIZED VIEW made CASCADE"
		}
		explain := "EXPLAIN ANALYZE " + create
		for _, steps := range [][]string{
			{explain, "RESET ROLE", sweep},
			{explain, "CREATE INDEX ON made (g)"},
			{"BEGIN ISOLATION LEVEL REPEATABLE READ", explain, "CREATE VIEW over AS SELECT g FROM made", "COMMIT"},
			{explain, "BEGIN", drop, "ROLLBACK", drop, explain, "COMMENT ON COLUMN made.g IS 'kept'"},
		} {
			p.do("SET ROLE " + owner)
			p.do(steps...)
			p.carried(s, "RESET ROLE")
			p.do(sweep)
			if again := p.transactions(); len(again) > 0 {
				t.Errorf("%q: sent again", steps)
			}
			p.carried(s, drop)
		}
	}
	p.carried(s, "CREATE TABLE plain AS SELECT noisy()", "CREATE MATERIALIZED VIEW viewed AS SELECT 1 AS g")
	p.do(sweep)
	if again := p.transactions(); len(again) > 0 {
		t.Error("relations that were reported were sent again")
	}

	// The rows do not wait for the definition, and a restart of the sidecar forgets nothing.
	p.do("SET ROLE "+owner, "EXPLAIN ANALYZE CREATE TABLE early AS "+query, "INSERT INTO early (g) VALUES (0)", "RESET ROLE")
	p.apply(s, p.transactions())
	p.same("early")
	if _, err := p.target.Exec(t.Context(), "DELETE FROM early"); err == nil {
		t.Error("the stand-in has no fence")
	}
	if err := catalog.Install(t.Context(), p.source, catalog.Options{ClusterID: "c1", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	p.carried(s, sweep, "UPDATE early SET m = 'down' WHERE g < 9")

	// A table that the replica has lost is no such table.
	postgrestest.Exec(t, p.target, "BEGIN; SET LOCAL quorate.bookkeeping = on; DROP TABLE early; COMMIT")
	p.do("CREATE TABLE other ()", "INSERT INTO early (g) VALUES (-1)")
	if err := s.Apply(t.Context(), p.transactions()); !isMissing(err) {
		t.Errorf("rows of a lost table: %v", err)
	}
}

// TestClusterMarksTheIndex in the replica too.
func TestClusterMarksTheIndex(t *testing.T) {
	p, s := installed(t)
	p.carried(s, "CREATE TABLE t (a int PRIMARY KEY, b int)", `CREATE INDEX "By b" ON t (b)`, "CREATE MATERIALIZED VIEW v AS SELECT 1 AS a", "CREATE INDEX by_a ON v (a)")
	const marked = "SELECT coalesce(string_agg(indexrelid::regclass::text, ' ' ORDER BY indexrelid::regclass::text), '') FROM pg_index WHERE indisclustered"
	for _, sql := range []string{
		"CLUSTER t USING t_pkey", `CLUSTER t USING "By b"; CLUSTER v USING by_a`, `ALTER TABLE t CLUSTER ON t_pkey; CLUSTER t USING "By b"`,
		"ALTER TABLE t SET WITHOUT CLUSTER", `CLUSTER t USING "By b"; ALTER TABLE t RENAME TO u`, `CLUSTER u USING t_pkey; ALTER TABLE u DROP a`,
	} {
		p.carried(s, sql, sweep)
		if want, got := one[string](t, p.source, marked), one[string](t, p.target, marked); got != want {
			t.Errorf("after %s: the replica has marked %q, want %q", sql, got, want)
		}
		p.do(sweep)
		if len(p.transactions()) > 0 {
			t.Errorf("after %s: sent again", sql)
		}
	}
}

// TestRefusedConcurrentBuild: it leaves no invalid index, which REINDEX would make valid.
func TestRefusedConcurrentBuild(t *testing.T) {
	p, s := installed(t)
	p.do("SET app.salt = 'pepper'")
	p.carried(s, "CREATE TABLE person (id int PRIMARY KEY, mail text)", "INSERT INTO person VALUES (1, 'a')",
		"CREATE FUNCTION salted(v text) RETURNS text IMMUTABLE LANGUAGE sql RETURN md5(v || current_setting('app.salt'))",
		"CREATE OPERATOR !# (rightarg = text, function = salted)", "CREATE VIEW mail AS SELECT current_setting('app.salt')")
	for _, on := range []string{"(salted(mail))", `(id) WHERE public."salted" /* ( */ (mail) > ''`, "((!# mail))"} {
		if _, err := p.source.Exec(t.Context(), "CREATE INDEX CONCURRENTLY ON person "+on); err == nil || !strings.Contains(err.Error(), "would depend on") {
			t.Errorf("%s: got %v, want a refusal", on, err)
		}
		p.carried(s, "REINDEX TABLE person", "SELECT quorate.send_globals()") // compares the indexes
	}
	p.carried(s, "CREATE INDEX CONCURRENTLY ON person (lower(mail))", "INSERT INTO person VALUES (2, 'b')")
}

// TestCreatedWithinExplainInShard: in the schemas of a shard such relations go into the log that
// has their rows, and get the shard's fence.
func TestCreatedWithinExplainInShard(t *testing.T) {
	p, s := installed(t)
	owner := "planner_" + p.sourceDB
	p.carried(s, "CREATE ROLE "+owner, "CREATE SCHEMA eu AUTHORIZATION "+owner, "CREATE TYPE mood AS ENUM ('up', 'down')",
		"ALTER DEFAULT PRIVILEGES FOR ROLE "+owner+" GRANT SELECT ON TABLES TO PUBLIC")
	eu := catalog.Placed{Name: "eu", Number: 2, Schemas: []string{"eu"}, Leader: "r1"}
	for _, log := range []string{"main", "eu"} {
		eu.Apart, eu.Decided = log == "eu", eu.Decided+1
		for _, conn := range []*pgx.Conn{p.source, p.target} {
			if err := catalog.PlaceShards(t.Context(), conn, []catalog.Placed{eu}); err != nil {
				t.Fatal(err)
			}
		}
		postgrestest.Exec(t, p.source, "SELECT quorate.move_gate('eu', '"+log+"', 1, 1, true)")
		p.drop()
		for i, steps := range [][]string{
			{"EXPLAIN ANALYZE CREATE TABLE NAME AS SELECT g, 'up'::mood FROM generate_series(1, 300) g", "RESET ROLE", sweep, "UPDATE NAME SET mood = 'down' WHERE g < 9"},
			{"EXPLAIN ANALYZE CREATE TABLE NAME AS SELECT 1 AS g", "CREATE INDEX ON NAME (g)"},
			{"EXPLAIN ANALYZE CREATE MATERIALIZED VIEW NAME AS SELECT random()", "REFRESH MATERIALIZED VIEW NAME"},
			// Each log needs a transaction of its own.
			{"EXPLAIN ANALYZE CREATE TABLE NAME AS SELECT 1 AS g", "RESET ROLE", "EXPLAIN ANALYZE CREATE TABLE public.beside_" + log + " AS SELECT 1 AS g", sweep, sweep},
		} {
			name := fmt.Sprintf("eu.in_%s_%d", log, i)
			p.do("SET ROLE " + owner)
			for _, step := range steps {
				p.do(strings.ReplaceAll(step, "NAME", name))
			}
			p.carried(s, "RESET ROLE")
			p.same(name)
			definition := `SELECT concat_ws(' ', relowner::regrole, relacl, quorate.definition(oid), (SELECT tgfoid::regproc FROM pg_trigger WHERE tgrelid = c.oid))
				FROM pg_class c WHERE oid = '` + name + `'::regclass`
			want, got := one[string](t, p.source, definition), one[string](t, p.target, definition)
			if got != want || eu.Apart && i != 2 && !strings.HasSuffix(got, "fence_2") {
				t.Errorf("%q: the replica has %s, want %s", steps, got, want)
			}
		}
	}
	p.do("EXPLAIN ANALYZE CREATE TABLE eu.late AS SELECT 1 AS g")
	if _, err := p.source.Exec(t.Context(), "DO $$ BEGIN CREATE INDEX ON eu.late (g); END $$"); !isCode(err, "40001") {
		t.Errorf("an index that would keep its table from being sent: %v", err)
	}
}
