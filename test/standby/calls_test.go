package standby

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// hiddenEach is the number of calls that a round makes within views, routines and defaults.
const hiddenEach = 80

// builtin is a function that is not immutable.
type builtin struct {
	Name, Spelled string
	Arguments     []string // the types
	Many          bool     // it returns a set, or is an aggregate
	Callable      bool     // by every role, as far as privileges and its result go
}

func builtins(t *testing.T, s *postgres.Server) []builtin {
	rows, _ := postgrestest.Connect(t, s, "postgres").Query(t.Context(), `
		SELECT proname::text, concat(nullif(pronamespace::regnamespace::text, 'pg_catalog') || '.', quote_ident(proname)),
		       ARRAY(SELECT format_type(CASE WHEN n = pronargs AND provariadic <> 0 THEN provariadic ELSE type END, NULL) FROM unnest(proargtypes) WITH ORDINALITY a (type, n) ORDER BY n),
		       proretset OR prokind = 'a',
		       has_function_privilege('public', oid, 'EXECUTE') AND prorettype::regtype::text !~ '^internal$|trigger$|_handler$'
		  FROM pg_proc WHERE provolatile <> 'i' ORDER BY proname COLLATE "C", oid`)
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[builtin])
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// callFixture has the objects that the arguments name.
const callFixture = "CREATE SCHEMA calls; " + stock + `; CREATE VIEW item_view AS TABLE items; CREATE TYPE mood AS ENUM ('low', 'high');
	CREATE FUNCTION twice(n int DEFAULT 1) RETURNS int RETURN 2 * n; COMMENT ON TABLE items IS 'stock'; SELECT lo_from_bytea(424242, 'content');
	CREATE TABLE notes (n int, tags int[]); CREATE INDEX notes_brin ON notes USING brin (n); CREATE INDEX notes_gin ON notes USING gin (tags)`

var words = []string{"'items'", "'calls'", "'SELECT'", "'" + role + "'", "'USAGE'", "'id'", "'" + database + "'", "'CREATE'", "'UTC'", "'day'", "'UTF8'", "'int4'", "'twice'", "'twice(int)'",
	"'EXECUTE'", "'counter'", "'application_name'", "'SET'", "'plpgsql'", "'pg_default'", "'default'", "'2020'", "'YYYY'", "'pg_class'"}

// simpleArguments has the values of each type that a call may get. None makes a function sleep for long, or names a process.
var simpleArguments = map[string][]string{
	"boolean": {"true", "false"}, "smallint": {"1"}, "integer": {"1", "0"}, "bigint": {"1"}, "numeric": {"1.5"}, "real": {"0.5"}, "double precision": {"0.001"}, "money": {"'1'"},
	"text": words, "name": words, "character": {"'x'"}, "character varying": {"'x'"}, `"char"`: {"'r'"}, "bytea": {"'x'"}, "text[]": {"'{calls,items}'", "'{}'"},
	"date": {"'2020-02-03'"}, "interval": {"'1 ms'"}, "time without time zone": {"'04:05'"}, "time with time zone": {"'04:05+01'"},
	"timestamp without time zone": {"'2020-02-03 04:05'"}, "timestamp with time zone": {"'2020-02-03 04:05+01'"},
	"json": {`'{"a": "word"}'`, `'["string"]'`}, "jsonb": {`'{"a": "word"}'`, `'["string"]'`}, "jsonpath": {"'$.a'"}, "xml": {"'<a/>'"}, "tsquery": {"'word'"}, "tsvector": {"'word'"},
	"oid": {"'items'::regclass", "'item_view'::regclass", "'items_pkey'::regclass", "'counter'::regclass", "'twice'::regproc", "'int4'::regtype", "'calls'::regnamespace",
		"'" + role + "'::regrole", "424242", "1663", "'english'::regconfig"},
	"regclass": {"'items'", "'counter'", "'items_pkey'", "'notes_brin'", "'notes_gin'"}, "regtype": {"'int4'"}, "regproc": {"'twice'"}, "regprocedure": {"'twice(int)'"}, "regrole": {"'" + role + "'"}, "regnamespace": {"'calls'"},
	"regconfig": {"'english'"}, "regdictionary": {"'simple'"}, "xid": {"'3'"}, "xid8": {"'3'"}, "pg_lsn": {"'0/1'"}, "tid": {"'(0,1)'"},
	`"any"`: {"1"}, "anyelement": {"1", "NULL::items"}, "anynonarray": {"1"}, "anyarray": {"ARRAY[1]"}, "anyenum": {"'low'::mood"}, "anyrange": {"int4range(1, 2)"}, "record": {"ROW(1)"},
}

// call is a function with its arguments.
type call struct {
	builtin
	text string
}

// value returns an expression for the result, as one text.
func (c call) value() string {
	if c.Many {
		return fmt.Sprintf(`(SELECT string_agg(r::text, ' ' ORDER BY r::text COLLATE "C") FROM (SELECT %s) called (r))`, c.text)
	}
	return c.text + "::text"
}

// triesMax bounds the search for the arguments of one function.
const triesMax = 1200

