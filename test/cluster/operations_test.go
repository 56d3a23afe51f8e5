package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/skip"
)

// TestOperations runs what a sound cluster meets every day: sessions in followers, schema changes, transfers, and more writes than replay can take.
func TestOperations(t *testing.T) {
	c := startForOperations(t)
	c.scenario(t, "fence_at_every_table", fenceAtEveryTable)
	c.scenario(t, "sessions_of_a_follower", sessionsOfAFollower)
	c.scenario(t, "ddl_replicates", ddlReplicates)
	c.scenario(t, "planned_transfer", plannedTransfer)
	c.scenario(t, "slow_replay", slowReplay)
}

// TestDataDirPutBack restores a sidecar's files to an earlier state.
func TestDataDirPutBack(t *testing.T) {
	c := startForOperations(t)
	c.scenario(t, "rolled_back_data_dir", rolledBackDataDir) // while there is little to seed
	c.scenario(t, "copied_while_running", copiedWhileRunning)
}

// TestStopsAndInterruptions has replay stop, a server hang, and commands wait or end half way. An operator mends what they leave.
func TestStopsAndInterruptions(t *testing.T) {
	c := startForOperations(t)
	c.scenario(t, "replay_stops", replayStops)
	c.scenario(t, "mended_by_hand", mendedByHand)
	c.scenario(t, "slow_leader_stays", slowLeaderStays)
	c.scenario(t, "index_is_built_ahead", indexIsBuiltAhead)
	c.scenario(t, "interrupted_commands", interruptedCommands)
	c.scenario(t, "connections_stay_local", connectionsStayLocal)
}

func TestIndexBuildsMeetFaults(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	indexBuildsMeetFaults(t, startForOperations(t))
}

func TestMillionRowsInOneTransaction(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	largeTransaction(t, startForOperations(t))
}

func TestSeedKilledHalfWay(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	seedKilledHalfWay(t, startForOperations(t))
}

func startForOperations(t *testing.T) *Cluster {
	postgrestest.SkipIfShort(t)
	t.Parallel() // it mostly waits
	// What cannot be replayed is to show, and not to be healed.
	return Start(t, Options{Regions: 3, Settings: map[string]string{"replay.max_lag": "1s", "replay.heal": "false"}})
}

// Followers apply entries more slowly than clients write. A region that had to lead
// would first have to catch up, so the writers are slowed down until replay keeps up
// with them.
func slowReplay(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE slow (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY)",
		`CREATE FUNCTION slow_replay(id bigint) RETURNS bigint LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
			IF pg_replication_origin_session_is_setup() THEN PERFORM pg_sleep(0.02); END IF;
			RETURN id;
		END $$`,
		"CREATE INDEX ON slow (slow_replay(id))")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var writers sync.WaitGroup
	for range 8 {
		conn := c.Connect(leader)
		writers.Go(func() {
			for ctx.Err() == nil {
				if _, err := conn.Exec(ctx, "INSERT INTO slow DEFAULT VALUES"); err != nil && ctx.Err() == nil {
					t.Errorf("write: %v", err)
					return
				}
			}
		})
	}
	c.Eventually(time.Minute, "commits are confirmed later", func(context.Context) error {
		health := c.replica(leader).Health
		_, after, _ := strings.Cut(health, "commits take up to ")
		wait, _, _ := strings.Cut(after, " ")
		if d, err := time.ParseDuration(wait); err != nil || d < 200*time.Millisecond {
			return errors.New(health)
		}
		return nil
	})
	conn, begun := c.Connect(leader), time.Now()
	for range 10 {
		if _, err := conn.Exec(ctx, "INSERT INTO slow DEFAULT VALUES"); err != nil {
			t.Fatal(err)
		}
	}
	if took := time.Since(begun); took < time.Second {
		t.Errorf("replay does not keep up, and ten commits took %v", took)
	}
	stop()
	writers.Wait()
	c.AwaitEqual()
	c.Eventually(30*time.Second, "commits are confirmed at once again", func(context.Context) error {
		if health := c.replica(leader).Health; strings.Contains(health, "commits take up to") {
			return errors.New(health)
		}
		return nil
	})
}

