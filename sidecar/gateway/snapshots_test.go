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

	"quorate/replication/sqltext"
	"quorate/sidecar/gateway/tracker"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// snapshotScene has a follower whose waits for newer data are counted.
type snapshotScene struct {
	*regions
	t     *testing.T
	looks *atomic.Int32
}

func TestSnapshotsOnFollowers(t *testing.T) {
	skip.Unless(t, skip.Long)
	t.Parallel()
	all := start(t)
	s := &snapshotScene{regions: all, t: t, looks: countLooks(all)["r2"]}
	all.elect("r1")
	t.Run("generated", func(t *testing.T) { s.t = t; s.generated() })
	t.Run("chosen", func(t *testing.T) { s.t = t; s.chosen() })
}

func (s *snapshotScene) reader(options string) *rawClient {
	client := newRawClient(s.t, strings.Replace(s.readDSN("r2", "client:secret"), "verify-full", "disable", 1)+options)
	s.t.Cleanup(func() { client.conn.Close() })
	return client
}

// waits sends a request, and reports whether the gateway has waited for newer data before it.
func (s *snapshotScene) waits(client *rawClient, messages ...pgproto3.FrontendMessage) (waits bool, got []string) {
	before := s.looks.Load()
	client.send(messages...)
	got, _ = client.answer()
	return s.looks.Load() > before, got
}

// Each wrapper makes an object that evaluates an expression, and gives an expression that runs the object.
var snapshotWrappers = []struct{ define, use string }{
	{"CREATE VIEW %s AS SELECT %s AS v", "(SELECT v FROM %s)"},
	{"CREATE VIEW public.%s AS SELECT %s AS v", "(TABLE public.%s)"},
	{"CREATE FUNCTION %s() RETURNS text LANGUAGE sql AS $f$SELECT %s$f$", "%s()"},
	{"CREATE FUNCTION %s() RETURNS text RETURN %s", "public.%s /* call */ ()"},
	{"CREATE FUNCTION %s() RETURNS text BEGIN ATOMIC SELECT %s; END", "%s()"},
	{"CREATE FUNCTION %s() RETURNS text LANGUAGE plpgsql AS $f$BEGIN RETURN %s; END$f$", "%s()"},
	{"CREATE FUNCTION %s() RETURNS text LANGUAGE plpgsql AS $f$DECLARE r text; BEGIN EXECUTE $q$SELECT %s$q$ INTO r; RETURN r; END$f$", "%s()"},
	{"CREATE FUNCTION %s(given text DEFAULT %s) RETURNS text RETURN given", "%s()"},
}

