package replay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/ahead"
	"quorate/replication/catalog"
	"quorate/test/eventually"
)

// site is a pair whose follower builds indexes ahead.
type site struct {
	*pair
	s       *Session
	builder *ahead.Builder
	kill    func()    // ends builder as the death of its process would
	inline  int       // commands that replay has run
	client  *pgx.Conn // runs the leader's build
	old     *pgx.Conn // keeps that build from ending
	ended   chan error
}

func newSite(t *testing.T) *site {
	p, s := installed(t)
	x := &site{pair: p, s: s, client: postgrestest.Connect(t, p.server, p.sourceDB), old: postgrestest.Connect(t, p.server, p.sourceDB)}
	x.restart()
	ddl := s.cfg.DDL
	s.cfg.DDL = func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		x.inline++
		return ddl(ctx, conn, content)
	}
	p.carried(s, "CREATE TYPE mood AS ENUM ('calm', 'wild')", "CREATE TABLE t (id int PRIMARY KEY, n int, word text, tags int[], span int4range, mood mood, day date)",
		"INSERT INTO t SELECT i, i, 'w' || i, ARRAY[i % 7], int4range(i, i + 3), 'calm', date '2020-01-01' + i FROM generate_series(1, 300) i",
		"CREATE FUNCTION gated(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(7); RETURN n; END'")
	return x
}

// restart gives replay a new Builder, as a new process would.
func (x *site) restart() {
	if x.kill != nil {
		x.kill() // or its tidying would take the next Builder's indexes for leftovers
	}
	var err error
	var dead atomic.Bool
	x.builder, err = ahead.NewBuilder(x.t.Context(), ahead.Config{ReplayName: x.s.cfg.ApplicationName, Logger: slog.New(slog.NewTextHandler(x.t.Output(), nil)),
		Connect: func(ctx context.Context) (*pgx.Conn, error) {
			if dead.Load() {
				return nil, errors.New("the process is dead")
			}
			cfg, err := pgx.ParseConfig(x.server.DSN(x.destDB))
			if err != nil {
				return nil, err
			}
			cfg.RuntimeParams["application_name"] = "quorate index build"
			return pgx.ConnectConfig(ctx, cfg)
		}})
	if err != nil {
		x.t.Fatal(err)
	}
	x.s.cfg.Builder = x.builder
	var running sync.WaitGroup
	builder := x.builder
	ctx, cancel := context.WithCancel(x.t.Context())
	running.Go(func() { builder.Run(ctx) })
	x.kill = func() {
		dead.Store(true)
		cancel()
		running.Wait()
	}
	x.t.Cleanup(running.Wait)
}

func (x *site) eventually(what string, f func() bool) {
	x.t.Helper()
	eventually.True(x.t, 20*time.Second, what, f)
}

func (x *site) await(conn *pgx.Conn, condition string) {
	x.t.Helper()
	x.eventually(condition, func() bool { return one[bool](x.t, conn, "SELECT "+condition) })
}

func (x *site) catchUp() {
	x.t.Helper()
	for _, tx := range x.transactions() {
		x.apply(x.s, []Transaction{tx})
	}
}

// announce runs a build on the leader up to its last phase, and replays its announcement, which holds nothing.
func (x *site) announce(statement string) {
	x.t.Helper()
	x.start(statement)
	x.do("SELECT quorate.release_build(index) FROM quorate.announce_builds('0')")
	x.catchUp()
}