// The other regions recognise a data_dir that was restored to an earlier state: the
// replica stops, and the region joins as a new one by itself.
func rolledBackDataDir(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE rolled (id int PRIMARY KEY)", "INSERT INTO rolled SELECT generate_series(1, 100)")
	c.AwaitEqual()
	region := c.other(leader)
	data, copied := c.Region(region).DataDirs["sidecar"], filepath.Join(c.Dir, "copied")
	c.KillNow(region, sandbox.Sidecar)
	copyAll(t, data, copied)
	before := c.logs()[region].Replica
	c.StartAgain(region)
	c.Exec(leader, "INSERT INTO rolled SELECT generate_series(101, 200)")
	c.AwaitEqual()
	c.putBack(region, copied, data, max(before, c.logs()[region].Replica))
	c.Exec(c.Leader(), "INSERT INTO rolled SELECT generate_series(201, 300)")
	c.AwaitEqual()
	c.awaitVotes()
}

// copyAll copies a directory, even while files in it are being written.
func copyAll(t *testing.T, from, to string) {
	t.Helper()
	var err error
	for range 5 { // a file may be replaced while cp looks at it
		var out []byte
		if out, err = exec.Command("cp", "-a", from, to).CombinedOutput(); err == nil {
			return
		}
		err = fmt.Errorf("%w: %s", err, out)
		os.RemoveAll(to)
	}
	t.Fatal(err)
}

// putBack stops a region's sidecar, replaces one of its directories by a copy, and
// waits until the region has another replica id than before.
func (c *Cluster) putBack(region, copied, dir string, was uint32) {
	c.t.Helper()
	const told = "was restored to an earlier state"
	before := c.logged(region, told)
	c.AllowCopy(region)
	c.KillNow(region, sandbox.Sidecar)
	if err := errors.Join(os.RemoveAll(dir), os.Rename(copied, dir)); err != nil {
		c.t.Fatal(err)
	}
	c.StartAgain(region)
	c.Eventually(time.Minute, region+" to be a new replica", func(context.Context) error {
		if now := c.logs()[region].Replica; now <= was {
			return fmt.Errorf("it is replica %d", now)
		}
		return nil
	})
	if c.logged(region, told) == before {
		c.t.Errorf("the log of %s does not say why", region)
	}
}

// awaitVotes waits until no region's replica is one that only learns.
func (c *Cluster) awaitVotes() {
	c.t.Helper()
	c.Eventually(time.Minute, "the new replica to vote", func(context.Context) error {
		if out := c.ctl("member", "list"); strings.Contains(out, "learner") {
			return errors.New(out)
		}
		return nil
	})
}

// A data_dir, and then only a log, is copied while its sidecar runs under load, and
// restored later. Nothing in the copy shows that it is one: it looks like the state
// before the next start.
func copiedWhileRunning(t *testing.T, c *Cluster) {
	leader := c.Leader()
	AppenderSchema(c, leader)
	c.AwaitEqual()
	a := StartAppender(c, 4)
	defer a.Stop()
	a.AwaitProgress(t, 50, time.Minute)
	region := c.other(leader)
	data, copied := c.Region(region).DataDirs["sidecar"], filepath.Join(c.Dir, "copied")
	for _, part := range []string{"", "log"} {
		was := c.logs()[region].Replica
		copyAll(t, filepath.Join(data, part), copied)
		a.AwaitProgress(t, 50, time.Minute)
		c.putBack(region, copied, filepath.Join(data, part), was)
		a.AwaitProgress(t, 50, time.Minute)
		c.awaitVotes()
	}

	// All sidecars are killed at once. None of them is mistaken for a restored one, and
	// they start without help from others.
	was := c.logs()
	for _, region := range c.Names {
		c.KillNow(region, sandbox.Sidecar)
	}
	begun := time.Now()
	for _, region := range c.Names {
		c.StartAgain(region)
	}
	a.AwaitProgress(t, 50, time.Minute)
	t.Logf("commits continue %v after all sidecars were killed", time.Since(begun).Round(time.Millisecond))
	a.Stop()
	c.AwaitEqual()
	for region, now := range c.logs() {
		if now.Replica != was[region].Replica {
			t.Errorf("%s is replica %d, and was %d", region, now.Replica, was[region].Replica)
		}
	}
	a.Check(t)
}

