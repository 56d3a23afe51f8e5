package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestRulesOfTerms checks that nothing of an ended term takes effect later, and that no slot or commit is left waiting.
func TestRulesOfTerms(t *testing.T) {
	c := startForRules(t)
	c.scenario(t, "straggler_across_terms_fk", stragglerAcrossTerms)
	c.scenario(t, "noop_slot_wait_applied", noopSlotWaitApplied)
	c.scenario(t, "confirm_past_divergent", confirmPastDivergent)
	c.scenario(t, "fence_after_crash", fenceAfterCrash)
	c.scenario(t, "lock_pg_class", lockPgClass)
}

// TestServerLosesItsHistory takes WAL, recent commits or everything from a leader's server. The region must notice that, and take a new copy.
func TestServerLosesItsHistory(t *testing.T) {
	c := startForRules(t)
	c.scenario(t, "slot_invalidated", slotInvalidated)
	c.scenario(t, "vm_rollback", vmRollback)
	c.scenario(t, "lsn_reuse_after_wipe", lsnReuseAfterWipe)
}

// TestDrawsAcrossFailover replaces a leader whose clients only draw values of sequences.
func TestDrawsAcrossFailover(t *testing.T) {
	c := startForRules(t)
	c.scenario(t, "nextval_only_failover", nextvalOnlyFailover)
	c.scenario(t, "nextval_only_failover while a client waits", nextvalWaiterFailover)
}

// TestDumps runs pg_dump and pg_restore as applications do, also across a failover.
func TestDumps(t *testing.T) {
	c := startForRules(t)
	c.scenario(t, "whole_dump_restores", wholeDumpRestores) // while the database is empty
	c.scenario(t, "schema_for_each_application", schemaForEachApplication)
	c.scenario(t, "pg_dump_vs_alter_then_promote", pgDumpVsAlterThenPromote)
}

func startForRules(t *testing.T) *Cluster {
	postgrestest.SkipIfShort(t)
	t.Parallel() // it mostly waits
	// Readers that are not terminated would block replay forever.
	return Start(t, Options{Regions: 3, Settings: map[string]string{"replay.max_reader_delay": "1h"}})
}

// A transaction that began before its region lost leadership commits after the region
// leads again. In between another region has written conflicting rows. Replay checks no
// foreign keys, so only terminating the old transaction protects them.
func stragglerAcrossTerms(t *testing.T, c *Cluster) {
	c.Exec(c.Leader(), "CREATE TABLE parent (id int PRIMARY KEY)", "CREATE TABLE child (id int PRIMARY KEY, parent int NOT NULL REFERENCES parent)",
		"INSERT INTO parent SELECT generate_series(1, 20)")
	c.AwaitEqual()
	for i, how := range []string{"handed over", "cut off"} {
		row := i*10 + 1
		leader := c.Leader()
		next := c.other(leader)
		// These sessions are: one that has written, one that holds a lock, and two that
		// have not written yet and whose snapshots are older than the change of leader.
		writer, locker := c.Connect(leader), c.Connect(leader)
		must(t, writer, "BEGIN", fmt.Sprintf("DELETE FROM parent WHERE id = %d", row))
		must(t, locker, "BEGIN", fmt.Sprintf("SELECT FROM parent WHERE id = %d FOR UPDATE", row+1))
		readers := map[string]*pgx.Conn{}
		for _, level := range []string{"REPEATABLE READ", "SERIALIZABLE"} {
			readers[level] = c.Connect(leader)
			must(t, readers[level], "BEGIN ISOLATION LEVEL "+level, "SELECT count(*) FROM child")
		}
		switch how {
		case "handed over":
			c.HandOver(next, "--force")
		case "cut off":
			c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, leader) })
			next = c.Leader(c.without(leader)...)
		}
		for n := range 4 {
			c.Exec(next, fmt.Sprintf("INSERT INTO child VALUES (%d, %d)", row+n, row+n))
		}
		if how == "cut off" {
			c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
		}
		c.AwaitEqual()
		c.HandOver(leader)
		if ok, err := committed(writer); ok {
			t.Errorf("%s: a transaction that had deleted a parent before the other term committed after it", how)
		} else {
			t.Logf("%s: COMMIT of the writer: %v", how, err)
		}
		if _, err := locker.Exec(context.Background(), fmt.Sprintf("DELETE FROM parent WHERE id = %d", row+1)); err == nil {
			if ok, _ := committed(locker); ok {
				t.Errorf("%s: a row lock outlived the other term", how)
			}
		}
		for level, reader := range readers {
			_, err := reader.Exec(context.Background(), fmt.Sprintf("DELETE FROM parent WHERE id = %d", row+2))
			if err == nil {
				t.Errorf("%s: a %s transaction with a snapshot of before the other term wrote", how, level)
				committed(reader)
				continue
			}
			t.Logf("%s: first write of %s: %v", how, level, err)
		}
		// The region works as before for those who begin now.
		c.Exec(leader, fmt.Sprintf("DELETE FROM parent WHERE id = %d", row+5))
		c.AwaitEqual()
		for _, region := range c.Names {
			if n := query[int](c, region, "SELECT count(*)::int FROM child WHERE parent NOT IN (SELECT id FROM parent)"); n != 0 {
				t.Errorf("%s: %s has %d children without their parent", how, region, n)
			}
		}
	}
}