func (x *site) start(statement string) {
	x.t.Helper()
	postgrestest.Exec(x.t, x.old, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1")
	x.ended = make(chan error, 1)
	go func() { _, err := x.client.Exec(x.t.Context(), statement); x.ended <- err }()
	x.await(x.source, fmt.Sprintf(`EXISTS (SELECT FROM pg_index WHERE indisready AND NOT indisvalid) AND %d = ANY (pg_blocking_pids(%d))`, x.old.PgConn().PID(), x.client.PgConn().PID()))
}

func (x *site) awaitState(want ahead.State) {
	x.t.Helper()
	x.eventually("the build is "+string(want), func() bool { all := x.builder.Statuses(); return len(all) == 1 && all[0].State == want })
}

// commit lets the leader's build succeed.
func (x *site) commit() {
	x.t.Helper()
	postgrestest.Exec(x.t, x.old, "COMMIT")
	if err := <-x.ended; err != nil {
		x.t.Fatal(err)
	}
}

// fail cancels the leader's build.
func (x *site) fail() {
	x.t.Helper()
	x.do(fmt.Sprintf("SELECT pg_cancel_backend(%d)", x.client.PgConn().PID()))
	if err := <-x.ended; err == nil {
		x.t.Fatal("the build was not cancelled")
	}
	postgrestest.Exec(x.t, x.old, "COMMIT")
}

// finish replays the leader's command, and checks whether the index was adopted.
func (x *site) finish(adopted bool) {
	x.t.Helper()
	x.commit()
	before := x.inline
	x.catchUp()
	if got := x.inline == before; got != adopted {
		x.t.Errorf("the index was adopted: %v", got)
	}
	x.sameIndexes()
}

const (
	validIndexes = `SELECT string_agg(pg_get_indexdef(indexrelid), E'\n' ORDER BY indexrelid::regclass::text) FROM pg_index WHERE indrelid = 't'::regclass AND indisvalid`
	noneHidden   = "NOT EXISTS (SELECT FROM quorate.hidden_indexes('{}'))"
	gateIsShut   = "EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = 7 AND NOT granted)"
)

// settled checks that both databases have the same rows and indexes, and that nothing else is left.
func (x *site) settled() {
	x.t.Helper()
	x.do("SELECT quorate.announce_builds('0')")
	x.catchUp()
	x.await(x.target, noneHidden)
	x.same("t")
	x.sameIndexes()
}

func (x *site) sameIndexes() {
	x.t.Helper()
	if want, got := one[string](x.t, x.source, validIndexes), one[string](x.t, x.target, validIndexes); got != want {
		x.t.Errorf("the follower has\n%s\nwant\n%s", got, want)
	}
}

// An adopted index is the one that the command would have made. It finds the rows that were written
// while it was built, and a reader that is older than the build finds its own.
func TestAheadEqualsInline(t *testing.T) {
	x := newSite(t)
	seed := rand.Uint64()
	t.Log("seed", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	write := func() {
		a, b := 1+r.IntN(100), 101+r.IntN(100)
		x.do(fmt.Sprintf(`BEGIN; CREATE TEMP TABLE was ON COMMIT DROP AS SELECT id, n FROM t WHERE id IN (%d, %d); UPDATE t SET n = -n WHERE id IN (SELECT id FROM was);
			UPDATE t SET n = was.n, tags = ARRAY[%d] FROM was WHERE t.id IN (%[1]d, %[2]d) AND was.id <> t.id; COMMIT`, a, b, r.IntN(7)))
		x.catchUp()
	}
	reader := postgrestest.Connect(t, x.server, x.destDB)
	postgrestest.Exec(t, x.client, "SET DateStyle = 'SQL, DMY'")
	for i, kind := range []struct{ unique, using, finds string }{
		{"UNIQUE", "btree (n" + pick("", " DESC") + ")" + pick("", " INCLUDE (word)") + pick("", " WITH (fillfactor = 50)"), "n > 0"},
		{pick("", "UNIQUE"), `btree (lower(word) COLLATE "C")`, `lower(word) COLLATE "C" > 'w'`},
		{"", "hash (mood)", "mood = 'calm'"},
		{"", "gin (tags)", "tags && '{0,1,2,3,4,5,6}'"},
		{"", "gist (span)", "span && '[0,999)'"},
		{"", "brin (n) WITH (pages_per_range = 1)", "n > 0"},
	} {
		where := pick("true", "mood = 'calm'", "day > '2020-01-03'")
		query := fmt.Sprintf("SELECT count(*) || ' ' || sum(id * n) FROM t WHERE %s AND %s", kind.finds, where)
		postgrestest.Exec(t, reader, "BEGIN ISOLATION LEVEL REPEATABLE READ")
		seen := one[string](t, reader, query)
		x.do(fmt.Sprint("DELETE FROM t WHERE id = ", 300-i))
		x.announce(fmt.Sprintf(`CREATE %s INDEX CONCURRENTLY "An index" ON t USING %s WHERE %s`, kind.unique, kind.using, where))
		write()
		x.awaitState(ahead.Complete)
		write()
		if got := one[string](t, x.target, validIndexes); strings.Contains(got, "quorate_ahead") {
			t.Errorf("the index is valid before its command: %s", got)
		}
		x.finish(true)
		write()
		x.settled()

		postgrestest.Exec(t, reader, "SET LOCAL enable_seqscan = off")
		if got := one[string](t, reader, query+" AND true"); got != seen {
			t.Errorf("%s: an old reader finds %s, and found %s before", kind.using, got, seen)
		}
		postgrestest.Exec(t, reader, "COMMIT", "BEGIN", "SET LOCAL enable_seqscan = off")
		x.await(reader, `pg_snapshot_xmin(quorate.own_snapshot())::xid::text::bigint > (SELECT xmin::text::bigint FROM pg_index WHERE indexrelid = '"An index"'::regclass)`)
		postgrestest.Exec(t, reader, "COMMIT")
		fresh := postgrestest.Connect(t, x.server, x.destDB)
		postgrestest.Exec(t, fresh, "SET enable_seqscan = off")
		if plan := one[string](t, fresh, "EXPLAIN (FORMAT yaml) "+query); !strings.Contains(plan, "An index") {
			t.Errorf("%s is not used: %s", kind.using, plan)
		}
		if want, got := one[string](t, x.source, query), one[string](t, fresh, query); got != want {
			t.Errorf("%s finds %s, want %s", kind.using, got, want)
		}
		x.do(`DROP INDEX "An index"`)
		x.catchUp()
	}
}

// Whatever happens to a build, the follower ends with the leader's rows and indexes.
func TestAheadMeetsEvents(t *testing.T) {
	x := newSite(t)
	const plain, slow = "CREATE UNIQUE INDEX CONCURRENTLY i ON t (n)", "CREATE UNIQUE INDEX CONCURRENTLY i ON t (gated(n))"
	shut := func() {
		postgrestest.Exec(x.t, x.target, "SELECT pg_advisory_lock(7)")
		x.announce(slow)
		x.await(x.target, gateIsShut)
	}
	open := func() { postgrestest.Exec(x.t, x.target, "SELECT pg_advisory_unlock(7)") }
	complete := func() {
		x.announce(plain)
		x.awaitState(ahead.Complete)
	}
	wantNone := func(which string) {
		x.t.Helper()
		if one[bool](x.t, x.target, "SELECT EXISTS (SELECT FROM pg_index WHERE indrelid = 't'::regclass AND NOT indisprimary AND "+which+")") {
			x.t.Errorf("an index is left with %s", which)
		}
	}
	for _, event := range []struct {
		name string
		run  func()
	}{
		{"the follower is slower", func() {
			shut()
			x.commit()
			before, applied := x.inline, make(chan error)
			batch := x.transactions()
			go func() { applied <- x.s.Apply(t.Context(), batch) }()
			x.eventually("replay waits", func() bool { return x.s.stepBegun.Load() != nil })
			x.await(x.target, "NOT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'quorate replay' AND xact_start IS NOT NULL)")
			open()
			if err := <-applied; err != nil || x.inline != before {
				x.t.Errorf("replay has run %d commands: %v", x.inline-before, err)
			}
			x.sameIndexes()
		}},
		{"another table is changed", func() {
			complete()
			x.do("CREATE TABLE other (id int)", "TRUNCATE other", "DROP TABLE other")
			x.catchUp()
			x.finish(true)
		}},
		{"the follower's build is cancelled", func() {
			shut()
			postgrestest.Exec(x.t, x.target, "SELECT pg_cancel_backend(pid) FROM pg_stat_progress_create_index WHERE datname = current_database()")
			x.awaitState(ahead.GivenUp)
			open()
			x.finish(false)
		}},
		{"the definitions differ", func() {
			complete()
			postgrestest.Exec(x.t, x.target, "UPDATE pg_class SET reloptions = '{fillfactor=50}' WHERE relname LIKE 'quorate_ahead%'")
			x.finish(false)
		}},
		{"the index was out of use", func() {
			complete()
			postgrestest.Exec(x.t, x.target, "SELECT quorate.retire_hidden('{}')")
			x.finish(false)
		}},
		{"the sidecar restarts", func() {
			complete()
			x.restart()
			wantNone("indisready")
			x.finish(false)
		}},
		{"a term begins", func() {
			complete()
			reader := postgrestest.Connect(x.t, x.server, x.destDB)
			postgrestest.Exec(x.t, reader, "BEGIN", "SELECT FROM t")
			if err := x.s.EndBuilds(t.Context(), "a new term has begun"); err != nil {
				x.t.Fatal(err)
			}
			wantNone("indisready")
			x.finish(false)
			postgrestest.Exec(x.t, reader, "COMMIT")
		}},
		{"the leader takes a row that the index forbids", func() {
			complete()
			x.fail()
			x.do("UPDATE pg_index SET indisready = false WHERE indexrelid = 'i'::regclass", "INSERT INTO t (id, n) VALUES (999, 1)")
			x.catchUp()
			x.awaitState(ahead.GivenUp)
			x.do("DELETE FROM t WHERE id = 999")
		}},
		{"a column gets another type", func() {
			complete()
			x.fail()
			x.do("DROP INDEX i", "ALTER TABLE t ALTER n TYPE bigint USING n + 0", "ALTER TABLE t ALTER n TYPE int USING n + 0")
			x.catchUp()
			wantNone("true")
		}},
		{"the table is emptied", func() {
			complete()
			x.fail()
			x.do("TRUNCATE t", "INSERT INTO t (id, n) VALUES (1, 1)")
			x.catchUp()
			wantNone("indisvalid")
		}},
		{"replay needs the table", func() {
			shut()
			x.fail()
			before := x.s.Stats().Terminated
			x.s.cfg.Commands = map[string]func(context.Context, *pgx.Conn, []byte) error{"lock": func(ctx context.Context, conn *pgx.Conn, _ []byte) error {
				_, err := conn.Exec(ctx, "LOCK TABLE public.t IN SHARE MODE")
				return err
			}}
			x.do(`SELECT quorate.send('quorate.ddl.lock', '{"a": 1}')`)
			x.catchUp()
			open()
			if x.s.Stats().Terminated != before {
				x.t.Error("the build did not give way")
			}
		}},
		{"this region has led an interrupted build", func() {
			interrupted := func() {
				postgrestest.Exec(x.t, x.target, "BEGIN", "SET LOCAL quorate.bookkeeping = on", "CREATE INDEX i ON t (word)",
					"UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'i'::regclass", "COMMIT")
			}
			interrupted()
			complete()
			x.finish(true)
			x.do("DROP INDEX i")
			x.catchUp()
			interrupted()
			x.do("CREATE INDEX IF NOT EXISTS i ON t (n)")
			x.catchUp()
			x.sameIndexes()
		}},
		{"the table's shard has moved", func() {
			postgrestest.Exec(x.t, x.target, "SET application_name = 'quorate test'", "INSERT INTO quorate.shard VALUES ('eu', 2, '{public}', 'r2', true, 1, 0)")
			x.announce(plain)
			x.awaitState(ahead.GivenUp)
			postgrestest.Exec(x.t, x.target, "DELETE FROM quorate.shard")
			x.finish(false)
		}},
		{"an event trigger would fire", func() {
			x.do("CREATE FUNCTION noop() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'")
			x.catchUp()
			postgrestest.Exec(x.t, x.target, "CREATE EVENT TRIGGER loud ON ddl_command_end EXECUTE FUNCTION noop()", "ALTER EVENT TRIGGER loud ENABLE ALWAYS")
			x.announce(plain)
			x.awaitState(ahead.GivenUp)
			x.finish(false)
		}},
	} {
		t.Log(event.name)
		event.run()
		x.do("DROP INDEX IF EXISTS i", "SET LOCAL application_name = 'quorate test'; DELETE FROM quorate.index_build")
		x.settled()
	}
}

// The functions of a hidden index run as the table's owner, in the build and in replay. The build has
// the client's memory.
func TestAheadRunsAsOwner(t *testing.T) {
	x := newSite(t)
	owner := "owner_" + x.sourceDB
	postgrestest.Exec(t, postgrestest.Connect(t, x.server, "postgres"), "CREATE ROLE "+owner)
	x.do(`CREATE FUNCTION humble(n int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
			IF current_database() LIKE 'dest%' AND current_user NOT LIKE 'owner%' THEN RAISE 'runs as %', current_user; END IF;
			IF current_setting('application_name') = 'quorate index build' AND current_setting('maintenance_work_mem') <> '7MB' THEN RAISE 'other settings'; END IF;
			RETURN n;
		END $$`, "ALTER TABLE t OWNER TO "+owner, "CREATE TYPE pair AS (a int, b int)", "INSERT INTO t (id) VALUES (1001)")
	x.catchUp()
	postgrestest.Exec(t, x.client, "SET maintenance_work_mem = '7MB'")
	x.announce("CREATE INDEX CONCURRENTLY i ON t (humble(n))")
	x.awaitState(ahead.Complete)
	x.do("INSERT INTO t (id) VALUES (1002)")
	x.catchUp()
	if x.s.Stats().Retries > 0 { // a second attempt reads the table's definition again
		t.Error("replay has first run the function as a superuser")
	}
	x.finish(true)
	x.settled()

	x.announce("CREATE INDEX CONCURRENTLY j ON t (n) WHERE ROW(id, n)::pair > '(1,1)'::pair")
	x.awaitState(ahead.GivenUp)
	x.finish(false)
	x.settled()

	// A database that leaves the cluster keeps no hidden index.
	x.announce("CREATE UNIQUE INDEX CONCURRENTLY k ON t (n)")
	x.awaitState(ahead.Complete)
	if err := catalog.Remove(t.Context(), x.target, catalog.UninstallOptions{}); err != nil {
		t.Fatal(err)
	}
	if one[bool](t, x.target, "SELECT EXISTS (SELECT FROM pg_class WHERE relname LIKE 'quorate_ahead%')") {
		t.Error("a hidden index has outlasted the removal of Quorate")
	}
	x.fail()
}

// The leader's command waits for the followers while writers go on, for a bounded time.
func TestAheadHoldsCommand(t *testing.T) {
	x := newSite(t)
	held := fmt.Sprintf("EXISTS (SELECT FROM pg_stat_activity WHERE pid = %d AND wait_event = 'PgSleep')", x.client.PgConn().PID())
	var awaited atomic.Bool
	awaited.Store(true)
	announcer := ahead.Announcer{Every: 10 * time.Millisecond, Leads: func() bool { return true }, Awaited: func(string) bool { return awaited.Load() },
		Connect: func(ctx context.Context) (*pgx.Conn, error) { return pgx.Connect(ctx, x.server.DSN(x.sourceDB)) }}
	var running sync.WaitGroup
	running.Go(func() {
		if err := announcer.Run(t.Context()); err != nil && t.Context().Err() == nil {
			t.Error(err)
		}
	})
	t.Cleanup(running.Wait)

	x.start("CREATE INDEX CONCURRENTLY i ON t (n)")
	x.await(x.source, "EXISTS (SELECT FROM quorate.running_build WHERE index IS NOT NULL AND started < now() - interval '1 s')")
	postgrestest.Exec(t, x.old, "COMMIT")
	x.await(x.source, held)
	x.do("UPDATE t SET n = 0 WHERE id = 1")
	awaited.Store(false)
	if err := <-x.ended; err != nil {
		t.Fatal(err)
	}
	x.settled()

	// The hold is bounded although nobody ends it.
	awaited.Store(true)
	x.start("CREATE INDEX CONCURRENTLY j ON t (word)")
	x.await(x.source, "EXISTS (SELECT FROM quorate.running_build WHERE index = 'j'::regclass)")
	x.commit()
	x.settled()
}

// A region that follows again drops what its clients' failed builds have left, because no other
// region has these indexes. It keeps those that it has sent.
func TestFormerLeaderDropsFailedBuilds(t *testing.T) {
	x := newSite(t)
	client, old := postgrestest.Connect(t, x.server, x.destDB), postgrestest.Connect(t, x.server, x.destDB)
	ballot := int64(1)
	// led runs statements on the follower while it leads. The last one is a build that outlasts the term.
	led := func(statements ...string) {
		t.Helper()
		ballot += 2
		if err := catalog.OpenFence(t.Context(), x.target, catalog.DefaultShard, ballot, 2); err != nil {
			t.Fatal(err)
		}
		last := len(statements) - 1
		for _, sql := range statements[:last] {
			_, _ = client.Exec(t.Context(), sql) // builds are meant to fail
		}
		postgrestest.Exec(t, old, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT 1")
		building, ended := postgrestest.Connect(t, x.server, x.destDB), make(chan error, 1)
		pid := building.PgConn().PID()
		go func() { _, err := building.Exec(t.Context(), statements[last]); ended <- err }()
		x.await(x.target, fmt.Sprintf("%d = ANY (pg_blocking_pids(%d))", old.PgConn().PID(), pid))
		if err := x.s.ForceProgress(t.Context(), []Transaction{{Slot: x.slot + 1}}); err != nil { // as a leader does
			t.Fatal(err)
		}
		x.slot++
		x.await(x.target, "to_regclass('i') IS NOT NULL")
		postgrestest.Exec(t, x.target, fmt.Sprintf("SELECT quorate.close_fence('main', %d, 1)", ballot+1))
		if err := x.s.EndBuilds(t.Context(), "a new term has begun"); err != nil {
			t.Fatal(err)
		}
		x.do("UPDATE t SET word = word || 'x' WHERE id = 1")
		x.catchUp()
		postgrestest.Exec(t, old, "COMMIT")
		if err := <-ended; err == nil {
			t.Fatal("the build has succeeded")
		}
	}

	led("CREATE INDEX CONCURRENTLY i ON t (gated(n))")
	x.do("DROP FUNCTION gated")
	x.catchUp()
	x.settled()

	led("CREATE UNIQUE INDEX CONCURRENTLY twice ON t (mood)", "ALTER INDEX twice RENAME TO renamed", "CREATE INDEX CONCURRENTLY i ON t (n)")
	postgrestest.Exec(t, x.target, "SELECT quorate.drop_here('renamed')") // the renaming has sent it, and this test's log goes one way
	postgrestest.Exec(t, x.target, "REINDEX TABLE t")
	x.do("TRUNCATE t", "INSERT INTO t (id, mood) VALUES (1, 'calm'), (2, 'calm')")
	x.catchUp()
	x.settled()

	// All regions have an index whose DROP INDEX CONCURRENTLY was interrupted.
	x.do("CREATE INDEX everywhere ON t (day)")
	x.catchUp()
	led("UPDATE pg_index SET indisvalid = false WHERE indexrelid = 'everywhere'::regclass", "CREATE INDEX CONCURRENTLY i ON t (n)")
	x.do("DROP INDEX everywhere")
	x.catchUp()
	x.settled()
}

// PostgreSQL releases the table before a concurrent build commits. A command that has waited for
// the table may then reach the log first.
func TestBuildIsOvertaken(t *testing.T) {
	x := newSite(t)
	other := postgrestest.Connect(t, x.server, x.sourceDB)
	owner := "heir_" + x.sourceDB
	postgrestest.Exec(t, postgrestest.Connect(t, x.server, "postgres"), "CREATE ROLE "+owner, "CREATE ROLE former_"+owner)
	x.do("CREATE SCHEMA s", "GRANT ALL ON SCHEMA s TO PUBLIC", "CREATE TABLE s.u (a int, b text)", "ALTER TABLE s.u OWNER TO former_"+owner, "CREATE MATERIALIZED VIEW m AS SELECT 1 AS a")
	x.catchUp()
	const indexes = `SELECT string_agg(pg_get_indexdef(indexrelid), E'\n' ORDER BY indexrelid::regclass::text) FROM pg_index WHERE indexrelid::regclass::text ~ '\mi\d'`
	for i, tc := range []struct {
		set, on, queued string
		announced       bool
	}{
		{"", "t (n)", "ALTER TABLE t RENAME n TO k", false},
		{"", "t (k)", "ALTER TABLE t RENAME k TO n", true},
		{"SET default_transaction_isolation = 'repeatable read'", "t (n)", "ALTER TABLE t RENAME n TO k; ALTER TABLE t RENAME id TO n", false},
		{"", "t (gated(n))", "ALTER FUNCTION gated RENAME TO opened", false},
		{"", "m (a)", "ALTER MATERIALIZED VIEW m RENAME a TO b", false},
		{"SET ROLE former_" + owner, "s.u (a)", "ALTER TABLE s.u OWNER TO " + owner, false},
		{"SET standard_conforming_strings = off", `s.u (a) TABLESPACE pg_default WHERE b <> '\\'`, "ALTER TABLE s.u RENAME TO v", false},
		{"", "s.v (a)", "ALTER SCHEMA s RENAME TO z", false},
		{"", "t (day)", "ALTER TABLE t DROP day", true},
	} {
		t.Log(tc.queued)
		postgrestest.Exec(t, x.client, "RESET ALL; RESET ROLE; "+tc.set)
		statement := fmt.Sprintf("CREATE INDEX CONCURRENTLY i%d ON %s", i, tc.on)
		if tc.announced {
			x.announce(statement)
			x.awaitState(ahead.Complete)
			x.restart() // so that replay runs the command
		} else {
			x.start(statement)
		}
		queued := make(chan error, 1)
		go func() { _, err := other.Exec(t.Context(), tc.queued); queued <- err }()
		x.eventually("the command waits or has ended", func() bool {
			return len(queued) > 0 || one[bool](t, x.source, "SELECT wait_event IN ('relation', 'PgSleep') IS TRUE FROM pg_stat_activity WHERE pid = $1", other.PgConn().PID())
		})
		x.commit()
		// PostgreSQL cannot drop an index whose build has not committed.
		if err := <-queued; err != nil && !strings.Contains(tc.queued, "DROP") {
			t.Fatal(err)
		} else if err != nil {
			t.Log(err)
		}
		x.settled()
		if want, got := one[string](t, x.source, indexes), one[string](t, x.target, indexes); got != want {
			t.Fatalf("the follower has\n%s\nwant\n%s", got, want)
		}
	}
}

// Where the probe table_changes fails, regions share no invalid indexes. Then a build gives the leader's sidecar nothing to send
// until its index has become valid without a command in the log.
func TestBuildLeavesGlobalsAtRest(t *testing.T) {
	x := newSite(t)
	// The lost feature itself would refuse the commands that lead here.
	postgrestest.Exec(t, x.source, "SET LOCAL quorate.bookkeeping = on; CREATE OR REPLACE FUNCTION quorate.sends_unfinished() RETURNS boolean LANGUAGE sql AS 'SELECT false'")
	want := func(changed bool, when string) {
		t.Helper()
		if got, err := catalog.GlobalsChanged(t.Context(), x.source); err != nil || got != changed {
			t.Errorf("%s there is something to send: %v, %v", when, got, err)
		}
	}
	for _, mend := range []string{"REINDEX INDEX i", "REINDEX INDEX CONCURRENTLY i", "TRUNCATE t"} {
		x.do("DROP INDEX IF EXISTS i", "SELECT quorate.announce_globals(false, '{}')")
		want(false, "at first")
		x.start("CREATE INDEX CONCURRENTLY i ON t (n)")
		want(false, "during a build")
		x.do("CREATE TEMP TABLE beside (id int)", "CREATE INDEX ON beside (id)", "DROP TABLE beside")
		want(false, "after another index")
		x.fail()
		want(false, "after the failure")
		x.do(mend)
		want(true, "after "+mend)
	}
}