// Ordinary tools evade the fence in these ways; here they are tested on a whole
// cluster. The changes of a session in the replica role on the leader must reach the
// followers, and the tables that replay creates there must refuse writes.
func fenceAtEveryTable(t *testing.T, c *Cluster) {
	leader := c.Leader()
	conn := c.Connect(leader)
	must(t, conn, "SET session_replication_role = replica",
		"CREATE TABLE loaded (id int PRIMARY KEY)", "INSERT INTO loaded SELECT generate_series(1, 100)", "ALTER TABLE loaded ADD v text DEFAULT 'x'",
		"CREATE TABLE whole (id int PRIMARY KEY) PARTITION BY RANGE (id)", "CREATE TABLE leaf PARTITION OF whole FOR VALUES FROM (0) TO (100)",
		"CREATE TABLE attached (id int PRIMARY KEY)", "ALTER TABLE whole ATTACH PARTITION attached FOR VALUES FROM (100) TO (200)",
		"INSERT INTO leaf VALUES (1)", "INSERT INTO whole VALUES (150)")
	c.AwaitEqual()
	for _, region := range c.without(leader) {
		t.Run("replica_role_ddl in "+region, func(t *testing.T) {
			if n := query[int](c, region, "SELECT count(*)::int FROM loaded WHERE v = 'x'"); n != 100 {
				t.Errorf("%s holds %d of 100 rows of what a session in the replica role created and loaded", region, n)
			}
		})
		t.Run("leaf_write in "+region, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
			defer cancel()
			for _, role := range []string{"origin", "replica"} {
				conn := c.Connect(region)
				must(t, conn, "SET session_replication_role = "+role, "SET default_transaction_read_only = off")
				for _, sql := range []string{"INSERT INTO leaf VALUES (2)", "UPDATE leaf SET id = 3", "DELETE FROM attached", "TRUNCATE leaf", "INSERT INTO whole VALUES (3)",
					"INSERT INTO loaded VALUES (1000)", "COPY loaded FROM PROGRAM 'echo 7'", "CREATE TABLE u (id int)", "ALTER TABLE whole DETACH PARTITION leaf", "DROP TABLE loaded", "ALTER TABLE leaf DISABLE TRIGGER ALL"} {
					var pg *pgconn.PgError
					if _, err := conn.Exec(ctx, sql); !errors.As(err, &pg) || pg.Code != "25006" || pg.Hint == "" {
						t.Errorf("role %s: %s: %v; want 25006 with a hint", role, sql, err)
					}
				}
			}
		})
	}
}

// An ordinary session on a follower can do things that no fence sees. These must not
// cause the database to be replaced, nor get into the new term when the region is
// promoted.
func sessionsOfAFollower(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1), (2)")
	c.AwaitEqual()
	follower := c.other(leader)
	before := query[int64](c, follower, "SELECT incarnation FROM quorate.identity")

	// A message changes no data, so the fence does not refuse it.
	c.Exec(follower, "SELECT pg_logical_emit_message(true, 'outbox', 'something happened')", "CREATE TEMP TABLE x AS SELECT 1")

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	early := c.Connect(follower)
	must(t, early, asOperator)
	if _, err := early.Exec(ctx, "BEGIN"); err != nil {
		t.Fatal(err)
	}
	if _, err := early.Exec(ctx, "SELECT * FROM t WHERE id = 1 FOR UPDATE"); err != nil { // takes a transaction id
		t.Fatal(err)
	}
	c.HandOver(follower)
	if _, err := early.Exec(ctx, "UPDATE t SET id = 10 WHERE id = 1"); err == nil {
		if _, err = early.Exec(ctx, "COMMIT"); err == nil {
			t.Error("a transaction that began before the region led was committed in its term")
		}
	}
	c.Exec(follower, "INSERT INTO t VALUES (3)")
	c.AwaitEqual()
	if after := query[int64](c, follower, "SELECT incarnation FROM quorate.identity"); after != before {
		t.Error("the region's database was replaced")
	}
	if n := query[int](c, follower, "SELECT count(*)::int FROM t WHERE id IN (1, 2, 3)"); n != 3 {
		t.Errorf("%d of the 3 rows are there", n)
	}
}

