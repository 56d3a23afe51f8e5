package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"quorate/deploy/sandbox"
)

// A client locks a system catalog and commits. It holds the lock while COMMIT waits,
// and logical decoding needs the catalog to decode the commit. Without help neither
// continues, and no new session can start. VACUUM, which changes no rows, ends as usual.
func lockPgClass(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE unlocked (id int PRIMARY KEY)")
	for _, script := range [][]string{
		{"BEGIN", "LOCK pg_class", "CREATE TABLE locked (id int PRIMARY KEY)", "INSERT INTO locked VALUES (1)", "COMMIT"},
		{"VACUUM FULL pg_class"},
	} {
		conn := c.Connect(leader)
		last := len(script) - 1
		must(t, conn, script[:last]...)
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		_, err := conn.Exec(ctx, script[last])
		if ctx.Err() != nil {
			t.Fatalf("%v: the last of it still waits", script)
		}
		cancel()
		if ended := err != nil; ended != (last > 0) {
			t.Errorf("%v: %v", script, err)
		}
		c.Exec(leader, "INSERT INTO unlocked SELECT count(*) FROM unlocked")
	}
	// Its client got no answer, but the transaction counts all the same.
	c.Exec(c.Leader(), "INSERT INTO locked VALUES (2)")
	c.AwaitEqual()
	for _, region := range c.Names {
		if n := query[int](c, region, "SELECT count(*)::int FROM locked"); n != 2 {
			t.Errorf("%s holds %d of the 2 rows of a table that was made under the lock", region, n)
		}
	}
}

// pg_dump reads in the followers while a table that it has locked is altered at the
// leader, which then dies. No follower has applied the later entries: one of them leads
// all the same, and shows nothing before it has caught up. The leader's commits do not
// wait for the followers either.
func pgDumpVsAlterThenPromote(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE dumped (id int PRIMARY KEY, v text)", "INSERT INTO dumped SELECT i, repeat('x', 8000) FROM generate_series(1, 3000) i")
	c.AwaitEqual()
	var dumps []*exec.Cmd
	defer func() {
		for _, dump := range dumps {
			_ = dump.Process.Kill() // that of the next leader may have ended
			_ = dump.Wait()
		}
	}()
	for _, region := range c.without(leader) {
		dump := exec.Command("pg_dump", "-d", c.DSN(region), "-t", "dumped")
		// Nothing reads its output, so it holds its locks.
		if _, err := dump.StdoutPipe(); err != nil {
			t.Fatal(err)
		}
		if err := dump.Start(); err != nil {
			t.Fatal(err)
		}
		dumps = append(dumps, dump)
		c.Eventually(30*time.Second, "pg_dump in the middle of the table", func(ctx context.Context) error {
			n, err := queryIn[int](ctx, c.maintenanceDSN(region), "SELECT count(*)::int FROM pg_stat_activity WHERE application_name = 'pg_dump' AND wait_event = 'ClientWrite'")
			if err == nil && n != 1 {
				err = fmt.Errorf("%d", n)
			}
			return err
		})
	}
	c.Exec(leader, "ALTER TABLE dumped ADD more int", "SET synchronous_commit = remote_apply", "INSERT INTO dumped SELECT -i, '', i FROM generate_series(1, 100) i")
	for _, region := range c.without(leader) {
		if n := query[int](c, region, "SELECT count(*)::int FROM information_schema.columns WHERE table_name = 'dumped'"); n != 2 {
			t.Fatalf("%s has %d columns: pg_dump does not hold up the change, and this shows nothing", region, n)
		}
	}
	c.KillNow(leader, sandbox.Both)
	next := c.Leader(c.without(leader)...)
	if n := query[int](c, next, "SELECT count(*)::int FROM dumped WHERE more > 0"); n != 100 {
		t.Errorf("%s leads and shows %d of 100 rows that were acknowledged", next, n)
	}
	c.Exec(next, "INSERT INTO dumped VALUES (0, '', 0)")
	for _, dump := range dumps {
		_ = dump.Process.Kill()
	}
	c.StartAgain(leader)
	c.AwaitEqual()
	c.Exec(c.Leader(), "DROP TABLE dumped") // Each later comparison and copy would read its 24 MB.
}

