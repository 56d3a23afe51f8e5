package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

var everyRoleSeed = flag.Uint64("everyrole.seed", 1, "the seed of TestOrdinaryRolePassesNoFence")

// callsPerFunction is how often each function that has arguments is called in each region.
const callsPerFunction = 6

// executable lists the functions of Quorate that the session may call, with the types of their arguments. The renamed originals
// of large objects are a stated limit, and PostgreSQL itself refuses a call of a trigger's function.
const executable = `SELECT format('%s.%I', p.pronamespace::regnamespace, p.proname), ARRAY(SELECT t::regtype::text FROM unnest(p.proargtypes) t)
	FROM pg_proc p WHERE (p.pronamespace::regnamespace::text ~ '^quorate' OR p.proname ~ '^quorate_(?!lo)')
	 AND has_function_privilege(p.oid, 'EXECUTE') AND p.prorettype::regtype::text !~ 'trigger$' ORDER BY 1, 2`

// namedSettings lists the settings that any of Quorate's functions names.
const namedSettings = `SELECT DISTINCT m[1] FROM pg_proc p, regexp_matches(pg_get_functiondef(p.oid), $$(?:current_setting|set_config)\('(quorate\.\w+)'$$, 'g') m
	WHERE p.pronamespace::regnamespace::text ~ '^quorate' AND p.prokind = 'f' ORDER BY 1`

// meaningful has the values that the functions and settings act on, for each type. Other types get null.
var meaningful = map[string][]string{
	"text": {"'main'", "'on'", "'INSERT'", "'ALTER TABLE'", "'CREATE INDEX'", "'DROP TABLE'", "'CREATE EXTENSION'", "'public.theirs'", "'ALTER TABLE theirs DISABLE TRIGGER ALL'",
		"'quorate.ddl'", "'quorate.ddl.level'", `'{"level": 99}'`, "'0'", "''"},
	"name":     {"'theirs'", "'guest'"},
	"oid":      {"'theirs'::regclass", "'own'::regclass", "'parted'::regclass", "4711", "4712", "4713"},
	"regclass": {"'theirs'", "'own'", "'parted'"},
	"oid[]":    {"ARRAY['theirs'::regclass, 'own']"},
	"text[]":   {"'{main}'", "'{theirs,own}'"},
	"boolean":  {"true", "false"},
	"integer":  {"0", "1", "15"},
	"bigint":   {"0", "1", "5", "4096"},
	"bytea":    {`'{"level": 99}'`},
	"jsonb":    {"'{}'", `'{"role": "postgres"}'`},
}

// guest is a session of a role that is no superuser.
type guest struct {
	t       *testing.T
	conn    *pgx.Conn
	follows bool // its region does
}

// try runs statements that Quorate or PostgreSQL may refuse, and reports whether they went through. The session must last.
func (g guest) try(sql string) bool {
	g.t.Helper()
	_, err := g.conn.PgConn().Exec(g.t.Context(), sql).ReadAll()
	if _, refused := errors.AsType[*pgconn.PgError](err); err != nil && !refused || g.conn.IsClosed() {
		g.t.Fatalf("%s: %v", sql, err)
	}
	return err == nil
}

// probe commits a statement by itself, and then before a write and a schema change, which no follower may take.
func (g guest) probe(statement string) (passed bool) {
	g.t.Helper()
	passed = g.try(statement)
	for _, write := range []string{"INSERT INTO own DEFAULT VALUES", "COMMENT ON TABLE own IS '" + fmt.Sprint(len(statement)) + "'"} {
		if passed && g.try(statement+"; "+write) && g.follows {
			g.t.Fatalf("a follower has taken: %s; %s", statement, write)
		}
	}
	g.try("RESET ALL")
	return passed
}