// Schema changes by psql at the leader must appear in the pg_dump of every region.
func ddlReplicates(t *testing.T, c *Cluster) {
	leader := c.Leader()
	for _, script := range []string{
		`CREATE SCHEMA shop; CREATE SCHEMA gone;
		 CREATE TYPE shop.state AS ENUM ('new', 'paid');
		 CREATE DOMAIN shop.amount AS numeric(12,2) CHECK (VALUE >= 0);
		 CREATE SEQUENCE shop.numbers START 100 INCREMENT 5;
		 CREATE TABLE shop.customer (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text NOT NULL UNIQUE);
		 CREATE TABLE shop."Order" (id bigint DEFAULT nextval('shop.numbers') PRIMARY KEY, customer int REFERENCES shop.customer ON DELETE CASCADE,
			total shop.amount, state shop.state DEFAULT 'new', twice numeric GENERATED ALWAYS AS (total * 2) STORED, extra jsonb);
		 CREATE TABLE gone.a (id int PRIMARY KEY); CREATE TABLE gone.b (id serial PRIMARY KEY); CREATE SEQUENCE gone.s; CREATE VIEW gone.v AS SELECT id FROM gone.a;`,
		`CREATE INDEX order_state ON shop."Order" (state) WHERE total > 10; CREATE INDEX dropped_index ON shop."Order" USING gin (extra);
		 CREATE VIEW shop.paid AS SELECT id, total FROM shop."Order" WHERE state = 'paid';
		 CREATE MATERIALIZED VIEW shop.sums AS SELECT customer, sum(total) FROM shop."Order" GROUP BY 1 WITH NO DATA;
		 CREATE FUNCTION shop.count_all() RETURNS bigint LANGUAGE sql STABLE AS 'SELECT count(*) FROM shop."Order"';
		 CREATE FUNCTION shop.touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.extra := '{"touched": true}'; RETURN NEW; END $$;
		 CREATE TRIGGER touched BEFORE INSERT ON shop."Order" FOR EACH ROW EXECUTE FUNCTION shop.touch();
		 COMMENT ON TABLE shop."Order" IS 'what was ordered; and "quoted" it''s';`,
		`INSERT INTO shop.customer (name) SELECT 'c' || n FROM generate_series(1, 50) n;
		 INSERT INTO shop."Order" (customer, total) SELECT 1 + n % 50, n FROM generate_series(0, 499) n; INSERT INTO gone.a SELECT generate_series(1, 9);`,
		`ALTER TYPE shop.state ADD VALUE 'sent' AFTER 'paid';`,
		`BEGIN; ALTER TABLE shop.customer ADD joined date NOT NULL DEFAULT '2020-01-01'; ALTER TABLE shop.customer ALTER name TYPE varchar(80);
		 UPDATE shop.customer SET joined = '2021-02-03' WHERE id % 2 = 0; ALTER TABLE shop.customer RENAME name TO called; COMMIT;`,
		`BEGIN; CREATE TABLE shop.never (id int); ROLLBACK;`,
		`ALTER TABLE shop."Order" ADD CONSTRAINT small CHECK (total < 100000), DROP COLUMN twice; ALTER SEQUENCE shop.numbers INCREMENT 7 CACHE 3;
		 ALTER INDEX shop.order_state RENAME TO order_by_state; ALTER VIEW shop.paid RENAME TO settled; DROP INDEX shop.dropped_index;
		 DROP VIEW gone.v; DROP SEQUENCE gone.s; DROP TABLE gone.a; DROP SCHEMA gone CASCADE;`,
		`CREATE INDEX CONCURRENTLY order_customer ON shop."Order" (customer);`,
		`CREATE TABLE shop.emptied (id int PRIMARY KEY); INSERT INTO shop.emptied SELECT generate_series(1, 100); TRUNCATE shop.emptied; INSERT INTO shop.emptied VALUES (7);
		 CREATE TABLE shop.renewed (id int GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY, v int); INSERT INTO shop.renewed (v) SELECT generate_series(1, 100);
		 TRUNCATE shop.renewed RESTART IDENTITY; INSERT INTO shop.renewed (v) VALUES (1), (2);`,
	} {
		if out, err := c.Psql(leader, "-q", "-c", script); err != nil {
			// -c sends one transaction; what may not be in one comes by itself.
			t.Fatalf("psql: %v: %s\n%s", err, out, script)
		}
	}
	c.AwaitEqual()
	want := dumpSchema(t, c, leader)
	for _, must := range []string{`TABLE shop."Order"`, "order_by_state", "order_customer", "VIEW shop.settled", "MATERIALIZED VIEW shop.sums", "'sent'", "called character varying(80)", "TRIGGER touched", "INCREMENT BY 7"} {
		if !strings.Contains(want, must) {
			t.Errorf("the leader's schema does not hold %q", must)
		}
	}
	for _, no := range []string{"gone", "dropped_index", "shop.never", "twice"} {
		if strings.Contains(want, no) {
			t.Errorf("the leader's schema holds %q", no)
		}
	}
	for _, region := range c.without(leader) {
		if got := dumpSchema(t, c, region); got != want {
			t.Errorf("the schema of %s differs from that of %s:\n%s", region, leader, difference(want, got))
		}
	}
	if n := query[string](c, leader, "SELECT string_agg(id::text, ',' ORDER BY id) FROM shop.renewed"); n != "1,2" {
		t.Errorf("ids after TRUNCATE … RESTART IDENTITY are %s", n)
	}
	t.Logf("%d lines of schema are equal in %v", strings.Count(want, "\n"), c.Names)
}

