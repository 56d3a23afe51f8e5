package gateway

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqltext"
	"quorate/test/eventually"
)

func shown(t *testing.T, conn *pgx.Conn, expression string) string {
	t.Helper()
	var value string
	if err := conn.QueryRow(t.Context(), "SELECT "+expression, pgx.QueryExecModeExec).Scan(&value); err != nil {
		return fmt.Sprint(err, " ", detail(err))
	}
	return value
}

// No reading of the state helps here: the gateway could not make one.
func testKeptPools(t *testing.T, s *keptScene) {
	postgrestest.Exec(t, s.admin, "REVOKE SELECT ON pg_locks FROM PUBLIC")
	defer postgrestest.Exec(t, s.admin, "GRANT SELECT ON pg_locks TO PUBLIC")
	const has = "concat_ws(' ', current_setting('app.tenant'), current_user)"
	bound := s.client()
	if _, err := bound.Exec(t.Context(), "SELECT set_config('app.tenant', $1, false)", "north"); err != nil {
		t.Fatal(err)
	}
	reset := s.client("SET app.tenant = 'north'; SET ROLE boss", "SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL;")
	discarded := s.client("SET app.tenant = 'north'; SET ROLE boss", "DISCARD ALL")
	lost := s.client("SET app.tenant = 'north'", "BEGIN", "SET app.tenant = 'south'")
	s.failOver(false)
	postgrestest.Exec(t, lost, "ROLLBACK")
	for conn, want := range map[*pgx.Conn]string{bound: "north client", reset: " boss", discarded: " client", lost: "north client"} {
		if got := shown(t, conn, has); got != want {
			t.Errorf("a session has %q, want %q", got, want)
		}
	}

	// A SET that is sent again counts, and so does one whose COMMIT the log has.
	for _, c := range []struct {
		before  []string
		passes  int
		request string
	}{{nil, -1, "SET app.tenant = 'east'"}, {[]string{"BEGIN", "SET app.tenant = 'east'", "INSERT INTO written VALUES (1)"}, 0, "COMMIT"}} {
		conn := s.client(c.before...)
		if err := s.loseDuring(conn, c.passes, c.request); err != nil {
			t.Fatalf("%s: %v", c.request, err)
		}
		s.awaitRecovered()
		if s.failOver(false); shown(t, conn, has) != "east client" {
			t.Errorf("after %s a session has %q", c.request, shown(t, conn, has))
		}
	}
}

// loseDuring has the leader fail in a request; see link.passes.
func (s *keptScene) loseDuring(conn *pgx.Conn, passes int, request string) error {
	s.awaitRecovered()
	reached, answered := s.link.arm(passes), make(chan error)
	go func() {
		_, err := conn.Exec(context.Background(), request)
		answered <- err
	}()
	<-reached
	s.failOver(false)
	return <-answered
}

func testKeptVerdictFirst(t *testing.T, s *keptScene) {
	const change = "CREATE TEMP TABLE mine ()"
	conn := s.client("BEGIN", change, "INSERT INTO written VALUES (1)")
	if err := s.loseDuring(conn, 0, "COMMIT"); err != nil {
		t.Errorf("a COMMIT that the log has gets %v", err)
	}
	if got := shown(t, conn, "1"); !conn.IsClosed() || !strings.Contains(got, "changed its state") {
		t.Errorf("the session without its table gets %s", got)
	}
	conn = s.client(change)
	s.awaitRead()
	err := s.loseDuring(conn, -1, "INSERT INTO written VALUES (1)")
	if got := fmt.Sprint(err, detail(err)); !conn.IsClosed() || !strings.Contains(got, "was not committed") || !strings.Contains(got, "temporary") {
		t.Errorf("a request that the log lacks gets %s", got)
	}
}

