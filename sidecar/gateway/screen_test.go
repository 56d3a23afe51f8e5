package gateway

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/sidecar/gateway/refusal"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// screenScene has r1 as the leader, and r2 as its follower.
type screenScene struct {
	*regions
	t       *testing.T
	changes atomic.Uint64
}

func TestFollowerRefusesWhatItLacks(t *testing.T) {
	skip.Unless(t, skip.Long)
	t.Parallel()
	s := &screenScene{regions: start(t), t: t}
	s.elect("r1")
	s.gateways["r2"].FollowSchema(s.changes.Load)
	s.define("ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO client", "CREATE SCHEMA eu", "GRANT USAGE ON SCHEMA eu TO client",
		"CREATE UNLOGGED TABLE tokens (v text)", "CREATE TABLE orders (v text, tokens text)", "CREATE UNLOGGED TABLE eu.orders (v text)",
		"INSERT INTO tokens VALUES ('unlogged')", "INSERT INTO eu.orders VALUES ('unlogged')", "INSERT INTO orders VALUES ('plain')")
	for _, part := range []struct {
		name string
		run  func()
	}{{"generated", s.generated}, {"statements", s.statements}, {"namesakes", s.namesakes}, {"protocol", s.protocol}, {"chosen", s.chosen}, {"shards", s.shards}} {
		t.Run(part.name, func(t *testing.T) { s.t = t; part.run() })
	}
}

// define changes the schema, and returns when the follower has surveyed it.
func (s *screenScene) define(statements ...string) {
	s.exec(s.t, statements...)
	changes, g := s.changes.Add(1), s.gateways["r2"]
	eventually.True(s.t, time.Minute, "the schema is surveyed", func() bool {
		g.awaitSurvey(s.t.Context(), g.first)
		return g.first.schema.behind(changes) == nil
	})
}

func (s *screenScene) reader(region, options string) *rawClient {
	client := newRawClient(s.t, strings.Replace(s.readDSN(region, "client:secret"), "verify-full", "disable", 1)+options)
	s.t.Cleanup(func() { client.conn.Close() })
	return client
}

// codeIn returns that of the error in an answer; empty: it has none.
func codeIn(answer []string) string {
	for _, message := range answer {
		if code, failed := strings.CutPrefix(message, "E "); failed {
			return code[:5]
		}
	}
	return ""
}

func (s *screenScene) expect(client *rawClient, want string, statements ...string) {
	s.t.Helper()
	for _, sql := range statements {
		if got, _ := client.ask(sql); codeIn(got) != want {
			s.t.Errorf("%s gets %q, want the code %q", sql, got, want)
		}
	}
}

// Each link makes an object that evaluates an expression, and gives an expression that runs the object.
var chainLinks = []struct{ define, use string }{
	{"CREATE VIEW %s AS SELECT %s AS v", "(SELECT v FROM %s)"},
	{"CREATE VIEW public.%s AS SELECT %s AS v", "(TABLE public.%s)"},
	{"CREATE FUNCTION %s() RETURNS text LANGUAGE sql AS $f$SELECT %s$f$", "%s()"},
	{"CREATE FUNCTION %s() RETURNS text RETURN %s", "public.%s /* call */ ()"},
	{"CREATE FUNCTION %s() RETURNS text BEGIN ATOMIC SELECT %s; END", "%s()"},
	{"CREATE FUNCTION %s() RETURNS text LANGUAGE plpgsql AS $f$BEGIN RETURN %s; END$f$", "%s()"},
	{"CREATE FUNCTION %s() RETURNS text LANGUAGE plpgsql AS $f$DECLARE r text; BEGIN EXECUTE $q$SELECT %s$q$ INTO r; RETURN r; END$f$", "%s()"},
	{"CREATE FUNCTION %s(given text DEFAULT %s) RETURNS text RETURN given", "%s()"},
}