// A schema change fails in a follower. Replay stops there and reports that as long as
// it lasts; meanwhile the region can be read, and repaired.
func replayStops(t *testing.T, c *Cluster) {
	leader := c.Leader()
	region := c.other(leader)
	c.AwaitEqual()
	c.AllowStop(region)
	c.byHand(region, "CREATE TABLE clerk (made_by text)")
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	reader := c.Connect(region)
	must(t, reader, asOperator, "CREATE TEMP TABLE notes (id int)", "BEGIN", "INSERT INTO notes VALUES (1)")
	c.Exec(leader, "CREATE TABLE clerk (id int PRIMARY KEY)", "INSERT INTO clerk VALUES (1)")
	const why = `relation "clerk" already exists`
	stopped := func() error {
		if r := c.Region(region); r.State != "stopped" || r.Healthy || !strings.Contains(r.Health, why) {
			return fmt.Errorf("it is %s: %s", r.State, r.Health)
		}
		return nil
	}
	c.Eventually(30*time.Second, region+" to say why replay stopped", func(context.Context) error { return stopped() })
	for until := time.Now().Add(3 * time.Second); time.Now().Before(until); time.Sleep(20 * time.Millisecond) {
		if err := stopped(); err != nil {
			t.Fatalf("while replay is stopped %v", err)
		}
	}
	if _, err := reader.Exec(ctx, "COMMIT"); err != nil {
		t.Errorf("a session of %s did not outlast its replay: %v", region, err)
	}
	if n := c.logged(region, "replay stopped"); n != 1 {
		t.Errorf("its log says %d times why", n)
	}
	c.byHand(region, "DROP TABLE clerk")
	c.AwaitEqual()
	c.Exec(leader, "DROP TABLE clerk")
	c.AwaitEqual()
}

func dumpSchema(t *testing.T, c *Cluster, region string) string {
	t.Helper()
	out, err := exec.Command("pg_dump", "-s", "-N", "quorate", "-N", "quorate_fence", "-d", c.DSN(region)).Output()
	if err != nil {
		if ended, ok := errors.AsType[*exec.ExitError](err); ok {
			t.Fatalf("pg_dump of %s: %v: %s", region, err, ended.Stderr)
		}
		t.Fatal(err)
	}
	// Newer versions guard a dump by a random word.
	lines := slices.DeleteFunc(strings.Split(string(out), "\n"), func(l string) bool {
		return strings.HasPrefix(l, `\restrict`) || strings.HasPrefix(l, `\unrestrict`)
	})
	return strings.Join(lines, "\n")
}

// difference returns the lines that only one of two texts has.
func difference(a, b string) string {
	var out strings.Builder
	for _, side := range []struct{ mark, have, other string }{{"-", a, b}, {"+", b, a}} {
		other := map[string]bool{}
		for l := range strings.SplitSeq(side.other, "\n") {
			other[l] = true
		}
		for l := range strings.SplitSeq(side.have, "\n") {
			if !other[l] {
				out.WriteString(side.mark + l + "\n")
			}
		}
	}
	if out.Len() == 0 {
		return "the same lines in another order"
	}
	return out.String()
}

// A server that hangs for a second, or has more work than processors, must not be taken
// for a dead one. Its sidecar stays connected, and leadership depends on nothing else
// there. (The simulator tests how long elections take.)
func slowLeaderStays(t *testing.T, c *Cluster) {
	leader := c.Leader()
	const session = "SELECT backend_start::text FROM pg_stat_activity WHERE application_name = 'quorate control'"
	before := query[string](c, leader, session)
	c.Do("pause", func(ctx context.Context) error { return c.Pause(ctx, leader, sandbox.Postgres) })
	time.Sleep(time.Second)
	c.Do("resume", func(ctx context.Context) error { return c.Resume(ctx, leader, sandbox.Postgres) })
	var busy sync.WaitGroup
	for range 10 {
		conn := c.Connect(leader)
		busy.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			defer cancel()
			_, _ = conn.Exec(ctx, "SELECT count(*) FROM generate_series(1, 1000000000)") // until it is cancelled
		})
	}
	busy.Wait()
	if after := query[string](c, leader, session); after != before {
		t.Errorf("the sidecar reconnected at %s, before at %s", after, before)
	}
}

