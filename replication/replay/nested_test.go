package replay

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// catalogOf describes the relations of all the application's schemas, with their indexes and constraints.
func catalogOf(t testing.TB, conn *pgx.Conn) string {
	t.Helper()
	return one[string](t, conn, `
		SELECT coalesce(string_agg(concat_ws(' ', n.nspname, c.relname, c.relkind, c.relacl, obj_description(c.oid, 'pg_class'),
		           (SELECT string_agg(a.attname || ':' || a.atttypid::regtype, ',' ORDER BY a.attnum) FROM pg_attribute a
		             WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND c.relkind NOT IN ('i', 'I')),
		           (SELECT concat_ws(' ', pg_get_indexdef(c.oid), 'valid', i.indisvalid, 'live', i.indislive) FROM pg_index i WHERE i.indexrelid = c.oid),
		           (SELECT concat_ws(' ', 'of', h.inhparent::regclass, 'pending', h.inhdetachpending) FROM pg_inherits h WHERE h.inhrelid = c.oid),
		           (SELECT string_agg(concat_ws(' ', k.conname, pg_get_constraintdef(k.oid), k.coninhcount, obj_description(k.oid, 'pg_constraint')), ',' ORDER BY k.conname)
		              FROM pg_constraint k WHERE k.conrelid = c.oid AND k.contype <> 'n')), E'\n' ORDER BY n.nspname, c.relname), '')
		  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname !~ '^(pg_|quorate|information_schema)'`)
}

// agree replays what the leader has done, and compares the catalogs.
func (p *pair) agree(s *Session, after string) {
	p.t.Helper()
	for _, tx := range p.transactions() {
		p.apply(s, []Transaction{tx})
	}
	if want, got := catalogOf(p.t, p.source), catalogOf(p.t, p.target); want != got {
		p.t.Fatalf("after %s the follower has\n%s\nwant\n%s", after, got, want)
	}
}

// agreeAfter runs each statement in a session of the leader, and then calls agree.
func (p *pair) agreeAfter(s *Session, client *pgx.Conn, statements ...string) {
	p.t.Helper()
	for _, sql := range statements {
		postgrestest.Exec(p.t, client, sql)
		p.agree(s, sql)
	}
}

// failsWith runs a statement that must fail with a code.
func failsWith(t testing.TB, conn *pgx.Conn, code, sql string) *pgconn.PgError {
	t.Helper()
	_, err := conn.Exec(t.Context(), sql)
	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || pg.Code != code {
		t.Fatalf("%s: got %v, want %s", sql, err, code)
	}
	return pg
}

// The leader looks names up as the client's session has: in the schema of its role, and in none that it may not use.
func TestNamesOfTheClient(t *testing.T) {
	p, s := installed(t)
	role := `"Own, ` + p.sourceDB + `"`
	postgrestest.Exec(t, postgrestest.Connect(t, p.server, "postgres"), "CREATE ROLE "+role)
	p.agreeAfter(s, p.source, "CREATE SCHEMA AUTHORIZATION "+role, "CREATE SCHEMA shut", "CREATE TABLE shut.two (id int)", "CREATE TABLE shut.kept (id int)")
	client := postgrestest.Connect(t, p.server, p.sourceDB)
	p.agreeAfter(s, client, "SET ROLE "+role,
		"CREATE TABLE events (year int CHECK (year > 0), month int, PRIMARY KEY (year, month)) PARTITION BY LIST (year)",
		"CREATE TABLE position PARTITION OF events FOR VALUES IN (1) PARTITION BY LIST (month); CREATE TABLE leaf PARTITION OF position FOR VALUES IN (1)",
		"CREATE TABLE two PARTITION OF events (CONSTRAINT implied CHECK (year = 2)) FOR VALUES IN (2); COMMENT ON CONSTRAINT implied ON two IS 'stays'",
		`CREATE TABLE "3" PARTITION OF events FOR VALUES IN (3); CREATE TABLE finalize PARTITION OF events FOR VALUES IN (4)`,
		"INSERT INTO events VALUES (1, 1), (2, 1)",
		"ALTER TABLE events DETACH PARTITION position CONCURRENTLY",
		`ALTER TABLE events DETACH PARTITION"3"CONCURRENTLY`,
		"ALTER TABLE events DETACH PARTITION "+role+".finalize",
		`SET search_path = shut, "$user", pg_temp`,
		"ALTER TABLE events DETACH PARTITION two CONCURRENTLY",
		"CREATE TEMP TABLE two (hidden int); CREATE TEMP TABLE kept (id int PRIMARY KEY)",
		"GRANT SELECT ON two, kept TO PUBLIC",
		"CREATE TABLE of_lasting (LIKE two INCLUDING ALL); CREATE TABLE of_temporary (LIKE kept INCLUDING ALL)")
}