// generated builds chains of views and routines, of which some end in the snapshot. The server's answer tells which do.
// A request must wait exactly if it runs such a chain, in whichever way it is sent.
func (s *snapshotScene) generated() {
	random := rand.New(rand.NewPCG(*firstSeed, 2))
	expressions := []string{"pg_current_snapshot()::text", "pg_catalog.TXID_CURRENT_SNAPSHOT()::text", `"pg_current_snapshot"()::text`, "text 'plain'", "version()", "upper('a')"}
	var definitions []string
	for n := range *seeds {
		w, name := choose(random, snapshotWrappers...), fmt.Sprintf(choose(random, "link%d", "Link%d", `"Link %d"`), n)
		inner := choose(random, expressions...)
		if strings.Contains(w.define, "DEFAULT") && strings.HasPrefix(inner, "(") { // a default cannot have a subquery
			continue
		}
		if strings.Contains(w.define, "$q$") && strings.Contains(inner, "'") {
			inner = "version()"
		}
		definitions, expressions = append(definitions, fmt.Sprintf(w.define, name, inner)), append(expressions, fmt.Sprintf(w.use, name))
	}
	s.exec(s.t, append(definitions, "CREATE VIEW later AS SELECT text 'plain' AS v", "GRANT SELECT ON ALL TABLES IN SCHEMA public TO client")...)
	client := s.reader("")
	run := func(name string) []pgproto3.FrontendMessage {
		return []pgproto3.FrontendMessage{&pgproto3.Bind{PreparedStatement: name}, &pgproto3.Execute{}, &pgproto3.Sync{}}
	}
	s.waits(client, &pgproto3.Parse{Name: "early", Query: "TABLE later"}, &pgproto3.Sync{})
	s.exec(s.t, "CREATE OR REPLACE VIEW later AS SELECT pg_current_snapshot()::text AS v")
	eventually.True(s.t, time.Minute, "the views are surveyed", func() bool { return s.gateways["r2"].first.snapshotReaders()[sqltext.RelationOf("later")] })
	if waits, got := s.waits(client, run("early")...); !waits {
		s.t.Errorf("a statement that was prepared before its view was replaced does not wait: %q", got)
	}
	for name, oid := range tracker.SnapshotFunctions {
		if got, _ := client.ask(fmt.Sprintf("SELECT %d::regproc", oid)); !slices.Contains(got, "D ["+name+"]") {
			s.t.Errorf("function %d is %q, and not %s", oid, got, name)
		}
		if waits, got := s.waits(client, &pgproto3.FunctionCall{Function: oid}); !waits {
			s.t.Errorf("a call of %s by its number does not wait: %q", name, got)
		}
	}
	seen := map[bool]int{}
	for n, expression := range expressions {
		sql, name := "SELECT "+expression, fmt.Sprint("s", n)
		got, _ := client.ask(sql)
		if len(got) != 4 {
			s.t.Fatalf("%s gets %q", sql, got)
		}
		reads := strings.Trim(got[1], "D []0123456789:,") == ""
		seen[reads]++
		for _, request := range [][]pgproto3.FrontendMessage{
			{&pgproto3.Query{String: "BEGIN ISOLATION LEVEL REPEATABLE READ; " + sql + "; COMMIT"}},
			append([]pgproto3.FrontendMessage{&pgproto3.Parse{Query: sql}}, run("")...), run(""),
			{&pgproto3.Parse{Name: name, Query: sql}, &pgproto3.Sync{}}, run(name), {&pgproto3.Query{String: "execute " + name}},
			{&pgproto3.Query{String: "PREPARE Q" + name + " AS " + sql}}, {&pgproto3.Query{String: "EXECUTE /* it */ q" + name}}, run("q" + name),
			{&pgproto3.Query{String: "DO $d$BEGIN PERFORM " + expression + "; END$d$"}},
		} {
			if waits, got := s.waits(client, request...); waits != reads || slices.ContainsFunc(got, func(m string) bool { return m[0] == 'E' }) {
				s.t.Errorf("%s, sent as %+v, waits: %v, and gets %q", sql, request[0], waits, got)
			}
		}
	}
	if s.t.Failed() || *seeds >= 60 && min(seen[true], seen[false]) < 10 {
		s.t.Errorf("%v of the expressions read the snapshot, with -gateway.seed=%d:\n%s", seen, *firstSeed, strings.Join(definitions, "\n"))
	}
}

// chosen checks that a session which has chosen the level local does not wait, for as long as that choice is in force.
func (s *snapshotScene) chosen() {
	question := &pgproto3.Query{String: "SELECT pg_current_snapshot()"}
	client := s.reader("")
	for _, step := range []struct {
		sql   string
		waits bool
	}{
		{"SHOW quorate.read", true}, {"SET quorate.read = local", false}, {"RESET work_mem", false}, {"RESET quorate.read", true},
		{"SELECT set_config('quorate.read', 'local', false)", false}, {"DISCARD ALL", true},
		{"SET quorate.read TO 'local'", false}, {"SET quorate.read TO DEFAULT", true},
		{"SET quorate.read = unconfirmed", false}, {"RESET ALL", true},
		{"BEGIN", true}, {"SET LOCAL quorate.read = local", false}, {"COMMIT", true},
		{"BEGIN; SET quorate.read = local", false}, {"ROLLBACK", true},
		{"BEGIN; SET quorate.read = local", false}, {"COMMIT", false}, {"RESET ALL", true},
		{"SET quorate.read = local; SELECT 1/0", true},
	} {
		client.ask(step.sql)
		if waits, got := s.waits(client, question); waits != step.waits {
			s.t.Errorf("after %s the question waits: %v, and gets %q", step.sql, waits, got)
		}
	}
	if waits, _ := s.waits(s.reader("quorate.read=local"), question); waits {
		s.t.Error("a session waits that has connected with the level local")
	}
	s.exec(s.t, "ALTER ROLE client SET quorate.read = local")
	if waits, _ := s.waits(s.reader(""), question); waits {
		s.t.Error("a session waits whose role has the level local")
	}
}
