package catalog_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/sequence"
)

// Each case has a database of its own, because a deferrable trigger has all later transactions checked twice.
func TestDrawsDuringCommit(t *testing.T) {
	t.Parallel()
	const trigger = `CREATE FUNCTION draw() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM nextval(NEW.s); RETURN NULL; END';
		CREATE CONSTRAINT TRIGGER draw AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION draw()`
	for _, tc := range []struct{ name, before, after, draw string }{
		{"cursor", "SELECT", "SELECT", "INSERT INTO t VALUES (''); DECLARE c CURSOR WITH HOLD FOR SELECT nextval('#')"},
		{"older trigger", trigger, "SELECT", "INSERT INTO t VALUES ('#')"},
		{"newer trigger", "SELECT", trigger, "INSERT INTO t VALUES ('#')"},
		{"procedure", trigger, "SELECT", "DO $$ BEGIN INSERT INTO t VALUES ('#'); COMMIT; END $$"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			s, own := installed(t)
			open(t, own, 1)
			client := postgrestest.Connect(t, s, "postgres")
			postgrestest.Exec(t, client, "CREATE SCHEMA eu; CREATE SEQUENCE eu.s; CREATE SEQUENCE s; CREATE TABLE t (s text); CREATE ROLE app IN ROLE pg_read_all_data, pg_write_all_data", tc.before)
			place(t, own, apart(eu))
			postgrestest.Exec(t, client, tc.after, "SET ROLE app", strings.ReplaceAll(tc.draw, "#", "s"))
			if left := query[int](t, client, "SELECT count(*)::int FROM pg_cursors WHERE is_holdable AND name <> 'c'"); left != 0 {
				t.Errorf("the session has %d cursors that it has not opened", left)
			}
			postgrestest.Exec(t, client, "CLOSE ALL")
			refused(t, client, "0A000", strings.ReplaceAll(tc.draw, "#", "eu.s"))
		})
	}
}