// A command that an event trigger of the application runs leaves the capture of the commands around it alone.
func TestCommandsWithinCommands(t *testing.T) {
	p, s := installed(t)
	p.agreeAfter(s, p.source,
		"CREATE SCHEMA shop CREATE TABLE orders (id int) CREATE TABLE stock (id int)",
		"CREATE TABLE orders_history (id int); CREATE TABLE orders_history_history (id int); CREATE TABLE t (id int, n int); INSERT INTO t VALUES (1, 1), (2, 2)",
		"CREATE MATERIALIZED VIEW m AS SELECT id FROM t; CREATE UNIQUE INDEX ON m (id)",
		`CREATE FUNCTION drop_history() RETURNS event_trigger LANGUAGE plpgsql AS $$ DECLARE gone record; BEGIN
			FOR gone IN SELECT object_name FROM pg_event_trigger_dropped_objects() WHERE object_type = 'table' AND NOT is_temporary LOOP
				BEGIN
					CREATE TEMP TABLE undone (id int);
					RAISE division_by_zero;
				EXCEPTION WHEN division_by_zero THEN
					EXECUTE format('DROP TABLE IF EXISTS public.%I', gone.object_name || '_history');
				END;
			END LOOP; END $$`,
		`CREATE FUNCTION leave_trace() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
			EXECUTE format('CREATE TABLE public.%I (id int); CREATE INDEX ON public.%1$I (id)', 'trace ' || md5(random()::text)); END $$`,
		"CREATE EVENT TRIGGER tidy ON sql_drop EXECUTE FUNCTION drop_history()",
		"CREATE EVENT TRIGGER rewriting ON table_rewrite EXECUTE FUNCTION leave_trace()",
		"CREATE EVENT TRIGGER starting ON ddl_command_start WHEN TAG IN ('CREATE EXTENSION', 'REFRESH MATERIALIZED VIEW') EXECUTE FUNCTION leave_trace()",
		"DROP SCHEMA shop CASCADE",
		"ALTER TABLE t ALTER n TYPE float8 USING random()",
		"REFRESH MATERIALIZED VIEW CONCURRENTLY m",
		"CREATE EXTENSION tcn",
		"CREATE EVENT TRIGGER ending ON ddl_command_end WHEN TAG IN ('CREATE FUNCTION') EXECUTE FUNCTION leave_trace()")
	p.same("t")
	if pg := failsWith(t, p.source, "0A000", "CREATE EXTENSION lo"); !strings.Contains(pg.Hint, "DISABLE") {
		t.Errorf("the hint is %q", pg.Hint)
	}
	// This command would precede the outer one in the log, although it needs its new column.
	p.agreeAfter(s, p.source, `CREATE TABLE "Half" (id int); CREATE TABLE whole (id int)`,
		`CREATE FUNCTION meddle() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
			EXECUTE format('COMMENT ON COLUMN %s.drawn IS NULL', pg_event_trigger_table_rewrite_oid()::regclass); END $$`,
		"CREATE EVENT TRIGGER meddling ON table_rewrite EXECUTE FUNCTION meddle()")
	for _, table := range []string{`"Half"`, "whole"} {
		failsWith(t, p.source, "0A000", "ALTER TABLE "+table+" ADD drawn float8 DEFAULT random()")
	}
	p.agreeAfter(s, p.source, "DROP EVENT TRIGGER meddling")
	// What a trigger does after a drop follows the drop in the log.
	p.agreeAfter(s, p.source, "DROP EVENT TRIGGER tidy, ending", "CREATE TABLE phoenix (id int); ALTER TABLE t ADD needed int NOT NULL DEFAULT 0; ALTER TABLE t ALTER needed DROP DEFAULT",
		`CREATE FUNCTION rise() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
			IF TG_TAG = 'DROP TABLE' THEN CREATE TABLE phoenix (again text); ELSE INSERT INTO t VALUES (3, 3); END IF; END $$`,
		"CREATE EVENT TRIGGER rise ON sql_drop EXECUTE FUNCTION rise()",
		"DROP TABLE phoenix; DROP TABLE phoenix; COMMENT ON TABLE phoenix IS 'third'", "ALTER TABLE t DROP needed")
	p.same("t")
}

// The names of TOAST tables differ between regions, and no log has a write to a catalog.
func TestCatalogWritesAreRefused(t *testing.T) {
	p, s := installed(t)
	p.agreeAfter(s, p.source, "CREATE TYPE state AS ENUM ('open', 'void'); ALTER TYPE state ADD VALUE 'paid'", "ALTER TYPE state RENAME VALUE 'open' TO 'new'")
	for _, sql := range []string{"DELETE FROM pg_enum WHERE enumlabel = 'void'", "UPDATE pg_enum SET enumlabel = 'null' WHERE enumlabel = 'void'",
		"SET session_replication_role = replica; DELETE FROM pg_enum"} {
		failsWith(t, p.source, "0A000", sql)
	}
	p.agreeAfter(s, p.source, "CREATE TABLE t (v text)", "ALTER TABLE t SET (toast.autovacuum_enabled = off)", "SET allow_system_table_mods = on")
	toast := one[string](t, p.source, "SELECT reltoastrelid::regclass::text FROM pg_class WHERE oid = 't'::regclass")
	for _, sql := range []string{"ALTER TABLE " + toast + " RENAME TO long", "ALTER INDEX " + toast + "_index RENAME TO long", "GRANT SELECT ON " + toast + " TO PUBLIC"} {
		failsWith(t, p.source, "0A000", sql)
	}

	if err := catalog.Remove(t.Context(), p.target, catalog.UninstallOptions{}); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, p.target, "DELETE FROM pg_enum WHERE enumlabel = 'void'")
}

// The script of an extension brings a trigger on drops, and then drops something itself.
func TestScriptThatWatchesItsOwnDrops(t *testing.T) {
	p, s := installed(t)
	name := fmt.Sprint("watchful", os.Getpid())
	extension(t, p.server, name, map[string]string{"--1.1": `
		CREATE FUNCTION watch() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
		CREATE EVENT TRIGGER watch ON sql_drop EXECUTE FUNCTION watch();
		CREATE TYPE pair AS (a int, b int);
		ALTER TYPE pair DROP ATTRIBUTE b;`})
	p.agreeAfter(s, p.source, "CREATE EXTENSION "+name)
	if !one[bool](t, p.target, "SELECT to_regtype('public.pair') IS NOT NULL") {
		t.Error("the extension has not reached the follower")
	}
}