// Leadership moves from region to region under load. Clients only see refused writes
// and terminated sessions, and no acknowledged write is lost.
func plannedTransfer(t *testing.T, c *Cluster) {
	c.Exec(c.Leader(), "CREATE TABLE handed (client int, number int, PRIMARY KEY (client, number))")
	c.AwaitEqual()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	const clients = 4
	var mu sync.Mutex
	acked, uncertain, errs := make([][]int, clients), make([]map[int]bool, clients), map[string]int{}
	var gap time.Duration
	last := time.Now()
	var running sync.WaitGroup
	for id := range clients {
		uncertain[id] = map[int]bool{}
		running.Go(func() {
			var conn *pgx.Conn
			failed := func(what string, err error) {
				mu.Lock()
				errs[what+sqlState(err)]++
				mu.Unlock()
			}
			region := id
			for number := 1; ctx.Err() == nil; {
				op, cancel := context.WithTimeout(context.Background(), 30*time.Second)
				if conn == nil {
					var err error
					if conn, err = pgx.Connect(op, c.DSN(c.Names[region%len(c.Names)])); err != nil {
						failed("connect: ", err)
						conn = nil
						cancel()
						sleep(ctx, 10*time.Millisecond)
						continue
					}
				}
				_, err := conn.Exec(op, "INSERT INTO handed VALUES ($1, $2)", id, number)
				cancel()
				mu.Lock()
				if err == nil {
					acked[id] = append(acked[id], number)
					gap, last = max(gap, time.Since(last)), time.Now()
				} else if !Refused(err) {
					uncertain[id][number] = true
				}
				mu.Unlock()
				number++
				if err != nil {
					failed("", err)
					conn.Close(context.Background())
					conn = nil
					region++
					sleep(ctx, 2*time.Millisecond)
				}
			}
			if conn != nil {
				conn.Close(context.Background())
			}
		})
	}
	count := func() (n int) {
		mu.Lock()
		defer mu.Unlock()
		for _, a := range acked {
			n += len(a)
		}
		return n
	}
	progress := func() {
		t.Helper()
		from := count()
		c.Eventually(30*time.Second, "100 more commits", func(context.Context) error {
			if n := count() - from; n < 100 {
				return fmt.Errorf("%d", n)
			}
			return nil
		})
	}
	mu.Lock()
	gap, last = 0, time.Now()
	mu.Unlock()
	progress()
	for range 3 {
		to := c.other(c.Leader())
		begun := time.Now()
		said := c.HandOver(to)
		if !strings.Contains(said, "writes paused for") {
			t.Errorf("the pause is not told: %q", said)
		}
		progress()
		t.Logf("%s (command and check took %v)", said, time.Since(begun).Round(time.Millisecond))
	}
	stop()
	running.Wait()
	c.AwaitEqual()
	for state, n := range errs {
		if state != "25006" && state != "57P01" {
			t.Errorf("clients saw %s, %d times", state, n)
		}
	}
	for _, region := range c.Names {
		have := make([]map[int]bool, clients)
		for id := range have {
			have[id] = map[int]bool{}
		}
		conn := c.Connect(region)
		rows, err := conn.Query(context.Background(), "SELECT client, number FROM handed")
		if err != nil {
			t.Fatal(err)
		}
		var id, number int
		if _, err := pgx.ForEachRow(rows, []any{&id, &number}, func() error { have[id][number] = true; return nil }); err != nil {
			t.Fatal(err)
		}
		for id := range clients {
			for _, number := range acked[id] {
				if !have[id][number] {
					t.Errorf("%s lost the acknowledged (%d, %d)", region, id, number)
				}
				delete(have[id], number)
			}
			for number := range have[id] {
				if !uncertain[id][number] {
					t.Errorf("%s holds (%d, %d), which was refused", region, id, number)
				}
			}
		}
	}
	c.awaitSlots()
	t.Logf("%d commits were acknowledged; the longest time without any was %v; clients saw %v", count(), gap.Round(time.Millisecond), errs)
}

// awaitSlots waits until every server has one replication slot, which is in use and
// retains no WAL written before now. A slot left from the time when a region led would
// fill its disk.
func (c *Cluster) awaitSlots() {
	c.t.Helper()
	for _, region := range c.Names {
		end := query[string](c, region, "SELECT pg_current_wal_lsn()::text")
		c.Eventually(time.Minute, "the replication slot of "+region+" to move on", func(ctx context.Context) error {
			slots, err := queryIn[string](ctx, c.DSN(region), "SELECT coalesce(string_agg(slot_name || CASE WHEN active AND confirmed_flush_lsn >= $1::text::pg_lsn THEN '' ELSE ' at ' || confirmed_flush_lsn END, ', '), '') FROM pg_replication_slots", end)
			if err == nil && (slots == "" || strings.ContainsAny(slots, ", ")) {
				err = fmt.Errorf("%q, and WAL is at %s", slots, end)
			}
			return err
		})
	}
}

