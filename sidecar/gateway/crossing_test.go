package gateway

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// crossingScene has sessions of the shard eu, which r2 leads. Region r1 leads main and us. Each of the three has a table t, whose
// row names its shard.
type crossingScene struct {
	*regions
	t       *testing.T
	changes atomic.Uint64
}

// The outcomes of a request, beside the names of the shards that it waits for.
const (
	stays    = ""
	waitsAll = "all"
	refused  = "refused"
)

func TestRequestsThatCrossShards(t *testing.T) {
	skip.Unless(t, skip.Long)
	t.Parallel()
	s := &crossingScene{regions: start(t), t: t}
	s.elect("r1")
	s.exec(t, "CREATE SCHEMA eu", "CREATE SCHEMA us", "CREATE TABLE t AS SELECT 'main' AS v", "CREATE TABLE eu.t AS SELECT 'eu' AS v", "CREATE TABLE us.t AS SELECT 'us' AS v",
		"CREATE TABLE accounts (id int PRIMARY KEY)", "CREATE TABLE eu.orders (id int PRIMARY KEY, accounts int)")
	s.place("eu", "eu", "r2")
	s.place("us", "us", "r1")
	for _, g := range s.gateways {
		g.FollowSchema(s.changes.Load)
		eventually.True(t, time.Minute, "the shards are known", func() bool { _, shards, _ := g.leaders.Regions(); return shards == 3 })
	}
	s.define()
	for _, part := range []struct {
		name string
		run  func()
	}{{"generated", s.generated}, {"statements", s.statements}, {"names", s.reusedNames}, {"settings", s.settings}, {"isolation", s.isolation}, {"changes", s.schemaChanges}} {
		t.Run(part.name, func(t *testing.T) { s.t = t; part.run() })
	}
}

// define changes the schema, and returns when the gateways have surveyed it.
func (s *crossingScene) define(statements ...string) {
	s.exec(s.t, statements...)
	s.changes.Add(1)
	for _, g := range s.gateways {
		eventually.True(s.t, time.Minute, "the schema is surveyed", func() bool { return g.resurvey(s.t.Context(), g.first, surveyedWithin) })
	}
}

func (s *crossingScene) writer(through, options string) *rawClient {
	client := newRawClient(s.t, strings.Replace(s.dsn(through, "postgres:secret", "quorate.shard=eu&search_path=eu,public&"+options), "verify-full", "disable", 1))
	s.t.Cleanup(func() { client.conn.Close() })
	return client
}

