package state

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/gateway/script"
	"quorate/sidecar/gateway/tracker"
	"quorate/sidecar/postgres/pgwire"
)

var (
	firstSeed = flag.Uint64("state.seed", 1, "the seed of the first generated session")
	seeds     = flag.Uint64("state.seeds", 12, "how many generated sessions there are")
)

// In these statements # stands for a number that differs every time.
var (
	harmless = []string{"SELECT 1", "INSERT INTO public.t VALUES (1)", "INSERT INTO public.t VALUES (NULL)", "UPDATE public.t SET n = 2 WHERE false", "SELECT 1/0", "SHOW work_mem",
		"SET LOCAL work_mem = #", "SET LOCAL app.tenant = 'local #'", "SET LOCAL app.tenant TO DEFAULT", "SET LOCAL ROLE bob", "SELECT set_config('app.tenant', '#', true)",
		"SELECT pg_advisory_xact_lock(1)", "SELECT 'a; SET work_mem = 1'", "CALL public.commits_and_fails()", "CALL public.rolls_back()", ""}
	control = []string{"BEGIN", "BEGIN", "BEGIN", "COMMIT", "COMMIT", "END", "ROLLBACK", "COMMIT AND CHAIN", "ROLLBACK AND CHAIN",
		"SAVEPOINT a", "SAVEPOINT a", `SAVEPOINT "A"`, "ROLLBACK TO a", "ROLLBACK WORK TO SAVEPOINT A", `ROLLBACK TO "A"`, "RELEASE a", `RELEASE SAVEPOINT "A"`}
	repeatable = []string{"SET app.tenant = '#'", "SET app.tenant = '#'", `set /* local */ session "App".tenant to 'Müller #'`, "SELECT set_config('app.tenant', '#', false)", "RESET app.tenant",
		"SET app.tenant TO DEFAULT", "SET app.n = #", "RESET app.n", "SET local.n = #", "SET work_mem = #", "SET sort_mem = #", "SET work_mem = 'none'", "RESET work_mem",
		"SELECT pg_catalog.set_config('work_mem', '#'::text, false) AS w, set_config('app.n', NULL, false)", "SET statement_timeout = '#s'", "SET jit = off", "SET search_path = s#, \"$user\"", "SET SCHEMA 's#'",
		"SET TIME ZONE 'Asia/Tokyo'", "SET timezone = 'Europe/Rome'", "RESET TIME ZONE", "SET DateStyle = 'SQL, DMY'", "SET DateStyle = 'ISO'", "SET application_name='web#'", "SET client_encoding = 'utf-8'",
		"SET standard_conforming_strings = off", "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ, NOT DEFERRABLE",
		"SET SESSION CHARACTERISTICS AS TRANSACTION READ WRITE ISOLATION LEVEL READ COMMITTED",
		"SET ROLE ann", "SET ROLE bob", "SET ROLE NONE", "RESET ROLE", "SELECT set_config('role', 'bob', false)", "SET SESSION AUTHORIZATION ann", "RESET SESSION AUTHORIZATION",
		"RESET ALL", "RESET ALL", "DISCARD ALL", "DISCARD ALL", "DISCARD TEMP", "DEALLOCATE ALL", "DEALLOCATE a", "DEALLOCATE PREPARE setter", "CLOSE ALL", "UNLISTEN *", "SELECT pg_advisory_unlock_all()",
		"SELECT pg_advisory_unlock_all();\nCLOSE ALL;\nUNLISTEN *;\nRESET ALL;"}
	withParameter = []string{"SELECT set_config('app.tenant', $1, false)", "SELECT set_config('app.tenant', $1::text, false)", "SELECT set_config('app.tenant', $1, true)", "SELECT $1::text"}
	others        = []string{"SET DateStyle = 'YMD'", "SET DateStyle = German", `SET app.tenant = 'a\b#'`, "SET app.tenant FROM CURRENT", "SET LOCAL app.n# = 1", "SET client_encoding = latin1",
		`SELECT pg_catalog."set_config"('app.n', '#', NOT true)`, `SELECT U&"set\005fconfig"('work_mem', '#', false)`, "SELECT set_config('app.tenant', '#', false) WHERE false",
		"UPDATE pg_settings SET setting = # WHERE name = 'work_mem'", "SELECT query_to_xml('SELECT set_con' || 'fig(''work_mem'', ''#'', false)', true, true, '')",
		"DO $$BEGIN SET work_mem = #; END$$", "SELECT pg_advisory_lock(#)", "SELECT PG_TRY_ADVISORY_LOCK_SHARED(#)", "CREATE TEMP TABLE t# ()", "SELECT 1 INTO TEMP t#",
		"WITH w AS (SELECT 1) SELECT * INTO pg_temp.t# FROM w", "EXPLAIN ANALYZE CREATE TEMP TABLE t# AS SELECT 1", "DECLARE c# CURSOR WITH HOLD FOR SELECT 1", "LISTEN c#",
		"PREPARE p# AS SELECT 1", "PREPARE setter AS SELECT set_config('work_mem', $1, false)", "EXECUTE setter('#')", "EXECUTE a", "FETCH p",
		"PREPARE b AS SELECT set_config('work_mem', (# + nextval('public.counter'))::text, false)", "SELECT 'a'::public.mood, #"}
)