// The last slot of the log is an opening or a no-op, which writes nothing to any
// database. Every region must still report it as applied.
func noopSlotWaitApplied(t *testing.T, c *Cluster) {
	reached := func(what string, from uint64) {
		t.Helper()
		var target uint64
		for _, region := range c.Names {
			target = max(target, c.Region(region).Chosen)
		}
		if target <= from {
			t.Fatalf("%s: nothing was chosen after slot %d", what, from)
		}
		kinds := map[string]int{}
		for _, e := range c.slots(c.Leader(), from+1) {
			switch {
			case e.Slot > target:
			case e.Kind == "transaction" && len(e.Tables) == 0:
				kinds["roles"]++ // which a new leader reports
			default:
				kinds[e.Kind]++
			}
		}
		for kind := range kinds {
			if kind != "opening" && kind != "noop" && kind != "config" && kind != "roles" {
				t.Fatalf("%s: slots %d to %d are to hold no data, and hold %v", what, from+1, target, kinds)
			}
		}
		for _, region := range c.Names {
			c.Eventually(30*time.Second, fmt.Sprintf("%s: applied slot %d in %s", what, target, region), func(ctx context.Context) error {
				for _, sql := range []string{"SELECT quorate.applied_slot()", "SELECT applied FROM quorate.status"} {
					if at, err := queryIn[int64](ctx, c.DSN(region), sql); err != nil || uint64(at) < target {
						return fmt.Errorf("%s: %d, %w", sql, at, err)
					}
				}
				if at := c.Region(region).Applied; at < target {
					return fmt.Errorf("its sidecar says %d", at)
				}
				return nil
			})
		}
		t.Logf("%s: slots %d to %d hold %v; applied in every region", what, from+1, target, kinds)
	}
	c.AwaitEqual()
	leader := c.Leader()
	from := c.Region(leader).Chosen
	c.HandOver(c.other(leader))
	reached("handed over", from)

	leader = c.Leader()
	from = c.Region(leader).Chosen
	c.KillNow(leader, sandbox.Sidecar)
	c.Leader(c.without(leader)...)
	c.StartAgain(leader)
	c.Eventually(30*time.Second, leader+" following", func(context.Context) error {
		if r := c.Region(leader); !r.Healthy || r.Chosen <= from {
			return fmt.Errorf("%s: %s", r.State, r.Health)
		}
		return nil
	})
	reached("its sidecar killed", from)
}