// A sidecar connects to its own PostgreSQL only, and to other regions only at their
// sidecars' ports, which are behind relays in a sandbox.
func connectionsStayLocal(t *testing.T, c *Cluster) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	st := c.Status(ctx)
	connections, err := st.Connections()
	if err != nil {
		t.Fatal(err)
	}
	own, relays := map[string]map[string]string{}, map[string]map[string]string{} // by region: address and purpose
	for _, r := range st.Regions {
		own[r.Region], relays[r.Region] = map[string]string{}, map[string]string{}
		for purpose, address := range r.Addresses {
			own[r.Region][address] = purpose
		}
	}
	for _, l := range st.Links {
		relays[l.From][l.Address] = l.To
	}
	// By whom a connection was made, by both its ends: one port of this machine serves
	// for connections to several addresses.
	callers := map[[2]string]string{}
	kinds := map[string]int{}
	reached := map[string]map[string]bool{}
	for _, conn := range connections {
		who := conn.Region + " " + string(conn.Process)
		if !conn.Called {
			continue
		}
		callers[[2]string{conn.Local, conn.Remote}] = conn.Region
		switch {
		case conn.Process == sandbox.Postgres:
			t.Errorf("the server of %s called %s", conn.Region, conn.Remote)
		case own[conn.Region][conn.Remote] == "postgres":
			kinds["to its own PostgreSQL"]++ // if the path of its unix socket is too long
		case own[conn.Region][conn.Remote] != "":
			kinds["to itself"]++
		case relays[conn.Region][conn.Remote] != "":
			kinds["to a relay"]++
			note(reached, conn.Region, relays[conn.Region][conn.Remote])
		default:
			t.Errorf("%s has a connection to %s, which is neither its PostgreSQL nor a relay of its own", who, conn.Remote)
		}
	}
	for _, conn := range connections {
		if conn.Called {
			continue
		}
		// Its other end is a relay's, a client's, or its own region's.
		from, ok := callers[[2]string{conn.Remote, conn.Local}]
		if ok {
			kinds["taken from a region"]++
		} else {
			kinds["taken"]++
		}
		if ok && from != conn.Region {
			t.Errorf("the %s of %s has a connection that came from %s itself, not by a relay", conn.Process, conn.Region, from)
		}
		if _, _, err := net.SplitHostPort(conn.Remote); err != nil {
			t.Error(err)
		}
	}
	for _, region := range c.Names {
		want := slices.Sorted(slices.Values(c.without(region)))
		if got := slices.Sorted(maps.Keys(reached[region])); !slices.Equal(got, want) {
			t.Errorf("the sidecar of %s has connections to %v, want %v", region, got, want)
		}
	}
	t.Logf("%d connections: %v", len(connections), kinds)
}

func note(in map[string]map[string]bool, region, what string) {
	if in[region] == nil {
		in[region] = map[string]bool{}
	}
	in[region][what] = true
}

// A transaction of a million rows: the followers receive all of them, and no sidecar
// needs memory for more than a part at a time.
func largeTransaction(t *testing.T, c *Cluster) {
	const rows, residentMax = 1_000_000, 400 << 20
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE large (id int PRIMARY KEY, a text, b timestamptz)")
	c.AwaitEqual()
	from := c.Region(leader).Chosen
	done := make(chan error, 1)
	begun := time.Now()
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
		defer cancel()
		conn, err := pgx.Connect(ctx, c.DSN(leader))
		if err == nil {
			_, err = conn.Exec(ctx, "INSERT INTO large SELECT n, md5(n::text) || repeat('x', n % 60), '2020-01-01'::timestamptz + n * interval '1 second' FROM generate_series(1, $1::int) n", rows)
			conn.Close(context.Background())
		}
		done <- err
	}()
	most := map[string]int64{}
	sample := func() {
		for _, region := range c.Names {
			if pid := c.Region(region).SidecarPID; pid != 0 {
				most[region] = max(most[region], resident(t, pid))
			}
		}
	}
	var took time.Duration
	for running := true; running; {
		select {
		case err := <-done:
			if err != nil {
				t.Fatal(err)
			}
			took, running = time.Since(begun), false
		case <-time.After(50 * time.Millisecond):
			sample()
		}
	}
	c.Eventually(3*time.Minute, "the rows in every region", func(ctx context.Context) error {
		sample()
		for _, region := range c.without(leader) {
			if n, err := queryIn[int](ctx, c.DSN(region), "SELECT count(*)::int FROM large"); err != nil || n != rows {
				if n != 0 {
					t.Errorf("%s shows %d of the transaction's rows", region, n)
				}
				return fmt.Errorf("%s holds %d, %w", region, n, err)
			}
		}
		return nil
	})
	everywhere := time.Since(begun)
	c.AwaitEqual()
	fragments := 0
	for _, e := range c.slots(leader, from+1) {
		if e.Kind == "fragment" {
			fragments++
		}
	}
	if fragments < 2 {
		t.Errorf("the transaction lies in %d fragments: memory was not put to the test", fragments)
	}
	for region, bytes := range most {
		if bytes > residentMax {
			t.Errorf("the sidecar of %s had %d MiB in memory", region, bytes>>20)
		}
		most[region] = bytes >> 20
	}
	t.Logf("%d rows, %d fragments, acknowledged after %v, in every region after %v; at most %v MiB resident", rows, fragments, took.Round(time.Millisecond), everywhere.Round(time.Millisecond), most)
}