// observe shows what a session has, without the help of Read. Only app.tenant is made locally after its first use, and
// may then be empty instead of missing.
const observe = `SELECT name, current_setting(name, true) IS NULL, current_setting(name, true) FROM unnest('{work_mem, statement_timeout, jit, search_path, timezone, datestyle,
		application_name, client_encoding, standard_conforming_strings, default_transaction_isolation, default_transaction_read_only, default_transaction_deferrable,
		role, session_authorization, app.n, local.n}'::text[]) name
	UNION ALL SELECT 'app.tenant', false, coalesce(current_setting('app.tenant', true), '')
	UNION ALL SELECT name, from_sql, CASE WHEN from_sql OR name = ANY ($1::text[]) THEN '' ELSE statement END FROM pg_prepared_statements
	UNION ALL SELECT 'lock', false, '' FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory'
	UNION ALL SELECT 'cursor', false, name FROM pg_cursors WHERE is_holdable
	UNION ALL SELECT 'channel', false, c FROM pg_listening_channels() c
	UNION ALL SELECT 'table', false, relname FROM pg_class WHERE relnamespace = pg_my_temp_schema()
	ORDER BY 1, 3`

// At any moment of a generated session, the tracker calls the state unread, or a new session that is given the state has
// what the old one has after a ROLLBACK.
func TestRestoredStateIsTheServers(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t, nil)
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE ROLE bob", "CREATE ROLE ann IN ROLE bob", "CREATE SEQUENCE counter", "CREATE TYPE mood AS ENUM ('a')",
		"CREATE UNLOGGED TABLE t (n int)", "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN RAISE 'too late'; END$$", "GRANT ALL ON t, counter TO PUBLIC",
		"CREATE CONSTRAINT TRIGGER fails_at_commit AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.n IS NULL) EXECUTE FUNCTION refuse()",
		"CREATE PROCEDURE commits_and_fails() LANGUAGE plpgsql AS $$BEGIN COMMIT; RAISE 'too late'; END$$", "CREATE PROCEDURE rolls_back() LANGUAGE plpgsql AS $$BEGIN ROLLBACK; END$$")
	connect := func() net.Conn { return postgrestest.Socket(t, postgrestest.Connect(t, server, "postgres")) }
	fresh := func(name string) *session {
		s := &session{T: t, connect: connect, conn: connect(), state: New(), track: tracker.New(tracker.Options{Writes: true, Keeps: true}), history: []string{name}}
		s.track.Greeted(slices.Concat(pgwire.Frame('S', []byte("client_encoding\x00UTF8\x00")), pgwire.Frame('S', []byte("server_encoding\x00UTF8\x00"))))
		return s
	}
	for _, story := range stories {
		s := fresh("a story")
		for _, request := range story.requests {
			if request == nil {
				s.read()
			} else {
				s.send(request)
			}
		}
		if s.track.Unread() == story.followed {
			s.fail("unread is %v", s.track.Unread())
		}
		s.compare()
		s.conn.Close()
	}
	compared, changed := 0, 0
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		s, r := fresh(fmt.Sprintf("replay: -state.seed=%d -state.seeds=1", seed)), rand.New(rand.NewPCG(seed, 1))
		for n := range 120 {
			s.send(generate(r, 1000+10*n, s.track.Status() == tracker.Failed))
			if r.IntN(5) == 0 {
				s.compare()
			}
			if s.track.Unread() && s.track.Idle() {
				s.read()
			}
		}
		compared, changed = compared+s.compared, changed+s.changed
		s.conn.Close()
	}
	if t.Logf("%d comparisons, %d with settings that were not read", compared, changed); changed < 4*int(*seeds) && *seeds >= 12 {
		t.Error("too few states were known")
	}
}

