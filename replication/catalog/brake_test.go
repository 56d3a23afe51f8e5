package catalog_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/eventually"
)

func TestBrake(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	open(t, own, 1)
	app := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, app, "CREATE ROLE app", "GRANT CREATE ON SCHEMA public TO app", "SET ROLE app", "CREATE TABLE early (id int)", "CREATE UNLOGGED TABLE cache (id int)")
	fit := func(on bool, want string) {
		t.Helper()
		if _, left, err := catalog.FitBrakes(ctx(t), own, on); err != nil || left != 0 {
			t.Fatalf("%d tables are left: %v", left, err)
		}
		const braked = "SELECT coalesce(string_agg(tgrelid::regclass::text, ' ' ORDER BY tgrelid::regclass::text), '') FROM pg_trigger WHERE tgname = 'quorate_brake' AND tgenabled = 'A' AND tgisinternal"
		if got := query[string](t, app, braked); got != want {
			t.Fatalf("the tables with a brake are %q, want %q", got, want)
		}
	}
	// The session has read the table's triggers, and another one has changed its row in pg_class.
	granter := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, app, "INSERT INTO early VALUES (0)")
	postgrestest.Exec(t, granter, "BEGIN", "GRANT SELECT ON early TO PUBLIC")
	fit(true, "early")
	postgrestest.Exec(t, granter, "ROLLBACK")

	// apply begins a transaction, and applies the brake for an hour. With named, the brake slows that transaction.
	apply := func(t *testing.T, named bool) {
		postgrestest.Exec(t, app, "BEGIN")
		xid := query[int64](t, app, "SELECT pg_current_xact_id()::text::int8")
		if !named {
			xid++
		}
		postgrestest.Exec(t, own, fmt.Sprintf("SELECT quorate.name_writers('{%d}'), setval('quorate.brake', (1e6 * extract(epoch FROM now() + interval '1 h'))::int8)", xid))
	}
	waiting := func(t *testing.T, statement string) (done chan error) {
		done = make(chan error, 1)
		go func() {
			_, err := app.Exec(context.Background(), statement)
			done <- err
		}()
		eventually.True(t, time.Minute, statement+" to wait", func() bool {
			return query[bool](t, own, "SELECT wait_event IS NOT DISTINCT FROM 'PgSleep' FROM pg_stat_activity WHERE pid = $1", int32(app.PgConn().PID()))
		})
		return done
	}
	waitsUntilReleased := func(t *testing.T, statement string) {
		t.Helper()
		apply(t, true)
		done := waiting(t, statement)
		if err := catalog.ReleaseBrake(ctx(t), own); err != nil {
			t.Fatal(err)
		}
		if err := <-done; err != nil {
			t.Errorf("%s: %v", statement, err)
		}
		postgrestest.Exec(t, app, "COMMIT")
	}
	const intoEarly = "INSERT INTO early SELECT generate_series(1, 5000)"
	waitsUntilReleased(t, intoEarly)
	postgrestest.Exec(t, app, "CREATE TABLE t (id int)", "ALTER TABLE t DISABLE TRIGGER ALL", "ALTER TABLE early DISABLE TRIGGER ALL", "ALTER TABLE early ENABLE TRIGGER ALL",
		"CREATE MATERIALIZED VIEW m AS SELECT repeat('x', 100) FROM generate_series(1, 10000) WITH NO DATA")
	fit(true, "early t")

	// A slowed transaction would take minutes for this.
	const large = "INSERT INTO t SELECT generate_series(1, 50000)"
	t.Run("large statements wait until it is released", func(t *testing.T) {
		for _, statement := range []string{large, "UPDATE t SET id = -id", "DELETE FROM t", "REFRESH MATERIALIZED VIEW m"} {
			waitsUntilReleased(t, statement)
		}
	})
	t.Run("others do not wait", func(t *testing.T) {
		apply(t, false)
		postgrestest.Exec(t, app, large)
		if held := query[int](t, app, "SELECT count(*)::int FROM pg_locks WHERE pid = pg_backend_pid() AND classid = 'quorate.brake'::regclass"); held != 0 {
			t.Errorf("the session has kept %d locks of the brake", held)
		}
		postgrestest.Exec(t, app, "COMMIT")
		apply(t, true)
		postgrestest.Exec(t, app, "INSERT INTO cache SELECT generate_series(1, 50000)", "SET LOCAL quorate.brake = off", large, "SET LOCAL quorate.brake = 'FALSE'", large, "COMMIT")
	})
	t.Run("nobody starves", func(t *testing.T) {
		apply(t, true)
		postgrestest.Exec(t, app, "INSERT INTO t SELECT generate_series(1, 3)", "COMMIT")
	})
	t.Run("it lets go before a timeout", func(t *testing.T) {
		apply(t, true)
		postgrestest.Exec(t, app, "SET LOCAL statement_timeout = '8s'", large, "COMMIT")
	})
	t.Run("a cancel ends the wait", func(t *testing.T) {
		apply(t, true)
		done := waiting(t, large)
		postgrestest.Exec(t, own, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE query = '"+large+"'")
		if err := <-done; err == nil {
			t.Error("the statement has succeeded")
		}
		postgrestest.Exec(t, app, "ROLLBACK")
	})
	t.Run("it lets go when nobody renews it", func(t *testing.T) {
		postgrestest.Exec(t, app, "BEGIN")
		xids := []uint64{query[uint64](t, app, "SELECT pg_current_xact_id()::text::int8")}
		if state, err := catalog.SteerBrake(ctx(t), own, "none", xids, 0, true); err != nil || !state.On {
			t.Fatalf("%+v, %v", state, err)
		}
		if database, pids, err := catalog.ProcessesOf(ctx(t), own, xids); err != nil || database != "postgres" || !slices.Equal(pids, []int32{int32(app.PgConn().PID())}) {
			t.Errorf("the transaction is said to run in %v of database %q: %v", pids, database, err)
		}
		postgrestest.Exec(t, app, large, "COMMIT")
	})
	t.Run("a table that an earlier release has exempted is slowed again", func(t *testing.T) {
		postgrestest.Exec(t, own, "UPDATE pg_trigger SET tgtype = tgtype & ~4 WHERE tgrelid = 'public.early'::regclass AND tgname = 'quorate_brake'",
			"UPDATE pg_attribute SET attnotnull = attnotnull WHERE attrelid = 'public.early'::regclass AND attnum = -1")
		apply(t, true)
		postgrestest.Exec(t, app, intoEarly, "COMMIT")
		fit(true, "early t")
		waitsUntilReleased(t, intoEarly)
	})
	t.Run("an old snapshot neither fails nor loses the brake", func(t *testing.T) {
		const begin = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"
		wantBrake := func(table, want string) {
			t.Helper()
			const events = `SELECT coalesce(min('whole'::text), 'none') FROM pg_trigger
				WHERE tgrelid = $1::text::regclass AND tgname = 'quorate_brake' AND tgenabled = 'A' AND tgisinternal`
			if got := query[string](t, app, events, table); got != want {
				t.Errorf("the brake of %s is %s, want %s", table, got, want)
			}
		}
		postgrestest.Exec(t, granter, begin)
		postgrestest.Exec(t, own, "UPDATE pg_trigger SET tgtype = tgtype WHERE tgrelid = 'public.t'::regclass AND tgname = 'quorate_brake'")
		postgrestest.Exec(t, granter, "TRUNCATE t", "ALTER TABLE t DISABLE TRIGGER ALL", "ALTER TABLE t ENABLE TRIGGER ALL", "COMMIT")
		wantBrake("t", "whole")
		postgrestest.Exec(t, app, begin, "TRUNCATE t", "ALTER TABLE t DISABLE TRIGGER ALL", "COMMIT")
		wantBrake("t", "whole")
		postgrestest.Exec(t, app, begin, "CREATE UNLOGGED TABLE staged (id int)", "ALTER TABLE staged SET LOGGED", "ALTER TABLE t SET UNLOGGED", "COMMIT")
		wantBrake("staged", "whole")
		wantBrake("t", "none")
		postgrestest.Exec(t, granter, begin)
		postgrestest.Exec(t, app, "CREATE TABLE young (id int PRIMARY KEY)")
		postgrestest.Exec(t, granter, "ALTER TABLE young SET (fillfactor = 50)", "COMMIT")
		wantBrake("young", "whole")
	})
	postgrestest.Exec(t, app, "DROP TABLE early")
	fit(false, "")
	postgrestest.Exec(t, app, "CREATE TABLE late (id int)")
	fit(false, "")
}