// A transaction commits if and only if it has drawn from no sequence of another log, in whatever
// way and at whatever point.
func TestDrawsAcrossShards(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	client := postgrestest.Connect(t, s, "postgres")
	open(t, own, 1)
	postgrestest.Exec(t, client, "CREATE SCHEMA eu; CREATE SCHEMA us; CREATE SEQUENCE s; CREATE SEQUENCE eu.s; CREATE SEQUENCE us.s; CREATE SEQUENCE us.cached CACHE 50; CREATE ROLE app")
	for _, schema := range []string{"public", "eu"} {
		postgrestest.Exec(t, client, strings.ReplaceAll(`
			CREATE TABLE @.t (id bigint); CREATE TABLE @.fired (s text); CREATE TABLE @.deferred (s text); CREATE TABLE @.ruled (s text);
			CREATE TABLE @.defaulted (id bigint DEFAULT nextval(current_setting('app.sequence')));
			CREATE FUNCTION @.draw() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO @.t VALUES (nextval(NEW.s)); RETURN NEW; END';
			CREATE TRIGGER draw BEFORE INSERT ON @.fired FOR EACH ROW EXECUTE FUNCTION @.draw();
			CREATE CONSTRAINT TRIGGER draw AFTER INSERT ON @.deferred INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION @.draw();
			CREATE RULE draw AS ON INSERT TO @.ruled DO INSTEAD INSERT INTO @.t VALUES (nextval(NEW.s))`, "@", schema))
	}
	postgrestest.Exec(t, client, "GRANT pg_read_all_data, pg_write_all_data TO app")
	place(t, own, apart(eu), apart(us))
	openGate(t, own, apart(eu), 1, 0)
	postgrestest.Exec(t, client, "SET ROLE app")

	ways := []string{ // @ is the schema that is written, # the sequence
		"INSERT INTO @.t VALUES (nextval('#'))",
		"INSERT INTO @.fired VALUES ('#')",
		"INSERT INTO @.deferred VALUES ('#')",
		"INSERT INTO @.ruled VALUES ('#')",
		"SET LOCAL app.sequence = '#'; INSERT INTO @.defaulted DEFAULT VALUES",
		"SELECT nextval('#'); INSERT INTO @.t VALUES (lastval())",
		"SAVEPOINT a; SELECT nextval('#'); ROLLBACK TO a; INSERT INTO @.t VALUES (lastval())",
		"INSERT INTO @.t VALUES (0); SET CONSTRAINTS ALL IMMEDIATE; SELECT nextval('#')",
		"INSERT INTO @.t VALUES (0); DO 'BEGIN EXECUTE ''SET CON'' || ''STRAINTS ALL IMMEDIATE''; END'; SELECT nextval('#')",
		"INSERT INTO @.t VALUES (5); SELECT setval('#', 5)",
		"INSERT INTO @.t VALUES (5); SELECT setval('#', 5, false)",
	}
	others := []string{
		"INSERT INTO @.t VALUES (0)", "SET CONSTRAINTS ALL IMMEDIATE", "SET CONSTRAINTS ALL DEFERRED", "RESET ALL", "SET LOCAL synchronous_commit = off",
		"SAVEPOINT b; INSERT INTO @.t VALUES (0); ROLLBACK TO b", "SAVEPOINT c; SET CONSTRAINTS ALL IMMEDIATE; ROLLBACK TO c",
	}
	r := rand.New(rand.NewPCG(1, 0))
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	for n := range 500 {
		// Beside a sequence with a cache the statistics acquit nobody, so that has none at first.
		if cache, changes := map[int]int{0: 1, 300: 50}[n]; changes {
			postgrestest.Exec(t, own, fmt.Sprintf("BEGIN READ WRITE; SET LOCAL quorate.bookkeeping = on; ALTER SEQUENCE us.cached CACHE %d; COMMIT", cache))
		}
		if r.IntN(3) > 0 { // otherwise the draws of earlier transactions may still be suspects
			postgrestest.Exec(t, client, "SELECT pg_stat_force_next_flush()")
		}
		schema := pick("public", "eu")
		sequence := pick(schema+".s", "public.s", "eu.s", "us.s", "us.cached")
		steps := []string{"BEGIN ISOLATION LEVEL " + pick("READ COMMITTED", "SERIALIZABLE"), pick(others...), pick(others...), pick(ways...), pick(others...), "COMMIT"}
		sql := strings.NewReplacer("@", schema, "#", sequence).Replace(strings.Join(steps, "; "))
		_, err := client.Exec(ctx(t), sql)
		pg, _ := errors.AsType[*pgconn.PgError](err)
		if foreign := sequence != schema+".s"; !foreign && err != nil || foreign && (pg == nil || pg.Code != "0A000" || !strings.Contains(pg.Message, sequence) && !strings.Contains(pg.Message, "setval")) {
			t.Errorf("%s: %v", sql, err)
		}
		postgrestest.Exec(t, client, "ROLLBACK")
	}
	postgrestest.Exec(t, client, "RESET ROLE")

	t.Run("to read a sequence is not to draw", func(t *testing.T) {
		reader := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, reader, "BEGIN", "INSERT INTO eu.t SELECT last_value FROM pg_sequences")
		if ended, err := catalog.EndDraws(ctx(t), own, catalog.Schemas{Only: us.Schemas}); ended != 0 || err != nil {
			t.Errorf("%d sessions were ended, %v", ended, err)
		}
		postgrestest.Exec(t, reader, "COMMIT", "INSERT INTO eu.t VALUES (pg_sequence_last_value('us.s'))")
		for _, call := range []string{"currval('s')", "lastval()"} {
			postgrestest.Exec(t, reader, "INSERT INTO t VALUES (nextval('s'))", "INSERT INTO eu.t VALUES ("+call+")")
		}
	})
	t.Run("a draw that the session has forgotten", func(t *testing.T) {
		refused(t, client, "0A000", "INSERT INTO eu.t VALUES (nextval('us.s')); DISCARD SEQUENCES")
		refused(t, client, "0A000", "INSERT INTO eu.t VALUES (nextval('us.cached')); DISCARD SEQUENCES")
		postgrestest.Exec(t, client, "BEGIN; INSERT INTO eu.t VALUES (nextval('us.s')); DISCARD SEQUENCES")
		if _, err := catalog.UseUpDrawn(ctx(t), own, []uint32{query[uint32](t, own, "SELECT 'us.s'::regclass::oid")}); err != nil {
			t.Fatal(err)
		}
		refused(t, client, "40001", "COMMIT")
	})
	t.Run("the next draw after a refusal writes WAL", func(t *testing.T) {
		for _, sequence := range []string{"us.s", "us.cached"} {
			refused(t, client, "0A000", "INSERT INTO eu.t VALUES (nextval('"+sequence+"'))")
			if !query[bool](t, client, "SELECT nextval($1) > 0 AND pg_current_xact_id_if_assigned() IS NOT NULL", sequence) {
				t.Errorf("%s hands out a value without a commit that the sidecar sees", sequence)
			}
		}
	})
	t.Run("setval is a write in the sequence's shard", func(t *testing.T) {
		const state = "SELECT concat(last_value, is_called) FROM us.s"
		before := query[string](t, client, state)
		refused(t, client, "25006", "SELECT setval('us.s', 77777, false)")
		refused(t, client, "0A000", "SELECT setval('eu.s', 77777, false); INSERT INTO t VALUES (0)")
		postgrestest.Exec(t, client, "SELECT setval('eu.s', 77777, false); INSERT INTO eu.t VALUES (0)",
			"CREATE TEMP SEQUENCE mine", "INSERT INTO eu.t VALUES (setval('mine', 5))")
		if after := query[string](t, client, state); after != before {
			t.Errorf("a refused setval has moved the sequence from %s to %s", before, after)
		}
	})
	t.Run("setval elsewhere is undone before the region leads", func(t *testing.T) {
		if err := sequence.Apply(ctx(t), own, []entry.Mark{{Schema: "us", Name: "s", Value: 9000}, {Schema: "us", Name: "cached", Value: 9000}, {Schema: "eu", Name: "s", Value: 9000}}); err != nil {
			t.Fatal(err)
		}
		postgrestest.Exec(t, client, "SELECT quorate_setval('us.s', 1, false), quorate_setval('us.cached', 1), quorate_setval('eu.s', 1)") // as without the wrapper
		leads := func(want string) {
			t.Helper()
			if err := sequence.Restore(ctx(t), own, sequence.Schemas{Only: us.Schemas}); err != nil {
				t.Fatal(err)
			}
			if got := query[string](t, client, "SELECT concat_ws(' ', nextval('us.s'), nextval('us.cached'), nextval('eu.s'))"); got != want {
				t.Errorf("the next values are %s, want %s", got, want)
			}
		}
		leads("9001 9001 2")
		postgrestest.Exec(t, client, "SELECT quorate_setval('us.s', 1), quorate_setval('us.cached', 1)") // as its leader
		leads("2 2 3")
	})
	t.Run("schema changes", func(t *testing.T) {
		refused(t, client, "0A000", "CREATE TABLE copy AS SELECT nextval('us.s')")
	})
	t.Run("serializable writers do not conflict", func(t *testing.T) {
		other := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, own, "VACUUM ANALYZE quorate.commit_check")
		for _, sql := range []string{"BEGIN ISOLATION LEVEL SERIALIZABLE", "INSERT INTO eu.t VALUES (0)", "COMMIT"} {
			postgrestest.Exec(t, client, sql)
			postgrestest.Exec(t, other, sql)
		}
	})
	t.Run("folded shards share their sequences", func(t *testing.T) {
		folded := us
		folded.Decided = 20
		place(t, own, folded)
		const insert = "INSERT INTO t VALUES (nextval('us.s'))"
		refused(t, client, "25006", insert) // its gate is closed yet
		openGate(t, own, folded, 1, 0)
		postgrestest.Exec(t, client, insert)
	})
	if n := query[int64](t, own, fmt.Sprintf("SELECT count(*) FROM %s.commit_check", catalog.Schema)); n != 0 {
		t.Errorf("%d rows are left in commit_check", n)
	}
}
