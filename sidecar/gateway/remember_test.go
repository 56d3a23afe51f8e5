package gateway

import (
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
	"quorate/sidecar/pgwire"
)

var (
	harmlessStatements = []string{"SELECT 1", "INSERT INTO t VALUES (1)", "WITH w AS (SELECT 1) INSERT INTO t SELECT * FROM w", "UPDATE t SET n = 2 WHERE false", "BEGIN", "COMMIT", "ROLLBACK",
		"SET LOCAL work_mem = '3MB'", "SELECT set_config('work_mem', '2MB', true)", "SELECT pg_advisory_xact_lock(1)", "SELECT 1/0", "SELECT 'a; SET work_mem = 1'", "SHOW work_mem"}
	// The number in each differs every time.
	changingStatements = []string{"SET work_mem = %d", "set /* local */ session work_mem to %d", "SET app.n = %d", "SET local.n = %d", "SET LOCAL app.n%d = 1", "SELECT 1; SET work_mem = %d", "-- %d\nRESET ALL",
		"SELECT set_config('work_mem', '%d', false)", `SELECT pg_catalog."set_config"('app.n', '%d', NOT true)`, `SELECT U&"set\005fconfig"('work_mem', '%d', false)`,
		"UPDATE pg_settings SET setting = %d WHERE name = 'work_mem'", "SELECT query_to_xml('SELECT set_con' || 'fig(''work_mem'', ''%d'', false)', true, true, '')",
		"DO $$BEGIN SET work_mem = %d; END$$", "SELECT pg_advisory_lock(%d)", "SELECT PG_TRY_ADVISORY_LOCK_SHARED(%d)", "SELECT pg_advisory_unlock_all(), %d", "CREATE TEMP TABLE t%d ()",
		"SELECT 1 INTO TEMP t%d", "WITH w AS (SELECT 1) SELECT * INTO pg_temp.t%d FROM w", "EXPLAIN ANALYZE CREATE TEMP TABLE t%d AS SELECT 1", "DECLARE c%d CURSOR WITH HOLD FOR SELECT 1",
		"LISTEN c%d", "PREPARE p%d AS SELECT 1", "PREPARE setter AS SELECT set_config('work_mem', $1, false), %d", "EXECUTE setter('%d')", "EXECUTE a -- %d",
		"PREPARE b AS SELECT set_config('work_mem', (%d + nextval('counter'))::text, false)", "DEALLOCATE ALL -- %d",
		"DISCARD ALL -- %d", "DISCARD ALL -- %d", "DISCARD ALL -- %d", "SET ROLE pg_monitor -- %d", "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE -- %d", "SELECT 'a'::mood, %d"}
)

// After each generated step the tracker says that the session's state is unread, or the server has what the gateway
// would give to the next one.
func TestUnreadIsNeverWrong(t *testing.T) {
	t.Parallel()
	server := postgrestest.Start(t, nil)
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE UNLOGGED TABLE t (n int)", "CREATE SEQUENCE counter", "CREATE TYPE mood AS ENUM ('a')")
	compared := 0
	for seed := *firstSeed; seed < *firstSeed+max(1, *seeds/4); seed++ {
		conn := postgrestest.Socket(t, postgrestest.Connect(t, server, "postgres"))
		compared += compareRemembered(t, conn, seed)
		conn.Close()
	}
	if *seeds >= 60 && compared < 200 {
		t.Errorf("the state was known after only %d steps", compared)
	}
}

func compareRemembered(t *testing.T, conn net.Conn, seed uint64) (compared int) {
	r, track := rand.New(rand.NewPCG(seed, 1)), tracker.New(tracker.Options{Writes: true, Keeps: true})
	history := []string{fmt.Sprintf("replay: -gateway.seed=%d -gateway.seeds=1", seed)}
	read := func() (*state, []tracker.Statement, string) {
		s := &state{}
		rows, _, err := s.ask(conn, &question{user: "postgres", types: track.KnownTypes()}, customNames(track.Usage().Names))
		if err != nil {
			t.Fatalf("%v\n%s", err, strings.Join(history, "\n"))
		}
		obstacle := fmt.Sprint(s.take(rows))
		s.reported, s.place = nil, routing.Place{}
		return s, s.takeStatements(), obstacle
	}
	texts := func(statements []tracker.Statement) (all []string) {
		for _, s := range statements {
			all = append(all, s.Name+": "+s.Text)
		}
		slices.Sort(all)
		return all
	}
	remembered, _, obstacle := read()
	for n := range 80 {
		sql, name := choose(r, harmlessStatements...), choose(r, "", "a", "b")
		if r.IntN(3) == 0 {
			sql = fmt.Sprintf(choose(r, changingStatements...), 100+n)
		}
		run := []pgproto3.FrontendMessage{&pgproto3.Bind{PreparedStatement: name}, &pgproto3.Execute{}, &pgproto3.Sync{}}
		prepare := []pgproto3.FrontendMessage{&pgproto3.Close{ObjectType: 'S', Name: name}, &pgproto3.Parse{Name: name, Query: sql}}
		step := choose(r, []pgproto3.FrontendMessage{&pgproto3.Query{String: sql}}, []pgproto3.FrontendMessage{&pgproto3.Query{String: sql}},
			slices.Concat(prepare, run), slices.Concat(prepare, run[2:]), slices.Concat(prepare[1:], run), slices.Concat(prepare[:1], run[2:]), run)
		var request script.Script
		for _, m := range step {
			request.Add(m)
			history = append(history, fmt.Sprintf("  %T%+[1]v", m))
		}
		track.Sent(request.Messages)
		if _, err := conn.Write(request.Messages); err != nil {
			t.Fatal(err)
		}
		for track.Due() {
			kind, body, err := pgwire.ReadMessage(conn, tracker.WholeMax)
			if err != nil {
				t.Fatal(err)
			}
			for rest, e := pgwire.Frame(kind, body), tracker.Await; e == tracker.Await; track.Awaited() {
				_, rest, e = track.Received(rest)
			}
		}
		if !track.Idle() {
			continue
		}
		now, statements, nowObstacle := read()
		if track.Unread() {
			remembered, obstacle = now, nowObstacle
			track.Read(statements)
			continue
		}
		if compared++; !reflect.DeepEqual(now.comparable(), remembered.comparable()) || nowObstacle != obstacle || !slices.Equal(texts(statements), texts(track.Statements())) {
			t.Fatalf("the server has %+v %q %s\nthe gateway  %+v %q %s\n%s", now, texts(statements), nowObstacle, remembered, texts(track.Statements()), obstacle, strings.Join(history, "\n"))
		}
	}
	return compared
}

// comparable returns the state without what depends on the order of the server's rows.
func (s state) comparable() any {
	lines := []string{s.timeout, s.jit, s.defaults, s.types, s.takes}
	for _, list := range []any{s.settings, s.channels, s.prepared, s.unset} {
		for _, element := range reflect.ValueOf(list).Seq2() {
			lines = append(lines, fmt.Sprint(element))
		}
	}
	slices.Sort(lines)
	return lines
}
