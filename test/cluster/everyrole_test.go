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

// againstFences are ways in which the owner of table own could weaken its fence, and that of another table.
var againstFences = []string{
	"SELECT quorate.loosen('theirs')",
	"DROP TRIGGER quorate_fence ON own",
	"DROP TRIGGER quorate_brake ON own",
	"ALTER TRIGGER quorate_fence ON own RENAME TO other",
	"SELECT quorate.loosen('own'), set_config('quorate.loose', '', true); ALTER TABLE own DISABLE TRIGGER quorate_fence",
	"SELECT quorate.loosen('own'); CREATE OR REPLACE TRIGGER quorate_fence BEFORE INSERT ON own WHEN (false) EXECUTE FUNCTION quorate_fence.fence()",
}

// TestOwnersCodeInReplayLoosensNoFence has a CHECK run an ordinary role's statements in the session of replay alone, which
// the sidecar has opened and which passes every fence.
func TestOwnersCodeInReplayLoosensNoFence(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	follower := c.Others(leader)[0]
	c.Exec(leader, "CREATE ROLE guest LOGIN", "GRANT CREATE ON SCHEMA public TO guest", "CREATE TABLE theirs (id int PRIMARY KEY)", "CREATE TABLE parted (id int) PARTITION BY LIST (id)")
	cfg := c.Connect(leader).Config()
	cfg.User = "guest"
	conn, err := pgx.ConnectConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	run := func(sql string, arguments ...any) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), sql, arguments...); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	run("CREATE TABLE own (id int PRIMARY KEY)")
	run("CREATE UNLOGGED TABLE tried (statement text)")
	run(`CREATE FUNCTION attempt(statement text) RETURNS boolean LANGUAGE plpgsql SET search_path = public AS $$ BEGIN
		IF quorate.is_replay() THEN
			INSERT INTO tried VALUES (statement);
			BEGIN EXECUTE statement; EXCEPTION WHEN OTHERS THEN NULL; END;
		END IF;
		RETURN true;
	END $$`)
	run("CREATE TABLE carrier (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), statement text CHECK (attempt(statement)))")
	c.AwaitEqual()
	const fences = `SELECT string_agg(concat_ws(' ', pg_get_triggerdef(oid), tgenabled, tgisinternal), '; ' ORDER BY tgrelid::regclass::text, tgname)
		FROM pg_trigger WHERE tgrelid IN ('own'::regclass, 'theirs'::regclass)`
	whole := query[string](c, follower, fences)
	carry := func(what string, statements ...string) {
		t.Helper()
		run("INSERT INTO carrier (statement) SELECT unnest($1::text[])", statements)
		c.AwaitEqual()
		if now := query[string](c, follower, fences); now != whole {
			t.Errorf("after %s, the follower has %s; want %s", what, now, whole)
			whole = now
		}
	}
	for _, statement := range againstFences {
		carry(statement, statement, "SET quorate.bookkeeping = on; "+statement)
	}
	g := guest{t: t, conn: conn}
	calls := g.calls(rand.New(rand.NewPCG(*everyRoleSeed, 0)))
	carry("a call of each function", calls...)
	if tried := query[int](c, follower, "SELECT count(DISTINCT statement) FROM tried"); tried < len(calls) {
		t.Errorf("replay has tried only %d of %d statements", tried, len(calls))
	}

	// The leader must refuse or undo the same, and the one command that has to loosen a fence must still arrive.
	onLeader := query[string](c, leader, fences)
	for _, statement := range againstFences {
		g.try(statement)
	}
	run("ALTER TABLE own DISABLE TRIGGER ALL")
	carry("the leader's commands", "SELECT")
	if now := query[string](c, leader, fences); now != onLeader {
		t.Errorf("the leader has %s; want %s", now, onLeader)
	}
	if code, tables := c.verify(); code != 0 {
		t.Errorf("paxosctl verify exits with %d: %+v", code, tables)
	}
}