// A server, and then the whole machine with its sidecar and log, is restored to an
// earlier state, as by a snapshot of a virtual machine. It writes the same WAL
// positions a second time. The sidecar must not mistake the new commits for those that
// it had there before, and must not lose them either.
func vmRollback(t *testing.T, c *Cluster) {
	region := c.Leader()
	c.Exec(region, "CREATE TABLE put_back (id int PRIMARY KEY)")
	want := 0
	insert := func() {
		t.Helper()
		c.HandOver(region)
		c.Exec(region, fmt.Sprintf("INSERT INTO put_back SELECT generate_series(%d, %d)", want+1, want+20), fmt.Sprintf("INSERT INTO put_back VALUES (%d)", want+21))
		want += 21
	}
	check := func(when string) {
		t.Helper()
		c.AwaitEqual()
		for _, r := range c.Names {
			if n := query[int](c, r, "SELECT count(*)::int FROM put_back"); n != want {
				t.Errorf("%s: %s holds %d of %d acknowledged rows", when, r, n, want)
			}
		}
	}
	insert()
	check("before")
	dirs := c.Region(region).DataDirs
	copied := func(part string) string { return filepath.Join(c.Dir, "copied-"+part) }
	c.KillNow(region, sandbox.Both)
	for _, part := range []string{"postgres", "sidecar"} {
		copyAll(t, dirs[part], copied(part))
	}
	c.StartAgain(region)
	insert()
	for _, parts := range [][]string{{"postgres"}, {"postgres", "sidecar"}} {
		c.AllowCopy(region)
		before := c.replica(region)
		c.KillNow(region, sandbox.Both)
		for _, part := range parts {
			if err := os.RemoveAll(dirs[part]); err != nil {
				t.Fatal(err)
			}
			copyAll(t, copied(part), dirs[part])
		}
		c.Leader(c.without(region)...)
		c.StartAgain(region)
		check(fmt.Sprintf("%v put back", parts))
		if now := c.replica(region); now.Incarnation == before.Incarnation {
			t.Errorf("%v restored to an earlier state: it continues as incarnation %x", parts, now.Incarnation)
		}
		insert()
	}
	check("it leads again")
	c.Rarely().awaitVotes()
}

// The server drops WAL that the sidecar has not read, because a setting limits how much
// replication slots retain. The sidecar never captured the commits in it.
func slotInvalidated(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE retained (id int PRIMARY KEY)")
	c.AwaitEqual()
	before := c.replica(leader).Incarnation
	c.AllowCopy(leader)
	c.KillNow(leader, sandbox.Sidecar)
	// The fence is as the sidecar left it.
	c.Exec(leader, "SET synchronous_commit = local", "INSERT INTO retained VALUES (1)")
	run := func(statements ...string) {
		t.Helper()
		runOn(t, c.maintenanceDSN(leader), statements...)
	}
	run("ALTER SYSTEM SET max_slot_wal_keep_size = '1MB'", "SELECT pg_reload_conf()")
	c.Eventually(30*time.Second, "the slot invalidated", func(ctx context.Context) error {
		run("SELECT pg_switch_wal()", "SELECT pg_logical_emit_message(false, '', '')", "SELECT pg_switch_wal()", "CHECKPOINT")
		lost, err := queryIn[bool](ctx, c.maintenanceDSN(leader), "SELECT bool_and(wal_status = 'lost') FROM pg_replication_slots")
		if err == nil && !lost {
			err = errors.New("it is not")
		}
		return err
	})
	run("ALTER SYSTEM RESET max_slot_wal_keep_size", "SELECT pg_reload_conf()")
	next := c.Leader(c.without(leader)...)
	c.StartAgain(leader)
	c.Exec(next, "INSERT INTO retained VALUES (2)")
	c.AwaitEqual()
	if now := c.replica(leader).Incarnation; now == before {
		t.Errorf("%s continues with a database whose last commits were not captured", leader)
	}
	if ids := query[string](c, leader, "SELECT string_agg(id::text, ',') FROM retained"); ids != "2" {
		t.Errorf("%s holds rows %s; want 2 alone", leader, ids)
	}
}