// generated builds chains of views and routines. The leader's answer tells what each ends in. The follower must refuse exactly
// those that end in a hazard, in whichever way they are sent.
func (s *screenScene) generated() {
	random := rand.New(rand.NewPCG(*firstSeed, 3))
	expressions := []string{"(SELECT v FROM tokens)", "(SELECT o.v FROM (SELECT) s RIGHT JOIN eu.orders o ON true)", "concat(pg_notify(user, user), length(user))",
		"(SELECT concat(xmin, chr(120)) FROM public.orders)", "(SELECT v FROM orders)", "(SELECT concat(tokens.v, tokens) FROM public.orders tokens)", "version()",
		"(WITH tokens AS (SELECT version()) TABLE tokens)"}
	var definitions []string
	for n := range *seeds {
		w, name, inner := choose(random, chainLinks...), fmt.Sprintf(choose(random, "link%d", "Link%d", `"Link %d"`), n), choose(random, expressions...)
		if !strings.Contains(w.define, "DEFAULT") || !strings.HasPrefix(inner, "(") { // a default cannot have a subquery
			definitions, expressions = append(definitions, fmt.Sprintf(w.define, name, inner)), append(expressions, fmt.Sprintf(w.use, name))
		}
	}
	s.define(definitions...)
	leader, follower := s.reader("r1", ""), s.reader("r2", "")
	run := func(name string) []pgproto3.FrontendMessage {
		return []pgproto3.FrontendMessage{&pgproto3.Bind{PreparedStatement: name}, &pgproto3.Describe{ObjectType: 'P'}, &pgproto3.Execute{}, &pgproto3.Sync{}}
	}
	for n, expression := range expressions {
		sql, name, want := "SELECT "+expression, fmt.Sprint("s", n), ""
		switch got, _ := leader.ask(sql); {
		case len(got) != 4:
			s.t.Fatalf("on the leader %s gets %q", sql, got)
		case got[1] == "D [unlogged]", strings.HasSuffix(got[1], "x]"):
			want = refusal.CodeNotSupported
		case got[1] == "D [6]":
			want = refusal.CodeReadOnly
		}
		for _, request := range [][]pgproto3.FrontendMessage{
			{&pgproto3.Query{String: sql}}, append([]pgproto3.FrontendMessage{&pgproto3.Parse{Query: sql}}, run("")...), run(""),
			append([]pgproto3.FrontendMessage{&pgproto3.Parse{Name: name, Query: sql}}, run(name)...), run(name), {&pgproto3.Query{String: "execute " + name}},
			{&pgproto3.Query{String: "DO $d$BEGIN PERFORM " + expression + "; END$d$"}},
		} {
			follower.send(request...)
			if got, _ := follower.answer(); codeIn(got) != want {
				s.t.Errorf("%s, sent as %+v, gets %q, want the code %q", sql, request[0], got, want)
			}
		}
	}
	if s.t.Failed() {
		s.t.Logf("with -gateway.seed=%d:\n%s", *firstSeed, strings.Join(definitions, "\n"))
	}
}

