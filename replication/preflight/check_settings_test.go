package preflight_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/preflight"
)

// found returns the problems that Check finds, by name.
func found(t *testing.T, s *postgres.Server) map[string]preflight.Problem {
	t.Helper()
	_, problems, err := preflight.Check(ctx(t), postgrestest.Connect(t, s, "postgres"), preflight.CheckOptions{})
	if err != nil {
		t.Fatal(err)
	}
	byName := map[string]preflight.Problem{}
	for _, p := range problems {
		byName[p.Name] = p
	}
	return byName
}

// The remedies that check prints for settings work, and at once if a reload is enough.
func TestCheckTellsHowToMendSettings(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"max_prepared_transactions": "5"})
	own := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, own, "ALTER SYSTEM SET full_page_writes = off", "ALTER SYSTEM SET max_slot_wal_keep_size = '1GB'", "SELECT pg_reload_conf()", "SELECT pg_sleep(0.2)")
	problems := found(t, s)
	for _, name := range []string{"full_page_writes", "max_slot_wal_keep_size"} {
		set, then, ok := strings.Cut(problems[name].Mend, ", then ")
		if !ok || then != "SELECT pg_reload_conf()" {
			t.Fatalf("%s: %q", name, problems[name].Mend)
		}
		postgrestest.Exec(t, own, set, then)
	}
	if want := "remove max_prepared_transactions from the server's command line"; !strings.Contains(problems["max_prepared_transactions"].Mend, want) {
		t.Errorf("%+v, want %s", problems["max_prepared_transactions"], want)
	}
	if why := problems["max_prepared_transactions"].Text; !strings.Contains(why, "do not follow the hint of PREPARE TRANSACTION") {
		t.Errorf("PostgreSQL's hint is to raise it, and the check says %q", why)
	}
	postgrestest.Exec(t, own, "SELECT pg_sleep(0.2)")
	if problems = found(t, s); len(problems) != 1 {
		t.Errorf("after mending: %v", problems)
	}
}

// A database that was dumped while its writes were ended is restored with that setting.
func TestCheckOfADatabaseThatIsReadOnly(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, own, `CREATE DATABASE "The Shop"`, `ALTER DATABASE "The Shop" SET default_transaction_read_only = on`,
		"CREATE ROLE report", "ALTER ROLE report SET default_transaction_read_only = on")
	if p, ok := found(t, s)["default_transaction_read_only"]; ok {
		t.Errorf("another database or a role is set so, and told is %+v", p)
	}
	shop := postgrestest.Connect(t, s, "The Shop")
	told := func() (told []preflight.Problem) {
		t.Helper()
		_, problems, err := preflight.Check(ctx(t), shop, preflight.CheckOptions{})
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range problems {
			if p.Name == "default_transaction_read_only" {
				told = append(told, p)
			}
		}
		return told
	}
	problems := told()
	if len(problems) != 1 || problems[0].Fatal || !strings.Contains(problems[0].Text, `"The Shop"`) {
		t.Fatalf("told: %+v", problems)
	}
	runFix(t, shop, problems[0])
	if problems := told(); len(problems) != 0 {
		t.Errorf("after the fix: %+v", problems)
	}
}

// Without event triggers DDL is neither captured nor fenced.
func TestCheckOfEventTriggersThatAreOff(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	postgrestest.Since(t, s, 17)
	own := sidecar(t, s)
	postgrestest.Exec(t, own, "CREATE ROLE hasty", "ALTER ROLE hasty SET event_triggers = off")
	if p := found(t, s)["event_triggers"]; p.Fatal || !strings.Contains(p.Text, "role hasty") {
		t.Errorf("for a role: %+v", p)
	}
	postgrestest.Exec(t, own, "ALTER SYSTEM SET event_triggers = off", "SELECT pg_reload_conf()", "SELECT pg_sleep(0.2)")
	if p := found(t, s)["event_triggers"]; !p.Fatal || !strings.Contains(p.Text, "the server") {
		t.Errorf("by ALTER SYSTEM: %+v", p)
	}
	s = postgrestest.Start(t, map[string]string{"event_triggers": "off"})
	if p := found(t, s)["event_triggers"]; !p.Fatal || !strings.Contains(p.Text, "the server's command line") {
		t.Errorf("on the command line: %+v", p)
	}
}