type request = []pgproto3.FrontendMessage

func simple(texts ...string) (all []request) {
	for _, text := range texts {
		all = append(all, request{&pgproto3.Query{String: text}})
	}
	return all
}

func pipeline(texts ...string) []request {
	var r request
	for _, text := range texts {
		r = append(r, &pgproto3.Parse{Query: text}, &pgproto3.Bind{}, &pgproto3.Execute{})
	}
	return []request{append(r, &pgproto3.Sync{})}
}

// stories are what pools send, and sequences that chance seldom finds. At a nil request the state is read.
var stories = []struct {
	followed bool
	requests []request
}{
	{true, simple("SET app.tenant = 'a'; SET ROLE ann", "SELECT pg_advisory_unlock_all();\nCLOSE ALL;\nUNLISTEN *;\nRESET ALL;")},
	{true, simple("SET ROLE ann; SET app.n = 1", "SET SESSION AUTHORIZATION DEFAULT;RESET ALL;CLOSE ALL;UNLISTEN *;SELECT pg_advisory_unlock_all();DISCARD SEQUENCES;DISCARD TEMP")},
	{true, simple(`SET application_name='web';SET client_encoding='''utf-8''';SET DateStyle='ISO, DMY';SET TimeZone='Asia/Tokyo';`)},
	{true, simple("SET app.tenant = 'a'", "BEGIN", "SET app.tenant = 'b'", "SELECT 1/0", "COMMIT")},
	{true, simple("BEGIN; SAVEPOINT a; SET app.n = 1; SAVEPOINT a; SET app.tenant = 'b'; RELEASE a; ROLLBACK TO a; SET work_mem = 200; SAVEPOINT a; RESET work_mem; ROLLBACK TO a; COMMIT")},
	{true, slices.Concat(pipeline("SET extra_float_digits = 3", "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY"), pipeline("DISCARD ALL", "SELECT 1/0"))},
	{true, []request{{&pgproto3.Parse{Name: "a", Query: withParameter[0]}, &pgproto3.Sync{}}, {&pgproto3.Parse{Name: "a", Query: "SELECT $1::text"}, &pgproto3.Sync{}},
		{&pgproto3.Bind{PreparedStatement: "a", ParameterFormatCodes: []int16{1}, Parameters: [][]byte{[]byte("b")}}, &pgproto3.Execute{MaxRows: 1}, &pgproto3.Sync{}}}},
	{false, simple("SET app.tenant = 'a'", "BEGIN; SET LOCAL app.tenant TO DEFAULT; RESET ALL; COMMIT")},
	{true, simple("SET DateStyle = 'SQL, DMY'", "SET DateStyle = postgres", "SET DateStyle='ISO';")},
	{false, simple("BEGIN; SET LOCAL DateStyle = 'YMD'; SET DateStyle = 'SQL'; COMMIT")},
	{false, simple("INSERT INTO t VALUES (NULL); SET app.n = 1")},
	{false, slices.Concat(simple("DO $$BEGIN PREPARE enter AS SELECT set_config('app.tenant', $1, false); END$$", "EXECUTE enter('a')"), []request{nil}, simple("EXECUTE enter('b')"))},
	{false, pipeline("SET app.tenant = 'a'", "CALL commits_and_fails()")},
	{false, []request{{&pgproto3.Query{String: "BEGIN"}}, {&pgproto3.Parse{Query: repeatable[3]}, &pgproto3.Bind{DestinationPortal: "p"}, &pgproto3.Sync{}}, {&pgproto3.Query{String: "FETCH p; COMMIT"}}}},
}

func choose[T any](r *rand.Rand, options ...T) T { return options[r.IntN(len(options))] }

