package graph

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

var (
	seed    = flag.Uint64("graph.seed", 1, "the seed of the schema changes")
	changes = flag.Int("graph.changes", 10, "how many random pairs of schema changes to make after each kind has had its turn")
)

// counted asks a server, and counts the rows of its answers.
type counted struct {
	t    *testing.T
	conn *pgx.Conn
	rows int
}

func (c *counted) ask(statement string) (rows [][]string, err error) {
	result := c.conn.PgConn().ExecParams(c.t.Context(), statement, nil, nil, nil, nil).Read()
	for _, values := range result.Rows {
		row := make([]string, len(values))
		for i, value := range values {
			row[i] = string(value)
		}
		rows = append(rows, row)
	}
	c.rows += len(rows)
	return rows, result.Err
}

func (c *counted) read(r *Reader) *Graph {
	c.t.Helper()
	g, err := r.Read(c.ask)
	if err != nil {
		c.t.Fatal(err)
	}
	return g
}

func start(t *testing.T) *counted {
	conn := postgrestest.Connect(t, postgrestest.Start(t, map[string]string{"max_locks_per_transaction": "512"}), "postgres")
	// A large object takes an OID, so next_part has the following objects begin in another part.
	postgrestest.Exec(t, conn, "SET jit = off", "SET check_function_bodies = off", `CREATE PROCEDURE next_part() LANGUAGE plpgsql AS
		$$BEGIN WHILE (lo_create(0)::int8 + 1) % `+partOIDs+` <> 0 LOOP END LOOP; END$$`)
	return &counted{t: t, conn: conn}
}

// analyzed counts the objects of a graph that an earlier one does not share with it.
func analyzed(earlier, g *Graph) (n int) {
	for k, objects := range g.objects {
		if k.kind == byID && !slices.Equal(objects, earlier.objects[k]) {
			n++
		}
	}
	return n
}

func TestSignUpCostsTheSameBesideManyTenants(t *testing.T) {
	t.Parallel()
	c := start(t)
	postgrestest.Exec(t, c.conn, "CREATE TABLE tenants (id int PRIMARY KEY)", "CREATE TABLE events (tenant int) PARTITION BY LIST (tenant)",
		`CREATE PROCEDURE sign_up(first int, last int) LANGUAGE plpgsql AS $$BEGIN FOR n IN first..last LOOP EXECUTE replace($t$CREATE SCHEMA t#;
			CREATE TABLE t#.orders (tenant int REFERENCES tenants ON DELETE CASCADE);
			CREATE TABLE t#.events PARTITION OF events FOR VALUES IN (#);
			CREATE VIEW t#.report AS TABLE t#.orders;
			CREATE FUNCTION t#.audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO events VALUES (#); RETURN NULL; END';
			CREATE TRIGGER audit AFTER INSERT ON t#.orders EXECUTE FUNCTION t#.audit()$t$, '#', n::text); END LOOP; END$$`)
	var reader Reader
	signUp := func(first, last int) (rows, objects int) {
		postgrestest.Exec(t, c.conn, fmt.Sprintf("CALL sign_up(%d, %d)", first, last), "CALL next_part()")
		before := c.read(&reader)
		postgrestest.Exec(t, c.conn, fmt.Sprintf("CALL sign_up(%d, %[1]d)", last+1))
		c.rows = 0
		after := c.read(&reader)
		rows, objects, c.rows = c.rows, analyzed(before, after), 0
		if c.read(&reader) != after || c.rows != 0 {
			t.Errorf("without a change, %d rows are read, or the graph is another one", c.rows)
		}
		return rows, objects
	}
	fewRows, fewObjects := signUp(1, 5)
	manyRows, manyObjects := signUp(7, 500)
	t.Logf("a sign-up reads %d rows and analyzes %d objects", manyRows, manyObjects)
	if manyRows != fewRows || manyObjects != fewObjects || manyObjects != 4 {
		t.Errorf("beside 5 tenants a sign-up reads %d rows and analyzes %d objects, and beside 500 %d and %d", fewRows, fewObjects, manyRows, manyObjects)
	}
}