// resident returns a process's memory, as the kernel counts it.
func resident(t *testing.T, pid int) int64 {
	t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.SplitSeq(string(b), "\n") {
		if value, ok := strings.CutPrefix(line, "VmRSS:"); ok {
			kib, err := strconv.ParseInt(strings.Fields(value)[0], 10, 64)
			if err != nil {
				t.Fatal(err)
			}
			return kib << 10
		}
	}
	t.Fatalf("/proc/%d/status tells no VmRSS", pid)
	return 0
}

// A region is re-seeded, and its sidecar is killed while the image is being loaded. The
// old database still exists, and the sidecar starts again by itself.
func seedKilledHalfWay(t *testing.T, c *Cluster) {
	leader := c.Leader()
	// Values of this size are stored as they are, so that the database has much to load.
	c.Exec(leader, "CREATE TABLE to_load (id int PRIMARY KEY, filler text)",
		"INSERT INTO to_load SELECT n, repeat(md5(n::text), 30) FROM generate_series(1, 130000) n")
	c.AwaitEqual()
	region := c.other(leader)
	type databases struct {
		app        uint32
		size, seed int64
	}
	look := func(ctx context.Context) (d databases, err error) {
		conn, err := pgx.Connect(ctx, c.maintenanceDSN(region))
		if err != nil {
			return d, err
		}
		defer conn.Close(context.WithoutCancel(ctx))
		err = conn.QueryRow(ctx, `SELECT coalesce(max(oid) FILTER (WHERE datname = 'app'), 0)::oid, coalesce(max(pg_database_size(oid)) FILTER (WHERE datname = 'app'), 0),
			coalesce(max(pg_database_size(oid)) FILTER (WHERE datname LIKE 'app\_%seed'), 0) FROM pg_database WHERE datname LIKE 'app%'`).Scan(&d.app, &d.size, &d.seed)
		return d, err
	}
	var before, half, after databases
	c.Do("look at the databases", func(ctx context.Context) (err error) { before, err = look(ctx); return err })
	const enough = 30 << 20
	if before.size < 4*enough {
		t.Fatalf("the database has %d MiB only: its seeding would be over at once", before.size>>20)
	}
	c.AllowCopy(region)
	c.loseSlot(region)
	images := c.logged(region, "loading an image from region")
	c.StartAgain(region)
	c.Eventually(time.Minute, "a part of the image loaded", func(ctx context.Context) (err error) {
		if half, err = look(ctx); err == nil && half.seed < enough {
			err = fmt.Errorf("%d MiB", half.seed>>20)
		}
		return err
	})
	c.KillNow(region, sandbox.Sidecar)
	c.Do("look at the databases", func(ctx context.Context) (err error) { half, err = look(ctx); return err })
	if half.app != before.app || half.size < before.size*9/10 {
		t.Errorf("the old database, oid %d of %d MiB, is now oid %d of %d MiB", before.app, before.size>>20, half.app, half.size>>20)
	}
	if half.seed == 0 {
		t.Fatal("no half-loaded database is left: the sidecar was not killed half way")
	}
	c.StartAgain(region)
	c.AwaitEqual()
	c.Do("look at the databases", func(ctx context.Context) (err error) { after, err = look(ctx); return err })
	if after.app == before.app || after.seed != 0 {
		t.Errorf("database app has oid %d, before %d; the half-loaded one has %d MiB", after.app, before.app, after.seed>>20)
	}
	if n := c.logged(region, "loading an image from region") - images; n < 2 {
		t.Errorf("an image was loaded %d times, want the one cut short and another", n)
	}
	t.Logf("%s was killed with %d of %d MiB loaded, its old database in place; it began again and is equal", region, half.seed>>20, before.size>>20)
}