// nothing matches the results of functions that have found no object.
var nothing = regexp.MustCompile(`\(` + null + `\)$|unknown \(OID|"\?\?\?"`)

// findArguments looks for some with which the primary gives a value, or else null. A function that it finds none for is called with
// the first ones, and must fail alike.
func findArguments(f builtin, primary *session) call {
	var best call
	answered := false
	for try := range triesMax {
		arguments, rest := make([]string, len(f.Arguments)), try
		for i, typ := range slices.Backward(f.Arguments) {
			values := simpleArguments[typ]
			arguments[i], rest = values[rest%len(values)], rest/len(values)
			if typ != `"any"` && typ != "record" && !strings.HasPrefix(typ, "any") {
				arguments[i] += "::" + typ
			}
		}
		if rest > 0 {
			break
		}
		c := call{f, f.Spelled + "(" + strings.Join(arguments, ", ") + ")"}
		o := primary.run("ROLLBACK; BEGIN; SELECT " + c.value())
		if o.code == "" && !nothing.MatchString(o.text) {
			return c
		} else if try == 0 || o.code == "" && !answered {
			best, answered = c, o.code == ""
		}
	}
	return best
}

// findCalls returns a call of each function that an ordinary role may call with simple arguments.
func (w *world) findCalls() (calls []call) {
	primary := &session{dsn: func() string { return w.pair.dsn(onLeader) }, schema: "calls"}
	defer w.clear()
	defer primary.close()
	if o := primary.run(callFixture); o.code != "" {
		w.t.Fatal(o.text)
	}
	for _, f := range builtins(w.t, w.pair.primary) {
		if f.Callable && !slices.ContainsFunc(f.Arguments, func(typ string) bool { return simpleArguments[typ] == nil }) {
			calls = append(calls, findArguments(f, primary))
		}
	}
	return calls
}

// disguise is an object that contains a call, and the statement that uses it. @ is its name, and %s the call.
type disguise struct {
	definition, use string
	single          bool // it cannot have a subquery
}

var disguises = []disguise{
	{"CREATE VIEW @ AS SELECT %s AS value", "TABLE @", false},
	{"CREATE FUNCTION @() RETURNS text LANGUAGE plpgsql AS $$BEGIN RETURN %s; END$$", "SELECT @()", false},
	{"CREATE FUNCTION @() RETURNS text RETURN %s", "SELECT @()", false},
	{"CREATE FUNCTION @(value text DEFAULT %s) RETURNS text RETURN value", "SELECT @()", true},
	{"CREATE TABLE @ (value text DEFAULT %s)", "INSERT INTO @ DEFAULT VALUES RETURNING value", true},
}

type hiddenCall struct {
	call
	disguise
}

// hide returns each call in each disguise that fits it.
func hide(calls []call) (all []hiddenCall) {
	for _, c := range calls {
		for _, d := range disguises {
			if !d.single || !c.Many {
				all = append(all, hiddenCall{c, d})
			}
		}
	}
	return all
}

// dealHidden takes half of the calls from the families that do more than compute, which would otherwise seldom have their turn.
func (w *world) dealHidden() (hand []hiddenCall) {
	for range hiddenEach / 2 {
		hand = append(hand, w.hidden.deal(w.random), w.delicateCalls.deal(w.random))
	}
	return hand
}

// utterance is a statement about a function.
type utterance struct{ function, sql string }

// callFunctions calls each function directly, and then some within other objects.
func (w *world) callFunctions() {
	if w.calls == nil {
		w.calls = w.findCalls()
		w.hidden.all = hide(w.calls)
		w.delicateCalls.all = slices.DeleteFunc(hide(w.calls), func(h hiddenCall) bool { return !familyOf(h.Name).delicate })
	}
	w.callOnBothPorts(func(*conversation) (uses []utterance) {
		for _, c := range w.calls {
			uses = append(uses, utterance{c.Name, "SELECT " + c.value()})
		}
		return uses
	})
	w.callOnBothPorts(func(owner *conversation) (uses []utterance) {
		for i, h := range w.dealHidden() {
			if p := (play{number: i}); owner.sayAlone(utterance{h.Name, fmt.Sprintf(p.spell(h.definition), h.value())}) {
				uses = append(uses, utterance{h.Name, p.spell(h.use)})
			}
		}
		return uses
	})
}

// callOnBothPorts sends the statements that prepare returns. The follower is first, because the leader's calls write.
func (w *world) callOnBothPorts(prepare func(owner *conversation) []utterance) {
	owner := w.converse(onLeader, "calls", w.random)
	owner.say("the fixture", callFixture)
	uses := prepare(owner)
	owner.close()
	w.regions.settle()
	for _, at := range []place{onFollower, onLeader} {
		c := w.converse(at, "calls", w.random)
		for _, i := range w.random.Perm(len(uses)) {
			c.sayAlone(uses[i])
		}
		c.close()
	}
	w.clear()
}

// sayAlone is say for a statement on which the next ones hardly depend. If a session ends, both begin again.
func (c *conversation) sayAlone(u utterance) bool {
	c.broken, c.transcript = false, nil
	alike := c.say(u.function, u.sql)
	if c.plain.ended() || c.quorate.ended() {
		c.close()
	}
	return alike
}