// schemaChanges may fail, as when an object is missing. Each {x} is replaced by one of the choices for x.
var schemaChanges = []string{
	"CREATE SCHEMA {s}", "CREATE TABLE {s}.{t} (id int PRIMARY KEY, n int)", "CREATE FUNCTION {s}.{f}() RETURNS int LANGUAGE sql AS 'SELECT 1 FROM {t}'",
	"CREATE OR REPLACE FUNCTION {s}.{f}() RETURNS int RETURN (SELECT n FROM {s}.{t})", "ALTER FUNCTION {s}.{f}() SET search_path = {s}",
	"CREATE OR REPLACE FUNCTION {s}.given(n int DEFAULT {s}.{f}()) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE n; END'",
	"ALTER FUNCTION {s}.{f}() RENAME TO {f}", "ALTER FUNCTION {s}.{f}() SET SCHEMA {s}", "ALTER FUNCTION {s}.{f}() SECURITY DEFINER",
	"CREATE EXTENSION tcn", "ALTER EXTENSION tcn {add} FUNCTION {s}.given", "CREATE OR REPLACE VIEW {s}.{v} AS SELECT {column} AS c FROM {s}.{t}",
	"ALTER VIEW {s}.{v} RENAME c TO xmin", "ALTER VIEW {s}.{v} RENAME xmin TO c", "ALTER TABLE {s}.{t} RENAME TO {t}", "ALTER TABLE {s}.{t} SET SCHEMA {s}",
	"ALTER TABLE {s}.{t} SET {logged}", "ALTER TABLE {s}.{t} {enable} ROW LEVEL SECURITY",
	"CREATE POLICY p ON {s}.{t} FOR {command} USING (n IN (SELECT n FROM {s}.{t}))",
	"ALTER POLICY p ON {s}.{t} USING (n = {s}.{f}())", "DROP POLICY p ON {s}.{t}", "ALTER TABLE {s}.{t} INHERIT {s}.{t}", "ALTER TABLE {s}.{t} NO INHERIT {s}.{t}",
	"ALTER TABLE parted ATTACH PARTITION {s}.{t} DEFAULT", "ALTER TABLE parted DETACH PARTITION {s}.{t}",
	"ALTER TABLE {s}.{t} ALTER n SET DEFAULT {s}.{f}()", "ALTER TABLE {s}.{t} ALTER n DROP DEFAULT", "ALTER TABLE {s}.{t} ADD CONSTRAINT k CHECK (n > {s}.{f}())",
	"ALTER TABLE {s}.{t} ADD CONSTRAINT k FOREIGN KEY (n) REFERENCES {s}.{t} ON DELETE CASCADE", "ALTER TABLE {s}.{t} DROP CONSTRAINT k",
	"CREATE OR REPLACE TRIGGER g AFTER INSERT ON {s}.{t} REFERENCING NEW TABLE {t} EXECUTE FUNCTION fired()", "ALTER TABLE {s}.{t} {enable} TRIGGER g",
	"DROP TRIGGER g ON {s}.{t}", "CREATE OR REPLACE RULE r AS ON DELETE TO {s}.{t} DO ALSO DELETE FROM {s}.{t}", "DROP RULE r ON {s}.{t}",
	"CREATE DOMAIN {s}.{y} AS int", "ALTER DOMAIN {s}.{y} RENAME TO {y}", "ALTER SCHEMA {s} RENAME TO away", "ALTER SCHEMA away RENAME TO {s}",
	"GRANT USAGE ON SCHEMA {s} TO PUBLIC",
	"ALTER FUNCTION pg_catalog.pi RENAME TO half_tau", "ALTER LANGUAGE plpgsql RENAME TO other", "ALTER LANGUAGE other RENAME TO plpgsql",
	"DROP TABLE {s}.{t} CASCADE", "DROP FUNCTION {s}.{f}() CASCADE", "DROP SCHEMA {s} CASCADE",
}