// If ALTER SYSTEM is forbidden, a region can lead if postgresql.conf makes commits
// wait.
func TestCheckWithoutAlterSystem(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	postgrestest.Since(t, s, 17)
	s = postgrestest.Start(t, map[string]string{"allow_alter_system": "off"})
	if p := found(t, s)["allow_alter_system"]; !p.Fatal {
		t.Errorf("commits wait for nobody: %+v", p)
	}
	s = postgrestest.Start(t, map[string]string{"allow_alter_system": "off", "synchronous_standby_names": "quorate"})
	if problems := found(t, s); len(problems) != 1 || problems["allow_alter_system"].Fatal {
		t.Errorf("commits wait by configuration: %v", problems)
	}
	own := sidecar(t, s)
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	if err := catalog.EnsureSynchronous(ctx(t), own, "quorate"); err != nil {
		t.Error(err)
	}
	for _, on := range []bool{true, false} {
		if err := catalog.SetReadOnlyDefault(ctx(t), own, on); err != nil {
			t.Errorf("default_transaction_read_only %t: %v", on, err)
		}
	}
}

// A login event trigger that writes keeps clients out of followers. The guard that the
// warning names lets them in.
func TestLoginTriggersThatWrite(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	postgrestest.Since(t, s, 17)
	own := sidecar(t, s)
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	open(t, own, 1)
	function := func(body string) string {
		return "CREATE OR REPLACE FUNCTION note_login() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN " + body + " END $$"
	}
	const insert = "INSERT INTO logins VALUES (session_user, now());"
	postgrestest.Exec(t, own, "CREATE TABLE logins (who text, at timestamptz)", function(insert), "CREATE EVENT TRIGGER note ON login EXECUTE FUNCTION note_login()")
	if p := found(t, s)["login_triggers"]; p.Fatal || !strings.Contains(p.Text, "note_login") {
		t.Errorf("told: %+v", p)
	}
	closed(t, own, 2)
	if conn, err := pgx.Connect(ctx(t), s.DSN("postgres")); err == nil {
		conn.Close(ctx(t))
		t.Error("a client got in: the warning is in vain")
	}
	postgrestest.Exec(t, sidecar(t, s), "SELECT 1") // the sidecar gets in
	open(t, own, 3)                                 // where it can be mended
	postgrestest.Exec(t, own, function("BEGIN "+insert+" EXCEPTION WHEN read_only_sql_transaction THEN NULL; END;"))
	closed(t, own, 4)
	postgrestest.Connect(t, s, "postgres")
	if p, ok := found(t, s)["login_triggers"]; ok {
		t.Errorf("guarded, and yet told: %+v", p)
	}
}

// A server's own roles must not be taken for the work of a command that is to be undone.
func TestCheckOfRolesInAnotherEncoding(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own := sidecar(t, s)
	postgrestest.Exec(t, own, "CREATE DATABASE legacy TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'")
	legacy := postgrestest.Connect(t, s, "legacy")
	postgrestest.Exec(t, legacy, "SET client_encoding = UTF8", "CREATE ROLE müller", "ALTER ROLE müller SET search_path = größe",
		"ALTER DATABASE legacy SET search_path = maße", "COMMENT ON DATABASE legacy IS 'für Tests'") // These two are never sent.
	if p := found(t, s)["shared_encoding"]; !p.InService().Fatal || !strings.HasSuffix(p.Text, `role "m\xfcller", setting "search_path"`) {
		t.Errorf("with a name and a setting in LATIN1: %+v", p)
	}
	postgrestest.Exec(t, legacy, "ALTER ROLE müller RESET search_path", "ALTER ROLE müller RENAME TO mueller")
	postgrestest.Exec(t, own, "ALTER ROLE mueller RENAME TO müller")
	if p, is := found(t, s)["shared_encoding"]; is {
		t.Errorf("after the advice was followed: %+v", p)
	}
}