// generate returns a query string or a pipeline of up to three statements.
func generate(r *rand.Rand, number int, failed bool) (messages request) {
	var texts []string
	for i := range choose(r, 1, 1, 1, 2, 3) {
		kind := choose(r, harmless, harmless, control, control, control, control, repeatable, repeatable, repeatable, repeatable, repeatable)
		if r.IntN(16) == 0 {
			kind = others
		}
		if failed && i == 0 && r.IntN(4) > 0 {
			kind = []string{"COMMIT", "ROLLBACK", "ROLLBACK TO a", "ROLLBACK TO a", `ROLLBACK TO "A"`}
		}
		texts = append(texts, strings.ReplaceAll(choose(r, kind...), "#", fmt.Sprint(number+i)))
	}
	if failed && r.IntN(2) == 0 {
		return pipeline(texts...)[0]
	}
	if failed || r.IntN(2) == 0 {
		return simple(strings.Join(texts, "; "))[0]
	}
	for _, text := range texts {
		name, portal := choose(r, "", "", "a", "b"), choose(r, "", "", "", "p")
		if name != "" && slices.Contains(control, text) {
			name = "c" // PostgreSQL can end a session that runs such a statement by EXECUTE
		}
		bind := &pgproto3.Bind{DestinationPortal: portal, PreparedStatement: name}
		if r.IntN(6) == 0 {
			text, bind.Parameters = choose(r, withParameter...), [][]byte{choose(r, nil, []byte{}, fmt.Append(nil, number), fmt.Append(nil, "é", number))}
		}
		all := request{&pgproto3.Close{ObjectType: 'S', Name: name}, &pgproto3.Parse{Name: name, Query: text}, bind, &pgproto3.Execute{Portal: portal, MaxRows: choose[uint32](r, 0, 1)}}
		messages = append(messages, choose(r, all, all, all, all, all[1:], all[2:], all[2:], all[:1], all[:2], all[:3], all[3:])...)
	}
	return append(messages, &pgproto3.Sync{})
}

// session is a client's, with what its gateway would know.
type session struct {
	*testing.T
	connect func() net.Conn
	conn    net.Conn
	track   *tracker.Tracker
	history []string

	state             *State
	immovable         bool
	compared, changed int
}

func (s *session) fail(format string, args ...any) {
	s.Helper()
	s.Fatalf("%s\n%s", strings.Join(s.history, "\n"), fmt.Sprintf(format, args...))
}

func (s *session) send(messages request) {
	var encoded script.Script
	for _, m := range messages {
		encoded.Add(m)
		s.history = append(s.history, fmt.Sprintf("  %T%+[1]v", m))
	}
	s.track.Sent(encoded.Messages)
	if _, err := s.conn.Write(encoded.Messages); err != nil {
		s.fail("%v", err)
	}
	for s.track.Due() {
		kind, body, err := pgwire.ReadMessage(s.conn, tracker.WholeMax)
		if err != nil {
			s.fail("%v", err)
		}
		if kind == pgwire.ErrorResponse {
			s.history = append(s.history, "    error "+pgwire.ErrorCode(body))
		}
		for rest, e := pgwire.Frame(kind, body), tracker.Await; e == tracker.Await; s.track.Awaited() {
			_, rest, e = s.track.Received(rest)
		}
	}
}

func (s *session) read() {
	was, err := Read(s.conn, &Question{User: "postgres", Names: s.track.Usage().Names, Types: s.track.KnownTypes()})
	if was == nil || script.IsSQLState(err) {
		s.fail("%v", err)
	}
	s.state, s.immovable, s.history = was, err != nil || was.Listens(), append(s.history, "read")
	was.Remember(s.track, err != nil)
}

// compare restores the state in a new session, if the gateway would. It rolls the old one's transaction back.
func (s *session) compare() {
	if s.track.Unread() || s.immovable {
		return
	}
	now := s.state.After(s.track)
	next := &routing.Backend{Conn: s.connect()}
	defer next.Conn.Close()
	_, err := now.Restore(next, s.track.KnownTypes())
	if err != nil {
		s.fail("restore: %v", err)
	}
	if s.compared++; len(s.track.Changes().Settings) > 0 {
		s.changed++
	}
	if s.track.Status() != tracker.Idle {
		s.send(simple("ROLLBACK")[0])
	}
	var deferred []string
	for name := range now.Deferred {
		deferred = append(deferred, name)
	}
	var seen [2][][]string
	for i, conn := range []routing.Conn{s.conn, next.Conn} {
		var request script.Script
		request.Run(observe, array(deferred))
		if seen[i], _, err = request.Send(conn); err != nil {
			s.fail("%v", err)
		}
	}
	if !reflect.DeepEqual(seen[0], seen[1]) {
		s.fail("the old session has %q\nthe new one has     %q", seen[0], seen[1])
	}
}