var choices = map[string][]string{"s": {"a", "b", "c"}, "t": {"t", "u", "w"}, "f": {"f", "g", "h"}, "v": {"v"}, "y": {"x", "y"}, "add": {"ADD", "DROP"},
	"column": {"n", "xmin::text::int", "length(pg_notify('', '')::text)"},
	"logged": {"LOGGED", "UNLOGGED"}, "enable": {"ENABLE", "DISABLE"}, "command": {"ALL", "DELETE"}}

func fill(random *rand.Rand, template string) string {
	for {
		before, rest, found := strings.Cut(template, "{")
		if !found {
			return template
		}
		name, after, _ := strings.Cut(rest, "}")
		template = before + choices[name][random.IntN(len(choices[name]))] + after
	}
}

// Each object is made in a part of its own, so that a change of one object does not have the others read again by chance.
func TestKeptGraphEqualsAFreshOne(t *testing.T) {
	t.Parallel()
	c, random := start(t), rand.New(rand.NewPCG(*seed, 0))
	var kept Reader
	// To save time, all fresh readings but the last begin with the objects of PostgreSQL.
	builtIn, versions := c.read(&kept), maps.Clone(kept.versions)
	postgrestest.Exec(t, c.conn, "CALL next_part()", "CREATE TABLE parted (id int, n int) PARTITION BY LIST (id)",
		"CREATE FUNCTION fired() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END'")
	order := []int{0, 0, 1, 1, 1, 2}
	for i := range schemaChanges {
		order = append(order, i)
	}
	for range *changes {
		order = append(order, random.IntN(len(schemaChanges)), random.IntN(3))
	}
	var history []string
	compare := func(fresh *Reader) {
		got, want := c.read(&kept), c.read(fresh)
		sameObjects := func(a, b []*Object) bool { return slices.Equal(a, b) || reflect.DeepEqual(a, b) }
		if got.digest != want.digest || !maps.EqualFunc(got.objects, want.objects, sameObjects) || !maps.EqualFunc(got.edges, want.edges, slices.Equal) {
			t.Fatalf("with -graph.seed=%d the kept graph differs after:\n%s", *seed, strings.Join(history, ";\n"))
		}
	}
	missed := slices.Clone(schemaChanges)
	for _, kind := range order {
		for range 300 {
			sql := fill(random, schemaChanges[kind])
			if _, err := c.conn.Exec(t.Context(), sql); err != nil {
				continue
			}
			if history = append(history, sql); strings.HasPrefix(sql, "CREATE") {
				postgrestest.Exec(t, c.conn, "CALL next_part()")
			}
			missed = slices.DeleteFunc(missed, func(one string) bool { return one == schemaChanges[kind] })
			compare(&Reader{builtIn, maps.Clone(versions)})
			break
		}
	}
	compare(&Reader{})
	t.Logf("%d changes have succeeded, but none of the kinds %q", len(history), missed)
}

// A region that is seeded again may get the OIDs and transaction ids that it had before, for other objects.
func TestAnotherServerIsReadWhole(t *testing.T) {
	t.Parallel()
	var reader Reader
	for _, name := range []string{"first", "second"} {
		c := start(t)
		postgrestest.Exec(t, c.conn, "CREATE TABLE "+name+" ()")
		if got, want := c.read(&reader), c.read(&Reader{}); got.digest != want.digest {
			t.Errorf("the graph of the %s server differs from a fresh one", name)
		}
	}
}

// The gateway asks in the sessions of clients, from which a shared server may hide the list of its databases.
func TestReadingNeedsNoPrivilege(t *testing.T) {
	t.Parallel()
	c := start(t)
	postgrestest.Exec(t, c.conn, "REVOKE SELECT ON pg_database FROM PUBLIC", "CREATE ROLE plain", "SET ROLE plain")
	c.read(&Reader{})
	if _, _, err := ReadDeep(c.ask); err != nil {
		t.Error(err)
	}
}