// A leader that was cut off holds commits that will never be effective. While it
// recovers it confirms positions after them, which must not give success to any client:
// neither to one that has waited all along, nor to one that connects then. No client
// may read these commits either.
func confirmPastDivergent(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE told (id int PRIMARY KEY, who text)", "CREATE SEQUENCE told_ids")
	c.AwaitEqual()
	const waiters = 6
	reader := c.Connect(leader) // a session of before, which must not see them either
	conns := make([]*pgx.Conn, waiters)
	for i := range conns {
		conns[i] = c.Connect(leader)
	}
	incarnation := c.replica(leader).Incarnation
	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, leader) })

	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var ending sync.WaitGroup
	var told, ended, seen atomic.Int32
	for i, conn := range conns {
		ending.Go(func() {
			defer ended.Add(1)
			insert := fmt.Sprintf("INSERT INTO told VALUES (%d, 'waiter')", i)
			var err error
			if i%2 == 0 {
				_, err = conn.Exec(ctx, insert)
			} else {
				err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
					_, err := tx.Exec(ctx, insert)
					return err
				})
			}
			if err == nil {
				told.Add(1)
			}
		})
	}
	c.Eventually(30*time.Second, "waiters", func(ctx context.Context) error {
		n, err := queryIn[int](ctx, c.maintenanceDSN(leader), "SELECT count(*)::int FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND (query LIKE 'INSERT INTO told%' OR query = 'commit')")
		if err != nil || n < waiters {
			return fmt.Errorf("%d wait, %w", n, err)
		}
		return nil
	})

	// One client cancels its COMMIT and one never waits. PostgreSQL reports success to
	// both, which Quorate cannot prevent; their rows are undone like the others.
	c.Exec(leader, "SET synchronous_commit = local", "INSERT INTO told VALUES (2000, 'did not wait')")
	c.cancelledCommit(leader, "INSERT INTO told VALUES (2001, 'cancelled')")

	// Clients that come meanwhile, and one that only looks.
	recovered := make(chan struct{})
	var coming sync.WaitGroup
	var late []int
	var mu sync.Mutex
	id := atomic.Int32{}
	id.Store(1000)
	for range 3 {
		coming.Go(func() {
			for {
				select {
				case <-recovered:
					return
				case <-time.After(5 * time.Millisecond):
				}
				n := int(id.Add(1))
				ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
				conn, err := pgx.Connect(ctx, c.DSN(leader))
				if err == nil {
					_, err = conn.Exec(ctx, "INSERT INTO told VALUES ($1, 'late')", n)
					conn.Close(context.Background())
				}
				cancel()
				if err == nil {
					mu.Lock()
					late = append(late, n)
					mu.Unlock()
				}
			}
		})
	}
	look := func(conn *pgx.Conn) error {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		var n int32
		err := conn.QueryRow(ctx, "SELECT count(*) FROM told WHERE who = 'waiter'").Scan(&n)
		seen.Add(n)
		return err
	}
	coming.Go(func() {
		conn := reader
		for {
			if err := look(conn); err != nil {
				conn.Close(context.Background())
				ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
				fresh, err := pgx.Connect(ctx, c.DSN(leader))
				cancel()
				if err == nil {
					conn = fresh
				}
			}
			select {
			case <-recovered:
				conn.Close(context.Background())
				return
			case <-time.After(2 * time.Millisecond):
			}
		}
	})

	next := c.Leader(c.without(leader)...)
	c.Exec(next, "INSERT INTO told VALUES (100, 'the next leader')")
	if n := ended.Load(); n != 0 {
		t.Errorf("%d of the COMMITs ended while the region was cut off", n)
	}
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	c.Eventually(time.Minute, leader+" recovered", func(context.Context) error {
		if n := told.Load(); n != 0 {
			t.Fatalf("%d clients got success for a transaction that was not chosen", n)
		}
		if r := c.Region(leader); r.State != "following" || !r.Healthy {
			return fmt.Errorf("it is %s: %s", r.State, r.Health)
		}
		return nil
	})
	if now := c.replica(leader).Incarnation; now != incarnation {
		t.Errorf("it was re-seeded: its incarnation was %x and is %x", incarnation, now)
	}
	close(recovered)
	coming.Wait()
	ending.Wait()
	c.AwaitEqual()
	if n := told.Load(); n != 0 {
		t.Errorf("%d clients got success for a transaction that was not chosen", n)
	}
	if n := seen.Load(); n != 0 {
		t.Errorf("readers saw rows that were never chosen, %d times", n)
	}
	for _, region := range c.Names {
		if n := query[int](c, region, "SELECT count(*)::int FROM told WHERE who NOT IN ('the next leader', 'late')"); n != 0 {
			t.Errorf("%s holds %d rows that were not chosen", region, n)
		}
		for _, n := range late {
			if query[int](c, region, "SELECT count(*)::int FROM told WHERE id = $1", n) != 1 {
				t.Errorf("%s lacks row %d, which its client saw committed in %s", region, n, leader)
			}
		}
	}
	mustHold(t, "the file of what was discarded", c.discarded(leader), "'waiter'", "'did not wait'", "'cancelled'")
	t.Logf("%d clients waited in COMMIT at %s, none got success; %d tries of others while it recovered, %d succeeded", waiters, leader, id.Load()-1000, len(late))
}