func (s *screenScene) statements() {
	client := s.reader("r2", "")
	s.define("CREATE TABLE turned (v text)")
	client.send(&pgproto3.Parse{Name: "early", Query: "TABLE turned"}, &pgproto3.Sync{})
	client.answer()
	s.define("ALTER TABLE turned SET UNLOGGED",
		"CREATE TABLE parted (n int) PARTITION BY LIST (n)", "CREATE UNLOGGED TABLE hot PARTITION OF parted FOR VALUES IN (1)",
		"CREATE TABLE cold PARTITION OF parted DEFAULT", "CREATE MATERIALIZED VIEW kept AS TABLE tokens", "CREATE VIEW boxes AS SELECT 1 AS xmin",
		"CREATE TABLE guarded (v text)", "ALTER TABLE guarded ENABLE ROW LEVEL SECURITY", "CREATE POLICY p ON guarded USING (v NOT IN (TABLE tokens))",
		"CREATE PROCEDURE tell() LANGUAGE plpgsql AS 'BEGIN NOTIFY news; END'")
	s.expect(client, refusal.CodeNotSupported, "EXECUTE early", "TABLE parted", "TABLE guarded", "COPY (TABLE tokens) TO STDOUT", "SELECT o.xmin FROM orders AS o")
	s.expect(client, refusal.CodeReadOnly, "NOTIFY news", "CALL tell()")
	s.define("CREATE FUNCTION span(xmin int, xmax int) RETURNS int RETURN $2 - $1", `CREATE FUNCTION width() RETURNS int LANGUAGE plpgsql AS
		'DECLARE xmax int; xmin int; BEGIN SELECT max(length(v)), min(length(v)) INTO xmax, xmin FROM orders; RETURN xmax - xmin; END'`)
	s.expect(client, "", "SELECT length(v)::numeric xmin FROM orders", "SELECT width()", "SELECT span(xmin => 0, xmax => length(v)) FROM orders")
	s.expect(client, "", "TABLE cold", "TABLE kept", "SELECT xmin FROM boxes", "SELECT xmin FROM pg_class LIMIT 1", "SELECT age(xmin) FROM orders", "LISTEN news",
		"BEGIN; LOCK TABLE public.tokens IN ACCESS SHARE MODE; COMMIT", "SET quorate.read = local", "SELECT xmin FROM orders", "RESET ALL")
	s.expect(client, refusal.CodeNotSupported, "SELECT xmin FROM orders")
	chosen := s.reader("r2", "quorate.read=local")
	s.expect(chosen, "", "SELECT xmin FROM orders")
	s.expect(chosen, refusal.CodeNotSupported, "TABLE tokens")

	for _, sql := range []string{"COPY public.tokens (v) TO stdout;", "BEGIN; DECLARE _pg_dump_cursor CURSOR FOR SELECT v FROM ONLY public.tokens; COMMIT"} {
		client.send(&pgproto3.Query{String: sql})
		var codes []string
		for ready := false; !ready; {
			m, err := client.Receive()
			switch m := m.(type) {
			case nil:
				s.t.Fatal(err)
			case *pgproto3.NoticeResponse:
				codes = append(codes, m.Code)
			case *pgproto3.ErrorResponse:
				codes = append(codes, m.Code)
			case *pgproto3.ReadyForQuery:
				ready = true
			}
		}
		if !slices.Equal(codes, []string{refusal.CodeWarning}) {
			s.t.Errorf("%s gets %q, want one warning", sql, codes)
		}
	}
	s.define("ALTER TABLE turned SET LOGGED", "CREATE TABLE eu.hot ()")
	s.expect(client, "", "EXECUTE early", "SET search_path = eu", "TABLE hot")
}

// namesakes has names that stand for an unlogged table under one search path, and for a logged one under another.
func (s *screenScene) namesakes() {
	const refused = refusal.CodeNotSupported
	s.define("CREATE FUNCTION by_caller() RETURNS text LANGUAGE sql AS 'SELECT v FROM orders'",
		"CREATE FUNCTION by_own() RETURNS text LANGUAGE sql SET search_path = eu AS 'SELECT v FROM orders'",
		"CREATE FUNCTION twin() RETURNS text RETURN 1", "CREATE FUNCTION eu.twin() RETURNS text RETURN (SELECT v FROM eu.orders)",
		"CREATE VIEW shapes AS SELECT 1 AS xmin", "CREATE TABLE eu.shapes ()", "CREATE VIEW areas AS SELECT 1 AS area", "CREATE UNLOGGED TABLE eu.domains ()")
	client := s.reader("r2", "")
	client.send(&pgproto3.Parse{Name: "named", Query: "TABLE orders"}, &pgproto3.Sync{})
	client.answer()
	for _, step := range []struct{ sql, want string }{
		{"SELECT 1", ""}, {"SET search_path = eu, public", refused}, {"BEGIN; SET LOCAL search_path = public, eu", ""}, {"COMMIT", refused},
		{"RESET ALL", ""}, {"SELECT set_config('search_path', 'eu, public', false)", refused},
	} {
		s.expect(client, "", step.sql)
		if step.want == "" {
			s.expect(client, "", "SELECT xmin FROM shapes, areas")
		}
		s.expect(client, step.want, "TABLE orders", "SELECT by_caller()", "SELECT twin()", "SELECT xmin FROM shapes", "EXECUTE named")
		client.send(&pgproto3.Bind{PreparedStatement: "named"}, &pgproto3.Execute{}, &pgproto3.Sync{})
		if got, _ := client.answer(); codeIn(got) != step.want {
			s.t.Errorf("after %s a Bind gets %q, want the code %q", step.sql, got, step.want)
		}
	}
	s.expect(client, refused, "TABLE domains", "TABLE orders; RESET search_path")
	s.expect(client, "", "SELECT public.twin()", "SET search_path = information_schema, public, eu; TABLE orders", "TABLE domains")
	s.expect(client, refused, "SELECT by_own()")
	s.expect(s.reader("r2", "search_path=eu"), refused, "TABLE orders")
}

