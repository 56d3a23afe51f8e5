package state

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqltext"
)

// An event trigger counts for the sessions that may have changed the schema, and for no others.
func TestEventTriggersCountForSchemaChanges(t *testing.T) {
	t.Parallel()
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	postgrestest.Exec(t, conn, `CREATE TABLE grants (command text, comment text); CREATE TABLE tenants (name text);
		CREATE FUNCTION run_grants() RETURNS void LANGUAGE plpgsql AS
			$$DECLARE one text; BEGIN FOR one IN SELECT command FROM grants LOOP EXECUTE one; END LOOP; END$$;
		CREATE FUNCTION give() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN PERFORM run_grants(); END';
		CREATE EVENT TRIGGER give ON ddl_command_end EXECUTE FUNCTION give();
		CREATE FUNCTION pg_catalog.quorate_number_types() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN PERFORM run_grants(); END';
		CREATE EVENT TRIGGER "~quorate_number_types" ON ddl_command_end EXECUTE FUNCTION quorate_number_types();
		CREATE FUNCTION tidy() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN DROP TABLE IF EXISTS scratch; END';
		CREATE EVENT TRIGGER tidy ON table_rewrite EXECUTE FUNCTION tidy();
		CREATE FUNCTION migrate() RETURNS void LANGUAGE sql AS 'CREATE TABLE migrated ()';
		CREATE FUNCTION signed_up() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN EXECUTE format('CREATE SCHEMA %I', NEW.name); RETURN NULL; END$$;
		CREATE TRIGGER signed_up AFTER INSERT ON tenants FOR EACH ROW EXECUTE FUNCTION signed_up();
		CREATE FUNCTION in_c() RETURNS float8 LANGUAGE internal AS 'drandom';
		CREATE FUNCTION harmless() RETURNS text LANGUAGE sql AS 'SELECT comment FROM grants'`)
	survey, err := TakeSurvey(AskerOf(t.Context(), conn))
	if err != nil {
		t.Fatal(err)
	}
	if all := survey.ChangersOfAll(); len(all) > 0 {
		t.Errorf("all sessions end for %q", all)
	}
	var drops sqltext.Calls
	drops.Add(sqltext.SchemaChange)
	if got, want := survey.Changer(&drops), "routine give (of event trigger give)"; got != want {
		t.Errorf("the cause is %q, want %q", got, want)
	}
	for sql, ends := range map[string]bool{
		"SELECT 1": false, "SELECT comment FROM grants": false, "INSERT INTO grants VALUES ('DROP TABLE t')": false, "SELECT harmless()": false,
		"TABLE tenants": false,
		"DROP TABLE t":  true, "SELECT 1 INTO t": true, "DO 'BEGIN CREATE TABLE t (); END'": true, "SELECT migrate()": true, "INSERT INTO tenants VALUES ('a')": true,
		"SELECT in_c()": true,
	} {
		var calls sqltext.Calls
		sqltext.Analyze(sql, false).EachCall(calls.Add)
		if setter, changer := survey.Setter(&calls), survey.Changer(&calls); setter != "" != ends || changer != "" != ends {
			t.Errorf("after %s the setter is %q and the changer %q; want the session to end: %t", sql, setter, changer, ends)
		}
	}
}

// Sessions in a follower ask for their search paths only while a name is ambiguous.
func TestWatchFindsAmbiguousNames(t *testing.T) {
	t.Parallel()
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	var watch Watch
	var last *Survey
	for _, c := range []struct {
		command   string
		renews    bool
		ambiguous int
	}{
		{"CREATE SCHEMA other; CREATE TABLE orders (); CREATE TABLE other.orders (); CREATE UNLOGGED TABLE cache ()", true, 0},
		{"CREATE FUNCTION tell() RETURNS void LANGUAGE sql AS 'NOTIFY a'; CREATE FUNCTION other.tell() RETURNS void LANGUAGE sql AS 'NOTIFY b'", true, 0},
		{"TRUNCATE orders; CREATE TEMP TABLE cache (n int DEFAULT 1)", false, 0},
		{"CREATE TABLE other.cache ()", true, 1},
		{"ALTER TABLE public.cache SET LOGGED", true, 0},
	} {
		postgrestest.Exec(t, conn, c.command)
		now, err := watch.Survey(AskerOf(t.Context(), conn))
		if err != nil {
			t.Fatal(err)
		}
		if ambiguous := len(now.Hazards().Ambiguous()); now != last != c.renews || ambiguous != c.ambiguous {
			t.Errorf("after %s the survey is new: %t, and %d names are ambiguous", c.command, now != last, ambiguous)
		}
		last = now
	}
}