// cancelledCommit runs a statement, cancels its wait in COMMIT, and expects
// PostgreSQL's warning.
func (c *Cluster) cancelledCommit(region, statement string) {
	c.t.Helper()
	cfg, err := pgx.ParseConfig(c.DSN(region))
	if err != nil {
		c.t.Fatal(err)
	}
	warnings := make(chan string, 10)
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { warnings <- n.Message }
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	ended := make(chan error, 1)
	go func() {
		_, err := conn.Exec(ctx, statement)
		ended <- err
	}()
	c.Eventually(30*time.Second, "the COMMIT to cancel", func(ctx context.Context) error {
		n, err := queryIn[int](ctx, c.maintenanceDSN(region), fmt.Sprintf("SELECT count(pg_cancel_backend(pid))::int FROM pg_stat_activity WHERE pid = %d AND wait_event = 'SyncRep'", conn.PgConn().PID()))
		if err == nil && n != 1 {
			err = errors.New("it does not wait yet")
		}
		return err
	})
	if err := <-ended; err != nil || len(warnings) == 0 {
		c.t.Errorf("a cancelled COMMIT ended with %v and %d warnings", err, len(warnings))
	}
}

// Clients draw values of sequences and write nothing; the leader is killed. No
// value is handed out a second time.
func nextvalOnlyFailover(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE SEQUENCE many", "CREATE SEQUENCE single INCREMENT -3 CACHE 20", "CREATE TABLE fenced (id int PRIMARY KEY)")
	const batch, total = 10_000, 1_000_000
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var mu sync.Mutex
	drawn := map[string]map[int64]bool{"many": {}, "single": {}}
	after := map[string]int{} // values acknowledged since the leader was killed
	killed := false
	twice := 0
	count := func(sequence string) int {
		mu.Lock()
		defer mu.Unlock()
		return len(drawn[sequence])
	}
	enough := func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(drawn["many"]) >= total && after["many"] > 0 && after["single"] > 0
	}
	draw := func(sequence string, n, start int) {
		var conn *pgx.Conn
		defer func() {
			if conn != nil {
				conn.Close(context.Background())
			}
		}()
		for i := start; ctx.Err() == nil && !enough(); i++ {
			if conn == nil {
				dial, cancel := context.WithTimeout(ctx, 2*time.Second)
				var err error
				conn, err = pgx.Connect(dial, c.DSN(c.Names[i%len(c.Names)]))
				if err == nil {
					// PostgreSQL cannot refuse nextval itself, so a client that uses a
					// sequence finds the leader by writes that the fence refuses
					// elsewhere.
					if _, err = conn.Exec(dial, "DELETE FROM fenced"); err != nil {
						conn.Close(context.Background())
					}
				}
				cancel()
				if err != nil {
					conn = nil
					sleep(ctx, 20*time.Millisecond)
					continue
				}
			}
			op, cancel := context.WithTimeout(ctx, 20*time.Second)
			rows, err := conn.Query(op, "SELECT nextval('"+sequence+"') FROM generate_series(1, $1)", n)
			var values []int64
			if err == nil {
				values, err = pgx.CollectRows(rows, pgx.RowTo[int64])
			}
			cancel()
			if err != nil { // nothing of it was acknowledged
				conn.Close(context.Background())
				conn = nil
				sleep(ctx, 20*time.Millisecond)
				continue
			}
			mu.Lock()
			for _, v := range values {
				if drawn[sequence][v] {
					twice++
				}
				drawn[sequence][v] = true
			}
			if killed {
				after[sequence] += len(values)
			}
			mu.Unlock()
		}
	}
	var drawing sync.WaitGroup
	for i := range 3 {
		drawing.Go(func() { draw("many", batch, i) })
	}
	drawing.Go(func() { draw("single", 1, 0) })
	c.Eventually(time.Minute, "a good part of the values", func(context.Context) error {
		if n := count("many"); n < total*2/5 || count("single") < 50 {
			return fmt.Errorf("%d values and %d", n, count("single"))
		}
		return nil
	})
	before := count("many")
	c.KillNow(leader, sandbox.Both)
	mu.Lock()
	killed = true
	mu.Unlock()
	next := c.Leader(c.without(leader)...)
	drawing.Wait()
	if ctx.Err() != nil {
		t.Fatalf("only %d values were drawn in time, and %v after the leader was killed", count("many"), after)
	}
	c.StartAgain(leader)
	c.AwaitEqual()
	if twice != 0 {
		t.Errorf("%d values were handed out twice", twice)
		for _, e := range c.slots(next, 0) {
			if e.Kind == "opening" || e.Kind == "marks" {
				t.Logf("slot %d: %s %s, term %d: %s", e.Slot, e.Verdict, e.Kind, e.TermCounter, e.Detail)
			}
		}
	}
	t.Logf("%d values of two sequences, %d of them before %s was killed, the rest from %s; none twice", count("many")+count("single"), before, leader, next)
}