// protocol checks that a refusal is an error like the server's own.
func (s *screenScene) protocol() {
	s.expectBehind(s.reader("r2", ""), "SET search_path = eu", "TABLE orders")
	client := s.reader("r2", "")
	s.expect(client, "", "BEGIN")
	s.expect(client, refusal.CodeNotSupported, "TABLE tokens")
	s.expect(client, "25P02", "SELECT 1", "TABLE tokens")
	s.expect(client, "", "ROLLBACK")

	var pipeline []pgproto3.FrontendMessage
	for _, sql := range []string{"SELECT 'before'", "TABLE tokens", "SELECT 'skipped'", "NOTIFY news"} {
		pipeline = append(pipeline, &pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Execute{})
	}
	client.send(append(pipeline, &pgproto3.Sync{}, &pgproto3.Query{String: "SELECT 'after'"})...)
	first, _ := client.answer()
	second, _ := client.answer()
	if !slices.Contains(first, "D [before]") || slices.Contains(first, "D [skipped]") || codeIn(first) != refusal.CodeNotSupported ||
		!slices.Contains(second, "D [after]") {
		s.t.Errorf("a pipeline gets %q and %q", first, second)
	}

	// The server has most of a long text before the gateway knows its end.
	s.expect(client, refusal.CodeNotSupported, strings.Repeat(" ", 1<<20)+"TABLE tokens")
	s.expect(client, "", "SELECT 1")
}

func (s *screenScene) shards() {
	s.place("eu", "eu", "r2")
	for _, g := range s.gateways {
		eventually.True(s.t, time.Minute, "the shard is known", func() bool { leader, _, _ := g.leaders.Get("eu"); return leader.Region == "r2" })
	}
	for region, tables := range map[string][2]string{"r1": {"tokens", "eu.orders"}, "r2": {"eu.orders", "tokens"}} {
		client := s.reader(region, "")
		s.expect(client, "", "TABLE "+tables[0], "NOTIFY news")
		s.expect(client, refusal.CodeNotSupported, "TABLE "+tables[1])
	}
}

// chosen checks that a session which has chosen the level local may read xmin, for as long as that choice is in force.
func (s *screenScene) chosen() {
	const question, refused = "SELECT xmin FROM public.orders", refusal.CodeNotSupported
	client := s.reader("r2", "")
	for _, step := range []struct{ sql, want string }{
		{"SHOW quorate.read", refused}, {"SET quorate.read = local", ""}, {"RESET work_mem", ""}, {"RESET quorate.read", refused},
		{"SELECT set_config('quorate.read', 'local', false)", ""}, {"DISCARD ALL", refused},
		{"SET quorate.read TO 'local'", ""}, {"SET quorate.read TO DEFAULT", refused},
		{"SET quorate.read = unconfirmed", ""}, {"RESET ALL", refused},
		{"BEGIN; SET LOCAL quorate.read = local", ""}, {"COMMIT", refused},
		{"BEGIN; SET quorate.read = local", ""}, {"ROLLBACK", refused},
		{"BEGIN; SET quorate.read = local", ""}, {"COMMIT", ""}, {"RESET ALL", refused},
		{"SET quorate.read = local; SELECT 1/0", refused},
	} {
		client.ask(step.sql)
		if got, _ := client.ask(question); codeIn(got) != step.want {
			s.t.Errorf("after %s the question gets %q, want the code %q", step.sql, got, step.want)
		}
	}
	s.expect(s.reader("r2", "quorate.read=local"), "", question)
	s.exec(s.t, "ALTER ROLE client SET quorate.read = local")
	s.expect(s.reader("r2", ""), "", question)
	s.exec(s.t, "ALTER ROLE client RESET quorate.read")
}