func testKeptCalls(t *testing.T, s *keptScene) {
	long := strings.Repeat("tenant_", 10)
	define := func(name, body string) {
		postgrestest.Exec(t, s.admin, "CREATE OR REPLACE FUNCTION calls."+name+"() RETURNS void LANGUAGE plpgsql AS $$BEGIN "+body+"; END$$")
	}
	const sets, rests = "SET work_mem = '7MB'", "NULL"
	postgrestest.Exec(t, s.admin, "CREATE SCHEMA calls", "GRANT USAGE ON SCHEMA calls TO PUBLIC")
	defer postgrestest.Exec(t, s.admin, "DROP SCHEMA calls CASCADE")
	for name, body := range map[string]string{long: sets, "wrapped": "PERFORM calls." + long + "()", "wähle": sets, "zähle": rests, "later": rests, "earlier": sets, "among_many": sets,
		"counts": "EXECUTE 'UPDATE ' || 'written' || ' SET n = 1 WHERE false'"} {
		define(name, body)
	}
	for head, command := range map[string]string{"runs(n int, what text)": "'SELECT ' || what", "numbered(text, OUT n int)": "format('SELECT %s', $1)",
		"quotes(n int, what text, whole regclass)": "format('SELECT %L FROM %s LIMIT %s', what, whole, n)"} {
		if !strings.Contains(head, "OUT") {
			head += " RETURNS void"
		}
		postgrestest.Exec(t, s.admin, "CREATE FUNCTION calls."+head+" LANGUAGE plpgsql AS $$BEGIN EXECUTE "+command+"; END$$")
	}
	goesOn := map[string]bool{"SELECT 'calls.wrapped()' /* wrapped() */, 1 AS wrapped": true, "SELECT calls.zähle()": true, "SELECT calls.counts()": true,
		"SELECT calls." + long + "()": false, "SELECT calls.wrapped()": false, "SELECT calls.wähle()": false, "SELECT calls.earlier()": false,
		"SELECT calls.runs(1, 'calls.wrapped()')": false, "SELECT calls.numbered('calls.wrapped()')": false, "SELECT calls.quotes(1, 'calls.wrapped()', 'written')": true}
	conns := map[string]*pgx.Conn{"replaced later": s.client(), "a routine that came and went": s.client()}
	for sql := range goesOn {
		conns[sql] = s.client(sql)
	}
	if _, err := conns["replaced later"].Prepare(t.Context(), "later", "SELECT calls.later()"); err != nil {
		t.Fatal(err)
	}

	// More names than a session could keep, of which the gateway forgets those that are no routine's.
	conns["many"], conns["many and a call"], goesOn["many"] = s.client(), s.client("SELECT calls.among_many()"), true
	for round := range 2 {
		var text strings.Builder
		for n := range 70_000 {
			fmt.Fprintf(&text, "t.c%d_%d,", round, n)
		}
		for _, name := range []string{"many", "many and a call"} {
			if _, err := conns[name].Exec(t.Context(), "SELECT no such "+text.String()); code(err) != "42601" {
				t.Fatal(err)
			}
		}
		s.awaitSessions(func(one *session) bool { return !one.track.Crowded() })
	}

	define("later", sets)
	postgrestest.Exec(t, conns["replaced later"], "later")
	s.awaitSurvey("earlier", true)
	define("fleeting", sets)
	postgrestest.Exec(t, conns["a routine that came and went"], "SELECT calls.fleeting()")
	s.awaitSurvey("fleeting", true)
	conns["as without a database"] = s.client("SELECT calls.earlier(), abs(1)")
	define("earlier", rests)
	postgrestest.Exec(t, s.admin, "DROP FUNCTION calls.fleeting")
	s.awaitSurvey("earlier", false)
	s.awaitSurvey("fleeting", false)
	s.awaitSessions(func(one *session) bool {
		if one.track.Usage().Calls.Has("abs") {
			one.keeping.formerChanger = "" // which only a gateway's own database tells it
		}
		return true
	})
	conns["after the change"], goesOn["after the change"] = s.client("SELECT calls.earlier()"), true
	define("brand_new", sets)
	conns["created just before"] = s.client("SELECT calls.brand_new()")
	s.failOver(false)
	for name, conn := range conns {
		if got := shown(t, conn, "1"); (got == "1") != goesOn[name] || got != "1" && !strings.Contains(got, "may have changed it unseen") {
			t.Errorf("%s: the session gets %s", name, got)
		}
	}
}

// awaitSurvey waits until both gateways know whether a routine changes sessions.
func (s *keptScene) awaitSurvey(routine string, changes bool) {
	s.t.Helper()
	var calls sqltext.Calls
	calls.Add(sqltext.NameOf(routine))
	knows := func(region string) bool {
		last := s.gateways[region].first.routines.Load()
		return last != nil && (last.Changer(&calls) != "") == changes
	}
	eventually.True(s.t, time.Minute, "the gateways notice a change of "+routine, func() bool {
		return knows(s.leads) && knows(s.follower())
	})
}

// configure changes a default of a server, and returns when new sessions have it.
func configure(t *testing.T, admin *pgx.Conn, setting, value string) (undo func()) {
	change := func(command, value string) {
		postgrestest.Exec(t, admin, command, "SELECT pg_reload_conf()")
		eventually.True(t, time.Minute, "the setting "+setting+" becomes "+value, func() bool {
			return shown(t, admin, "current_setting('"+setting+"')") == value
		})
	}
	old := shown(t, admin, "current_setting('"+setting+"')")
	change(fmt.Sprintf("ALTER SYSTEM SET %s = '%s'", setting, value), value)
	return func() { change("ALTER SYSTEM RESET "+setting, old) }
}

const zoneAndStyle = "current_setting('TimeZone') || ' ' || current_setting('IntervalStyle')"

// An idle session is not told of a reload, so to its client the next server has other defaults.
func testKeptDefaults(t *testing.T, s *keptScene) {
	idle, told := s.client(), s.client()
	want := shown(t, idle, zoneAndStyle)
	defer configure(t, s.admin, "TimeZone", "Asia/Tokyo")()
	defer configure(t, s.admin, "IntervalStyle", "iso_8601")()
	eventually.True(t, time.Minute, "the session has the new defaults or ends", func() bool {
		return shown(t, told, zoneAndStyle) == "Asia/Tokyo iso_8601" || told.IsClosed()
	})
	s.failOver(false)
	postgrestest.Exec(t, idle, "RESET ALL")
	if got := shown(t, idle, zoneAndStyle); got != want {
		t.Errorf("a session has %s, and had %s", got, want)
	}
	if got := shown(t, told, zoneAndStyle); got != "Asia/Tokyo iso_8601" {
		t.Errorf("a session that had got the new defaults has %s", got)
	}
}

func testMovedDefaults(t *testing.T, all *regions) {
	all.elect("r1")
	defer configure(t, postgrestest.Connect(t, all.servers["r2"], "app"), "TimeZone", "Asia/Tokyo")()
	conn := connect(t, all.dsn("r1", "client:secret", ""))
	want := shown(t, conn, zoneAndStyle)
	all.transfer(t, "r1", "r2", false)
	postgrestest.Exec(t, conn, "RESET ALL")
	if got := shown(t, conn, zoneAndStyle); got != want {
		t.Errorf("a session has %s, and had %s", got, want)
	}
}