// A client that has drawn sequence values waits in its commit while the sidecar is
// dead, and another region takes over. When the sidecar is back, the client must not
// get success: no mark covers the values, and the other region hands them out again.
func nextvalWaiterFailover(t *testing.T, c *Cluster) {
	const n = 200_000
	leader := c.Leader()
	c.Exec(leader, "CREATE SEQUENCE waited", "SELECT nextval('waited')")
	c.AwaitEqual()
	draw := func(conn *pgx.Conn, n int) (values []int64, err error) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		rows, err := conn.Query(ctx, "SELECT nextval('waited') FROM generate_series(1, $1)", n)
		if err != nil {
			return nil, err
		}
		return pgx.CollectRows(rows, pgx.RowTo[int64])
	}
	conn := c.Connect(leader)
	c.KillNow(leader, sandbox.Sidecar)
	type result struct {
		values []int64
		err    error
	}
	waiter := make(chan result, 1)
	go func() {
		values, err := draw(conn, n)
		waiter <- result{values, err}
	}()
	c.Eventually(30*time.Second, "a client that waits", func(ctx context.Context) error {
		if n, err := queryIn[int](ctx, c.maintenanceDSN(leader), "SELECT count(*)::int FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%waited%'"); err != nil || n == 0 {
			return fmt.Errorf("%d, %w", n, err)
		}
		return nil
	})
	next := c.Leader(c.without(leader)...)
	here, err := draw(c.Connect(next), n)
	if err != nil {
		t.Fatal(err)
	}
	select {
	case r := <-waiter:
		t.Fatalf("the commit ended without a sidecar: %v", r.err)
	default:
	}
	c.StartAgain(leader)
	var r result
	select {
	case r = <-waiter:
	case <-time.After(30 * time.Second):
		t.Fatal("the client is still left waiting")
	}
	c.AwaitEqual()
	if r.err == nil {
		drawn := map[int64]bool{}
		for _, v := range here {
			drawn[v] = true
		}
		twice := 0
		for _, v := range r.values {
			if drawn[v] {
				twice++
			}
		}
		t.Errorf("a client of %s got success after %s had led; %d of its %d values were handed out twice", leader, next, twice, n)
	}
	t.Logf("the client that waited at %s: %v", leader, r.err)
}

// A leader's server crashes while its sidecar is suspended and a client waits in
// COMMIT. The server starts with its fence closed, whatever it was before, without any
// action of the sidecar. It shows the client's row, which is removed when another
// region leads.
func fenceAfterCrash(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE crashed (id int PRIMARY KEY)", "INSERT INTO crashed VALUES (1)", "CHECKPOINT")
	c.AwaitEqual()
	c.Do("pause", func(ctx context.Context) error { return c.Pause(ctx, leader, sandbox.Sidecar) })
	waiter := c.Connect(leader)
	waited := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		_, err := waiter.Exec(ctx, "INSERT INTO crashed VALUES (4)")
		waited <- err
	}()
	c.Eventually(30*time.Second, "a COMMIT waits", func(ctx context.Context) error {
		n, err := queryIn[int](ctx, c.maintenanceDSN(leader), "SELECT count(*)::int FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%crashed%'")
		if err == nil && n != 1 {
			err = fmt.Errorf("%d", n)
		}
		return err
	})
	c.KillNow(leader, sandbox.Postgres)
	if err := <-waited; err == nil {
		t.Error("a COMMIT was acknowledged by a crash")
	}
	c.StartAgain(leader)
	conn := c.Connect(leader)
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	for _, sql := range []string{"INSERT INTO crashed VALUES (2)", "CREATE TABLE crashed_too (id int)", "TRUNCATE crashed"} {
		if _, err := conn.Exec(ctx, sql); sqlState(err) != "25006" {
			t.Errorf("after the crash: %s: %v; want 25006", sql, err)
		}
	}
	next := c.Leader(c.without(leader)...)
	c.Exec(next, "INSERT INTO crashed VALUES (3)")
	c.Do("resume", func(ctx context.Context) error { return c.Resume(ctx, leader, sandbox.Sidecar) })
	c.AwaitEqual()
	if ids := query[string](c, leader, "SELECT string_agg(id::text, ',' ORDER BY id) FROM crashed"); ids != "1,3" {
		t.Errorf("%s holds %s", leader, ids)
	}
}