// outcome sends one request.
func (s *crossingScene) outcome(client *rawClient, request ...pgproto3.FrontendMessage) string {
	s.t.Helper()
	s.mu.Lock()
	s.looks = nil
	s.mu.Unlock()
	client.send(request...)
	got, ended := client.answer()
	if codeIn(got) == refusal.CodeNotSupported {
		return refused
	} else if ended || codeIn(got) != "" {
		s.t.Fatalf("%+v gets %q", request[0], got)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Equal(s.looks, []string{"r2:"}) {
		return waitsAll
	}
	return strings.TrimPrefix(strings.Join(s.looks, " "), "r2:")
}

func (s *crossingScene) expect(client *rawClient, want string, statements ...string) {
	s.t.Helper()
	for _, sql := range statements {
		if got := s.outcome(client, &pgproto3.Query{String: sql}); got != want {
			s.t.Errorf("%s has the outcome %q, want %q", sql, got, want)
		}
	}
}

// Each link makes objects with a name, which evaluate an expression, and gives an expression that runs them.
var crossingLinks = []struct{ define, use string }{
	{"CREATE VIEW {name} AS SELECT {inner} AS v", "(SELECT v FROM {name})"},
	{"CREATE VIEW {name} AS SELECT {inner} AS v", "(SELECT l.v FROM (SELECT) s JOIN {name} l ON true)"},
	{"CREATE FUNCTION {name}() RETURNS text LANGUAGE sql AS $f$SELECT {inner}$f$", "{name}()"},
	{"CREATE FUNCTION {name}() RETURNS text LANGUAGE sql SET search_path = {path} AS $f$SELECT {inner}$f$", "{name}()"},
	{"CREATE FUNCTION {name}() RETURNS text BEGIN ATOMIC SELECT {inner}; END", "{name} /* call */ ()"},
	{"CREATE FUNCTION {name}() RETURNS text LANGUAGE plpgsql AS $f$BEGIN IF (true) THEN RETURN {inner}; END IF; END$f$", "{name}()"},
	{"CREATE FUNCTION {name}() RETURNS text LANGUAGE plpgsql AS $f$DECLARE r text; BEGIN EXECUTE $q$SELECT {inner}$q$ INTO r; RETURN r; END$f$", "{name}()"},
	{`CREATE TABLE {table} (v text);
		CREATE FUNCTION {name}(int) RETURNS text BEGIN ATOMIC INSERT INTO {table} VALUES (NULL) RETURNING v; END;
		CREATE FUNCTION {name}_fired() RETURNS trigger LANGUAGE plpgsql AS $f$BEGIN NEW.v := {inner}; RETURN NEW; END$f$;
		CREATE TRIGGER fired BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION {name}_fired()`, "{name}(0)"},
	{`CREATE FUNCTION {name}_default() RETURNS text LANGUAGE sql AS $f$SELECT {inner}$f$;
		CREATE TABLE {table} (v text DEFAULT {name}_default());
		CREATE FUNCTION {name}() RETURNS text LANGUAGE sql AS $f$INSERT INTO {table} DEFAULT VALUES RETURNING v$f$`, "{name}()"},
}

// generated builds chains of views, routines, triggers and defaults, whose links have namesakes in other shards. A plain server's
// answer tells in which shard each chain ends under a search path, and whether it locks there. The gateway must wait for exactly
// that shard, or refuse, in whichever way the statement and the path are sent.
func (s *crossingScene) generated() {
	random := rand.New(rand.NewPCG(*firstSeed, 4))
	shuffled := func() []string {
		schemas := []string{"public", "eu", "us"}
		random.Shuffle(len(schemas), func(i, j int) { schemas[i], schemas[j] = schemas[j], schemas[i] })
		return schemas
	}
	somePath := func() string { return strings.Join(shuffled(), ", ") }
	expressions := []string{"(SELECT v FROM t)", "(TABLE t)", "(SELECT t.v FROM eu.t)", "(SELECT v FROM ONLY us.t)", "(SELECT v FROM public.t)",
		"(SELECT upper(v) FROM t FOR SHARE)", "(SELECT upper(v) FROM t x FOR NO KEY UPDATE OF x)"}
	var definitions []string
	for n := range *seeds {
		link, name, schemas := choose(random, crossingLinks...), fmt.Sprintf(choose(random, "link%d", "Link%d"), n), shuffled()[:1+random.IntN(3)]
		for _, schema := range schemas {
			definitions = append(definitions, "SET search_path = "+somePath(),
				strings.NewReplacer("{name}", schema+"."+name, "{table}", "eu."+schema+name, "{inner}", choose(random, expressions...), "{path}", somePath()).Replace(link.define))
		}
		expressions = append(expressions, strings.ReplaceAll(link.use, "{name}", choose(random, name, name, schemas[0]+"."+name)))
	}
	s.define(definitions...)
	plain := postgrestest.Connect(s.t, s.servers["r2"], "app")
	clients := []*rawClient{s.writer("r1", ""), s.writer("r2", "")}
	run := func(name string) []pgproto3.FrontendMessage {
		return []pgproto3.FrontendMessage{&pgproto3.Bind{PreparedStatement: name}, &pgproto3.Execute{}, &pgproto3.Sync{}}
	}
	outcomes := map[string]int{}
	for n, expression := range expressions {
		client, sql, name := choose(random, clients...), "SELECT "+expression, fmt.Sprint("s", n)
		if got := s.outcome(client, &pgproto3.Parse{Name: name, Query: sql}, &pgproto3.Sync{}); got != stays {
			s.t.Errorf("to prepare %s has the outcome %q", sql, got)
		}
		for range 3 {
			path, want := somePath(), ""
			postgrestest.Exec(s.t, plain, "SET search_path = "+path)
			if err := plain.QueryRow(s.t.Context(), sql, pgx.QueryExecModeSimpleProtocol).Scan(&want); err != nil {
				s.t.Fatalf("%s: %v", sql, err)
			}
			want = map[string]string{"main": "main", "us": "us", "MAIN": refused, "US": refused}[want]
			outcomes[want]++
			for _, request := range [][]pgproto3.FrontendMessage{
				{&pgproto3.Query{String: sql}}, append([]pgproto3.FrontendMessage{&pgproto3.Parse{Query: sql}}, run("")...), run(name),
				{&pgproto3.Query{String: "execute " + name}}, {&pgproto3.Query{String: "DO $d$BEGIN PERFORM " + expression + "; END$d$"}},
			} {
				set := choose(random, "SET search_path = %s", "BEGIN; SET LOCAL search_path TO %s", "SELECT set_config('search_path', '%s', false)")
				s.expect(client, stays, fmt.Sprintf(set, path))
				if got := s.outcome(client, request...); got != want {
					s.t.Errorf("after %s, %s, sent as %+v, has the outcome %q, want %q", fmt.Sprintf(set, path), sql, request[0], got, want)
				}
				s.expect(client, stays, "ROLLBACK")
			}
		}
	}
	if s.t.Logf("outcomes: %v", outcomes); len(outcomes) < 4 {
		s.t.Error("not every outcome has occurred")
	}
	if s.t.Failed() {
		s.t.Logf("with -gateway.seed=%d:\n%s", *firstSeed, strings.Join(definitions, "\n"))
	}
}

func (s *crossingScene) statements() {
	s.define("CREATE TABLE sales (region text, n int) PARTITION BY LIST (region)", "CREATE TABLE eu.eu_sales PARTITION OF sales FOR VALUES IN ('eu')",
		"CREATE TABLE us.us_sales PARTITION OF sales DEFAULT", "CREATE TABLE us.parted (n int) PARTITION BY LIST (n)", "CREATE TABLE us.part PARTITION OF us.parted DEFAULT",
		"CREATE TABLE eu.guarded (v text)", "ALTER TABLE eu.guarded ENABLE ROW LEVEL SECURITY", "CREATE POLICY p ON eu.guarded USING (v IN (TABLE us.t))",
		"CREATE TABLE eu.items (n int, parent int REFERENCES eu.orders ON DELETE CASCADE)",
		"CREATE FUNCTION eu.count_items() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM FROM gone, public.accounts; RETURN NULL; END'",
		"CREATE TRIGGER counted AFTER DELETE ON eu.items REFERENCING OLD TABLE gone EXECUTE FUNCTION eu.count_items()",
		"CREATE VIEW joined AS SELECT o.id FROM eu.orders o, accounts", "CREATE VIEW filtered AS SELECT id FROM eu.orders WHERE id IN (TABLE accounts)",
		"CREATE FUNCTION assembled(name text) RETURNS void LANGUAGE plpgsql AS $$BEGIN EXECUTE 'TABLE ' || name; END$$",
		"CREATE FUNCTION abs(text) RETURNS int LANGUAGE sql AS 'TABLE accounts FOR UPDATE'",
		"CREATE MATERIALIZED VIEW eu.stored AS TABLE filtered",
		"CREATE FUNCTION definer() RETURNS text LANGUAGE sql SECURITY DEFINER AS 'TABLE t'")
	client := s.writer("r2", "")
	s.expect(client, stays, "SELECT 1", "SELECT count(*), now() FROM pg_class", "SELECT accounts FROM orders accounts FOR UPDATE", "INSERT INTO orders (id) VALUES (1)",
		"INSERT INTO items VALUES (1, 1)", "UPDATE orders SET id = id, accounts = 1 WHERE id IN (SELECT n FROM items)", "INSERT INTO sales VALUES ('eu')", "TABLE eu_sales",
		"INSERT INTO orders SELECT 1 FROM t ON CONFLICT (id) DO UPDATE SET id = 1, accounts = 2", "WITH a (n) AS (SELECT 1), b (n) AS (TABLE a) SELECT * FROM b, generate_series(1, 2) AS g (m)",
		"MERGE INTO orders USING t ON false WHEN MATCHED THEN UPDATE SET id = 1, accounts = 2", "PREPARE locking AS SELECT FROM accounts FOR UPDATE", "COPY orders TO STDOUT",
		"BEGIN; CREATE VIEW later AS SELECT FROM accounts FOR UPDATE; ROLLBACK")
	s.expect(client, "main", "UPDATE orders SET id = 1 FROM accounts", "DELETE FROM eu_sales USING t, accounts", "MERGE INTO orders USING accounts ON false WHEN MATCHED THEN DELETE",
		"INSERT INTO items SELECT id FROM accounts", "COPY accounts TO STDOUT", "DELETE FROM items", "DELETE FROM orders", "BEGIN; CREATE TABLE eu.copied AS TABLE accounts; ROLLBACK",
		"SELECT FROM (TABLE orders) o, (TABLE accounts) a FOR UPDATE OF o", "BEGIN; ALTER TABLE orders ADD n int DEFAULT abs(1); ROLLBACK",
		"SELECT FROM orders o, accounts FOR UPDATE OF o", "SELECT FROM orders WHERE id IN (TABLE accounts) FOR UPDATE", "SELECT FROM filtered FOR UPDATE",
		"EXPLAIN SELECT FROM accounts FOR UPDATE", "SELECT (WITH accounts AS (SELECT 1) TABLE accounts), (TABLE accounts)", strings.Repeat(" ", 1<<20)+"TABLE accounts")
	s.expect(client, "us", "TABLE sales", "UPDATE sales SET n = 1", "SELECT FROM sales WHERE region = 'eu' FOR UPDATE", "TABLE guarded")
	s.expect(client, "main+us", "SELECT FROM accounts, us.t", "SELECT definer()")
	s.expect(client, waitsAll, "SELECT assembled('t')", "REFRESH MATERIALIZED VIEW stored", "SELECT query_to_xml('TABLE t', true, true, '')", `TABLE U&"\0074"`)
	s.expect(client, refused, "SELECT FROM orders, accounts FOR KEY SHARE", "SELECT FROM (TABLE accounts) a FOR UPDATE", "SELECT FROM orders, ((TABLE accounts)) AS a FOR UPDATE OF a",
		"SELECT FROM orders JOIN LATERAL (SELECT FROM (TABLE accounts) b) a ON true FOR SHARE OF orders, a", "(SELECT FROM accounts) FOR UPDATE", "EXECUTE locking",
		"SELECT FROM us.parted FOR UPDATE", "SELECT FROM joined FOR UPDATE", "WITH l AS (SELECT FROM accounts FOR UPDATE SKIP LOCKED) TABLE l")

	s.expect(client, stays, "BEGIN")
	s.expect(client, refused, "SELECT FROM accounts FOR UPDATE")
	if got, _ := client.ask("SELECT 1"); codeIn(got) != "25P02" {
		s.t.Errorf("after a refusal its transaction answers %q", got)
	}
	s.expect(client, stays, "ROLLBACK", "CREATE TEMP TABLE own ()", "TABLE own", "CREATE TEMP TABLE accounts ()")
	s.expect(client, "main", "SELECT FROM accounts FOR UPDATE")
}

// reusedNames has statements and tables whose names have come to stand for something else.
func (s *crossingScene) reusedNames() {
	client := s.writer("r2", "")
	s.expect(client, stays, "PREPARE x AS TABLE us.t")
	if got, _ := client.ask("PREPARE x AS SELECT 1"); codeIn(got) != "42P05" {
		s.t.Fatalf("a second PREPARE answers %q", got)
	}
	s.expect(client, "us", "EXECUTE x")
	s.expect(client, stays, "DEALLOCATE x", "PREPARE x AS SELECT 1", "EXECUTE x")
	s.expect(client, "us", "DEALLOCATE ALL; PREPARE x AS TABLE us.t; EXECUTE x", "EXECUTE x")
	again := []pgproto3.FrontendMessage{&pgproto3.Close{ObjectType: 'S', Name: "x"}, &pgproto3.Parse{Name: "x", Query: "TABLE accounts"},
		&pgproto3.Bind{PreparedStatement: "x"}, &pgproto3.Execute{}, &pgproto3.Sync{}}
	if got := s.outcome(client, again...); got != "main" {
		s.t.Errorf("a statement that was closed and prepared again has the outcome %q", got)
	}

	// The server keeps its statement if the release is skipped.
	s.expect(client, stays, "PREPARE kept AS TABLE us.t")
	for _, step := range [][2]string{{"SELECT 1 / 0; DEALLOCATE kept", "22012"}, {"PREPARE kept AS SELECT 1", "42P05"}} {
		if got, _ := client.ask(step[0]); codeIn(got) != step[1] {
			s.t.Fatalf("%s answers %q", step[0], got)
		}
	}
	s.expect(client, "us", "EXECUTE kept")
	s.expect(client, stays, "DEALLOCATE kept", "PREPARE kept AS SELECT 1", "EXECUTE kept")

	s.expect(client, stays, "TABLE orders", "CREATE TEMP VIEW orders AS TABLE us.t")
	s.expect(client, waitsAll, "TABLE orders")
	s.expect(client, stays, "TABLE t")
}

func (s *crossingScene) settings() {
	s.define("CREATE FUNCTION enter(text) RETURNS text LANGUAGE sql AS $$SELECT set_config('search_path', $1, false)$$")
	client := s.writer("r1", "")
	for _, step := range []struct{ sql, want string }{
		{"SET search_path = us", "us"}, {"BEGIN; SET LOCAL search_path = eu", stays}, {"COMMIT", "us"}, {"BEGIN; SAVEPOINT s; SET SCHEMA 'eu'", stays}, {"ROLLBACK TO s", "us"},
		{"SET search_path = eu", stays}, {"ROLLBACK", "us"}, {"RESET ALL", stays}, {"SELECT enter('public')", "main"},
		{"SET quorate.read = local", stays}, {"RESET quorate.read", "main"}, {"BEGIN; SET LOCAL quorate.read = local", stays}, {"COMMIT", "main"},
		{"SET quorate.read = linearizable", waitsAll}, {"SET quorate.read = 'bounded:1h'", stays}, {"DISCARD ALL", stays},
	} {
		client.ask(step.sql)
		if got := s.outcome(client, &pgproto3.Query{String: "TABLE t"}); got != step.want {
			s.t.Errorf("after %s a read has the outcome %q, want %q", step.sql, got, step.want)
		}
	}
	s.expect(client, "main+us", "SET search_path = eu; TABLE t")
	chosen := s.writer("r2", "quorate.read=local")
	s.expect(chosen, stays, "TABLE accounts")
	s.expect(chosen, refused, "SELECT FROM accounts FOR UPDATE")
}

func (s *crossingScene) isolation() {
	client := s.writer("r2", "")
	for _, begin := range []string{"BEGIN ISOLATION LEVEL SERIALIZABLE", "BEGIN; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "BEGIN; SET transaction_isolation = 'serializable'",
		"BEGIN ISOLATION LEVEL SERIALIZABLE; COMMIT AND CHAIN"} {
		s.expect(client, stays, begin, "TABLE t")
		s.expect(client, refused, "TABLE accounts")
		s.expect(client, stays, "ROLLBACK")
		s.expect(client, "main", "TABLE accounts")
	}
	s.expect(client, stays, "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE")
	s.expect(client, refused, "TABLE accounts")
	s.expect(client, "main", "BEGIN ISOLATION LEVEL READ COMMITTED; TABLE accounts; COMMIT")
	s.expect(client, stays, "RESET ALL")
	s.expect(client, "main", "TABLE accounts")
	s.expect(s.writer("r1", "default_transaction_isolation=serializable"), refused, "TABLE accounts")

	// The first statement takes the snapshot of all later ones.
	s.expect(client, stays, "BEGIN", "SET LOCAL search_path = eu, public", "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
	s.expect(client, waitsAll, "TABLE t")
	s.expect(client, stays, "TABLE accounts", "COMMIT")

	// So does one that no Sync follows.
	repeatable := s.writer("r2", "default_transaction_isolation=repeatable%20read")
	s.expect(repeatable, stays, "TABLE t")
	repeatable.send(&pgproto3.Parse{Query: "TABLE t"}, &pgproto3.Bind{}, &pgproto3.Execute{}, &pgproto3.Flush{})
	eventually.True(s.t, time.Minute, "a request without a Sync waits for all shards", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return slices.Contains(s.looks, "r2:")
	})
}

// schemaChanges has objects that are newer than the survey, and a fold.
func (s *crossingScene) schemaChanges() {
	s.define("CREATE VIEW turning AS TABLE eu.t")
	client := s.writer("r2", "")
	s.expect(client, stays, "TABLE turning")
	s.expect(client, waitsAll, "BEGIN; CREATE VIEW unsurveyed AS TABLE accounts; TABLE unsurveyed; ROLLBACK",
		"BEGIN; CREATE FUNCTION unsurveyed() RETURNS int RETURN (TABLE accounts); SELECT unsurveyed(); ROLLBACK")
	s.exec(s.t, "CREATE OR REPLACE VIEW turning AS TABLE us.t")
	s.changes.Add(1)
	if got := s.outcome(client, &pgproto3.Query{String: "TABLE turning"}); got != "us" && got != waitsAll {
		s.t.Errorf("a view that has just been replaced has the outcome %q", got)
	}
	s.define()

	// A region that knows of other shards than the gateway waits for all.
	s.mu.Lock()
	s.looks = nil
	s.mu.Unlock()
	if err := s.gateways["r1"].freshnessOf("r2", share{[]string{"us"}, 1}).await(s.t.Context(), time.Now()); err != nil || !slices.Contains(s.looks, "r2:") {
		s.t.Errorf("with another placement the looks are %q: %v", s.looks, err)
	}

	s.place("us", "us", "")
	s.expect(client, "main", "TABLE us.t")
	s.expect(client, refused, "SELECT FROM us.t FOR UPDATE")
	inMain := newRawClient(s.t, strings.Replace(s.dsn("r2", "postgres:secret", ""), "verify-full", "disable", 1))
	defer inMain.conn.Close()
	s.expect(inMain, stays, "SELECT FROM us.t, accounts FOR UPDATE")
	s.expect(inMain, refused, "SELECT FROM eu.t FOR UPDATE")
}
