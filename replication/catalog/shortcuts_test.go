package catalog_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// holds reports whether the session's transaction has a lock on one of Quorate's relations.
func holds(t *testing.T, conn *pgx.Conn, relation string) bool {
	t.Helper()
	return query[bool](t, conn, "SELECT count(*) > 0 FROM pg_locks WHERE pid = pg_backend_pid() AND relation = $1::text::regclass", "quorate."+relation)
}

// The statistics acquit the usual transaction, and none that has drawn from another log.
func TestShortCutOfDraws(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	open(t, own, 1)
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "CREATE SCHEMA eu", "CREATE SCHEMA us", "CREATE TABLE t (id bigserial)", "CREATE TABLE eu.t (id bigserial)",
		"CREATE SEQUENCE us.s", "CREATE SEQUENCE eu.cached CACHE 20")
	place(t, own, apart(eu), apart(us))
	openGate(t, own, apart(eu), 1, 0)
	const inMain, inEU = "INSERT INTO t DEFAULT VALUES", "INSERT INTO eu.t DEFAULT VALUES"
	acquitted := func(t *testing.T, want bool, log string, statements ...string) {
		t.Helper()
		client := postgrestest.Connect(t, s, "postgres")
		defer client.Close(ctx(t))
		postgrestest.Exec(t, client, statements...)
		if got := query[bool](t, client, "SELECT quorate.draws_only_from($1)", log); got != want {
			t.Errorf("%q: acquitted %t, want %t", statements, got, want)
		}
		if log == "eu" && (holds(t, client, "open") || holds(t, client, "opened")) || log == "main" && holds(t, client, "gate_2") || holds(t, client, "gate_3") {
			t.Errorf("%q: the transaction keeps a gate of another log open", statements)
		}
		postgrestest.Exec(t, client, "ROLLBACK")
	}
	alone := func(t *testing.T, sql string) {
		postgrestest.Exec(t, own, "BEGIN READ WRITE; SET LOCAL quorate.bookkeeping = on; "+sql+"; COMMIT")
	}

	acquitted(t, true, "eu", "BEGIN", inEU, "SELECT nextval('eu.cached')")
	t.Run("cached", func(t *testing.T) {
		acquitted(t, false, "main", "SELECT nextval('eu.cached'), pg_stat_force_next_flush()", "BEGIN", inMain, "SELECT nextval('eu.cached')")
	})
	alone(t, "ALTER SEQUENCE eu.cached CACHE 1")
	acquitted(t, true, "main", "BEGIN", inMain)
	t.Run("foreign", func(t *testing.T) {
		acquitted(t, false, "main", "BEGIN", inMain, "SELECT nextval('eu.t_id_seq')")
		acquitted(t, false, "eu", "BEGIN", inEU, "SELECT nextval('t_id_seq')")
		acquitted(t, false, "eu", "BEGIN", inEU, "SAVEPOINT a", "SELECT nextval('us.s')", "ROLLBACK TO a", "DISCARD SEQUENCES", "SELECT pg_stat_force_next_flush()", "SELECT")
	})
	t.Run("uncounted", func(t *testing.T) {
		acquitted(t, false, "main", "SET track_counts = off", "BEGIN", inMain, "SELECT nextval('us.s')")
	})
	t.Run("many", func(t *testing.T) {
		alone(t, "DO $$ DECLARE silenced jsonb := quorate.silence_event_triggers(); BEGIN FOR n IN 1..500 LOOP EXECUTE format('CREATE SEQUENCE us.s%s', n); END LOOP;"+
			"PERFORM quorate.wake_event_triggers(silenced); END $$")
		postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "BEGIN", inMain)
		for range 10 {
			postgrestest.Exec(t, own, "SELECT pg_current_xact_id()")
		}
		acquitted(t, true, "main", "BEGIN", inMain)
		acquitted(t, false, "main", "BEGIN", inMain, "SELECT nextval('us.s500')")
	})
}