// A region gets a new server, whose WAL positions are lower than those of its old
// commits in the log. When it leads, its new commits must not be taken for old ones
// that are delivered again, which would be confirmed and dropped. And the old commits
// do not count as present in its new database, although they are the region's own.
func lsnReuseAfterWipe(t *testing.T, c *Cluster) {
	region := c.Leader()
	c.Exec(region, "CREATE TABLE reused (id int PRIMARY KEY, part text)", "CREATE TABLE filler (id serial PRIMARY KEY)",
		// What names our objects must be there in the region that takes an image, too.
		"CREATE VIEW watched AS SELECT * FROM quorate.status", "CREATE TABLE written (id int PRIMARY KEY, at text DEFAULT quorate.leader())")
	want := 0
	insert := func(n int) {
		t.Helper()
		var statements []string
		for range n {
			statements = append(statements, fmt.Sprintf("INSERT INTO reused VALUES (%d, 'x')", want))
			want++
		}
		c.Exec(region, statements...)
	}
	check := func(when string) {
		t.Helper()
		c.AwaitEqual()
		for _, r := range c.Names {
			if n := query[int](c, r, "SELECT count(*)::int FROM reused"); n != want {
				t.Errorf("%s: %s holds %d of %d acknowledged rows", when, r, n, want)
			}
		}
	}
	// Each switch skips 16 MiB, and five are far above all that seeding will write.
	c.Exec(region, slices.Repeat([]string{"INSERT INTO filler DEFAULT VALUES", "SELECT pg_switch_wal()"}, 5)...)
	old := query[int64](c, region, "SELECT (pg_current_wal_lsn() - '0/0')::bigint")
	insert(40)
	c.AwaitEqual()
	before := c.replica(region)
	c.AllowCopy(region)
	// The log stays, with all the old commits in it.
	c.KillNow(region, sandbox.Both)
	for _, path := range []string{c.Region(region).DataDirs["postgres"], filepath.Join(c.Dir, region, "database-created")} {
		if err := os.RemoveAll(path); err != nil {
			t.Fatal(err)
		}
	}
	c.Leader(c.without(region)...)
	c.StartAgain(region)
	check("lost")
	if n := query[int](c, region, "SELECT count(*)::int FROM pg_views WHERE viewname = 'watched'"); n != 1 {
		t.Error("a view of quorate.status is missing where it was seeded")
	}
	if now := c.replica(region); now.Incarnation == before.Incarnation || now.ReplicaId != before.ReplicaId {
		t.Errorf("incarnation %x of replica %d became %x of %d", before.Incarnation, before.ReplicaId, now.Incarnation, now.ReplicaId)
	}
	c.HandOver(region)
	insert(40)
	at := query[int64](c, region, "SELECT (pg_current_wal_lsn() - '0/0')::bigint")
	if at >= old {
		t.Fatalf("the new server's WAL is at %x, not below the old commits at %x: the test would show nothing", at, old)
	}
	check("the new server leads")
	// The commits that are delivered again after a crash belong to the new server, and
	// the sidecar recognises them.
	c.KillNow(region, sandbox.Both)
	c.StartAgain(region)
	check("killed and started")
	c.HandOver(region)
	insert(1)
	check("leads again")
	t.Logf("%s lost its server: old commits above LSN %X, new ones below %X; all %d rows in every region", region, old, at, want)
}