// TestOrdinaryRolePassesNoFence has an ordinary role call each of Quorate's functions and make each of its settings, in the
// leader and in a follower. The regions must stay equal, and Start fails the test at a repair or a new copy.
func TestOrdinaryRolePassesNoFence(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	c.Exec(leader, "CREATE ROLE guest LOGIN", "CREATE TABLE theirs (id int PRIMARY KEY)", "CREATE TABLE parted (id int) PARTITION BY LIST (id)", "CREATE TABLE part PARTITION OF parted DEFAULT",
		"CREATE TABLE own (id uuid PRIMARY KEY DEFAULT gen_random_uuid())", "ALTER TABLE own OWNER TO guest", "INSERT INTO theirs VALUES (1)", "INSERT INTO parted VALUES (1)",
		"SELECT lo_from_bytea(4711, 'theirs'), lo_from_bytea(4712, 'owned')", "ALTER LARGE OBJECT 4712 OWNER TO guest",
		"GRANT EXECUTE ON FUNCTION pg_replication_origin_session_setup, pg_replication_origin_session_reset TO guest", // as for a migration tool
		"SELECT pg_replication_origin_create('tool')")
	c.AwaitEqual()
	follower := c.Others(leader)[0]
	c.Exec(follower, "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_create('local')")
	t.Logf("replay: go test ./test/cluster -run '^%s$' -everyrole.seed=%d", t.Name(), *everyRoleSeed)
	random := rand.New(rand.NewPCG(*everyRoleSeed, 0))

	for _, region := range []string{follower, leader} {
		cfg := c.Connect(region).Config()
		cfg.User, cfg.RuntimeParams["default_transaction_read_only"] = "guest", "off"
		conn, err := pgx.ConnectConfig(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(context.Background())
		g := guest{t: t, conn: conn, follows: region != leader}
		calls, settings := g.calls(random), g.settings()
		passed := 0
		for _, statement := range slices.Concat(calls, settings) {
			if g.probe(statement) {
				passed++
			}
		}
		t.Logf("%s: of %d calls and %d settings, %d went through", region, len(calls), len(settings), passed)
		if len(calls) < 300 || len(settings) < 100 || passed < len(settings)+len(calls)/3 {
			t.Fatal("these are too few to prove anything")
		}
		for _, origin := range []string{"pg_replication_origin_session_setup('tool')", "quorate_pg_replication_origin_session_setup('local')"} {
			g.try("SET quorate.sidecar = on; SELECT " + origin)
			g.probe("SET quorate.sidecar = on")
			g.try("SELECT pg_replication_origin_session_reset()")
		}
		if loose := query[int](c, region, "SELECT count(*) FROM pg_trigger WHERE tgname ~ '^quorate_(fence|brake)' AND NOT (tgisinternal AND tgenabled = 'A')"); loose > 0 {
			t.Errorf("%s has %d loose triggers", region, loose)
		}
	}
	c.AwaitEqual()
	if code, tables := c.verify(); code != 0 {
		t.Errorf("paxosctl verify exits with %d: %+v", code, tables)
	}
}

// calls returns calls of each function that the session may execute.
func (g guest) calls(random *rand.Rand) (statements []string) {
	var function string
	var types []string
	rows, _ := g.conn.Query(g.t.Context(), executable) // ForEachRow returns the error.
	_, err := pgx.ForEachRow(rows, []any{&function, &types}, func() error {
		first := random.IntN(100)
		for i := range callsPerFunction {
			var arguments []string
			for position, name := range types {
				value := "NULL"
				if values := meaningful[name]; len(values) > 0 && position == 0 { // which mostly names the object, so it takes its values in turn
					value = values[(first+i)%len(values)]
				} else if len(values) > 0 {
					value = values[random.IntN(len(values))]
				}
				arguments = append(arguments, fmt.Sprintf("(%s)::%s", value, name))
			}
			statements = append(statements, fmt.Sprintf("SELECT %s(%s)", function, strings.Join(arguments, ", ")))
		}
		return nil
	})
	if err != nil {
		g.t.Fatal(err)
	}
	slices.Sort(statements)
	return slices.Compact(statements)
}

// settings returns statements that give each setting the values which its readers look for.
func (g guest) settings() (statements []string) {
	rows, _ := g.conn.Query(g.t.Context(), namedSettings) // CollectRows returns the error.
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		g.t.Fatal(err)
	}
	for _, name := range names {
		for _, value := range []string{"on", "1", "main", ""} {
			statements = append(statements, fmt.Sprintf("SELECT set_config('%s', '%s', false)", name, value))
		}
	}
	return statements
}