// A transaction that keeps its snapshot does not see a newer sequence or a move of one, and can draw from it all the same.
func TestDrawsUnderAnOldSnapshot(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	open(t, own, 1)
	admin := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, admin, "CREATE SCHEMA eu", `CREATE SCHEMA "$map$'"`, "CREATE SCHEMA us", "CREATE TABLE t (id bigserial)", "CREATE TABLE eu.t (id bigserial)",
		`CREATE SEQUENCE "$map$'".s`, "CREATE SEQUENCE us.s")
	place(t, own, apart(eu))
	openGate(t, own, apart(eu), 1, 0)
	for _, tc := range []struct {
		name      string
		meanwhile func(*testing.T)
		table     string
		sequence  string
		code      string // none: the transaction commits
	}{
		{"nothing changes", func(*testing.T) {}, "t", "t_id_seq", ""},
		{"new sequence of its own log", func(t *testing.T) { postgrestest.Exec(t, admin, "CREATE SEQUENCE ours") }, "t", "ours", ""},
		{"new sequence", func(t *testing.T) { postgrestest.Exec(t, admin, "CREATE SEQUENCE theirs") }, "eu.t", "theirs", "0A000"},
		{"new shard", func(t *testing.T) { place(t, own, apart(us)) }, "t", "us.s", "40001"},
		{"moved schema", func(t *testing.T) {
			larger := apart(eu)
			larger.Schemas, larger.Decided = []string{"eu", "$map$'"}, larger.Decided+100
			place(t, own, larger)
		}, "t", `"$map$''".s`, "40001"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			client := postgrestest.Connect(t, s, "postgres")
			draw := "INSERT INTO " + tc.table + " VALUES (nextval('" + tc.sequence + "'))"
			postgrestest.Exec(t, client, "INSERT INTO "+tc.table+" DEFAULT VALUES")
			if tc.code == "40001" { // the session knows the sequence already
				postgrestest.Exec(t, client, draw)
			}
			postgrestest.Exec(t, client, "SELECT pg_stat_force_next_flush()", "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT")
			tc.meanwhile(t)
			postgrestest.Exec(t, client, draw)
			if tc.sequence == "t_id_seq" && !query[bool](t, client, "SELECT quorate.draws_only_from('main')") {
				t.Error("the usual transaction needs the lock table")
			}
			if tc.code == "" {
				postgrestest.Exec(t, client, "COMMIT")
			} else {
				refused(t, client, tc.code, "COMMIT")
			}
		})
	}
	t.Run("imported", func(t *testing.T) {
		exporter, client := postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, exporter, "BEGIN ISOLATION LEVEL REPEATABLE READ")
		snapshot := query[string](t, exporter, "SELECT pg_export_snapshot()")
		postgrestest.Exec(t, admin, "CREATE SEQUENCE newest")
		postgrestest.Exec(t, client, "SELECT pg_sequence_parameters('newest'::regclass), pg_stat_force_next_flush()",
			"BEGIN ISOLATION LEVEL REPEATABLE READ", "SET TRANSACTION SNAPSHOT '"+snapshot+"'", "INSERT INTO eu.t VALUES (nextval('newest'))")
		refused(t, client, "0A000", "COMMIT")
	})
}

// Once the last shard is dropped, a write takes the short cut of the fence again. Its id still names the log.
func TestDroppedShardCostsNothing(t *testing.T) {
	t.Parallel()
	s, own := withTags(t, true)
	var told []string
	client := listening(t, s, &told)
	writes := func(table string, short bool, slot string) {
		t.Helper()
		told = nil
		postgrestest.Exec(t, client, "BEGIN", "INSERT INTO "+table+" VALUES (1)")
		if got := !holds(t, client, "commit_check") && !holds(t, client, "open"); got != short {
			t.Errorf("a write to %s has taken the short cut: %t", table, got)
		}
		running, err := catalog.RunningTransactions(ctx(t), own)
		if id := query[string](t, client, "SELECT quorate.transaction_id()"); err != nil || len(told) != 1 || told[0] != id || running[client.PgConn().PID()] != id || !strings.Contains(id, slot) {
			t.Errorf("a write to %s: told %q and listed %v (%v), want %s with %s", table, told, running, err, id, slot)
		}
		postgrestest.Exec(t, client, "COMMIT")
	}
	publish := func(shard string, slot uint64) {
		if err := catalog.PublishApplied(ctx(t), own, shard, slot); err != nil {
			t.Fatal(err)
		}
	}
	publish("main", 70)
	publish("eu", 4)
	writes("t", false, ":00000000000070:")
	writes("eu.t", false, ":20000000000004:")

	place(t, own, catalog.Placed{Name: eu.Name, Number: eu.Number, Decided: 20})
	writes("t", true, ":00000000000070:")
	writes("eu.t", true, ":00000000000070:")

	again := apart(eu)
	again.Decided = 30
	place(t, own, again)
	refused(t, client, "0A000", "INSERT INTO t VALUES (1); INSERT INTO eu.t VALUES (1)")
}

// A session asks for the time of the opening once in a term, and emits its tag itself only while every role may do that.
func TestTagOfTheFence(t *testing.T) {
	t.Parallel()
	for _, shards := range []bool{false, true} {
		t.Run(fmt.Sprint(shards), func(t *testing.T) {
			t.Parallel()
			s, own := withTags(t, shards)
			client, admin := tagged(t, s, 7), postgrestest.Connect(t, s, "postgres")
			postgrestest.Exec(t, client, "INSERT INTO eu.t VALUES (1)", "SET ROLE app", "INSERT INTO t VALUES (1)", "BEGIN", "INSERT INTO t VALUES (2)")
			if query[bool](t, admin, "SELECT count(*) > 0 FROM pg_locks WHERE pid = $1 AND relation IN ('quorate.tags_from'::regclass, 'quorate.opening_time'::regclass)", client.PgConn().PID()) {
				t.Error("a later transaction has asked for the time of the opening again")
			}
			postgrestest.Exec(t, client, "COMMIT")
			postgrestest.Exec(t, admin, "REVOKE EXECUTE ON FUNCTION "+query[string](t, admin, "SELECT wrapper::regprocedure::text FROM quorate.wrappers() WHERE arguments LIKE 'boolean, text, text%'")+" FROM PUBLIC")
			postgrestest.Exec(t, client, "INSERT INTO t VALUES (3)")
			withTag := 0
			for _, p := range committedSince(t, own) {
				if p.Header.Tag == 7 {
					withTag++
				}
			}
			if withTag != 4 {
				t.Errorf("%d entries have the tag, want 4", withTag)
			}
		})
	}
}
