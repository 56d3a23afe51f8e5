package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A transfer waits for long transactions while other clients write. It names those that outlast its timeout,
// and ends and counts them only with --force.
func TestGentleTransfer(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	c.Exec(c.Leader(), "CREATE TABLE t (by text)")
	c.AwaitEqual()
	through := func(region, name string) *pgx.Conn {
		t.Helper()
		conn, err := pgx.Connect(t.Context(), c.GatewayAt(region, "gateway", ""))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close(context.Background()) })
		postgrestest.Exec(t, conn, "SET application_name = "+name)
		return conn
	}
	// repeat runs a statement until stop is called, and counts the runs. None may fail.
	repeat := func(conn *pgx.Conn, sql string) (count *atomic.Int64, stop func()) {
		count = new(atomic.Int64)
		var stopped atomic.Bool
		var running sync.WaitGroup
		running.Go(func() {
			for ; !stopped.Load(); time.Sleep(time.Millisecond) {
				if _, err := conn.Exec(t.Context(), sql); err != nil {
					t.Errorf("%s: %v", sql, err)
					return
				}
				count.Add(1)
			}
		})
		return count, func() { stopped.Store(true); running.Wait() }
	}
	// open begins three transactions that a transfer would end, and one that it would not.
	open := func(leader string) (inTheWay []*pgx.Conn, reader *pgx.Conn) {
		inTheWay, reader = []*pgx.Conn{through(leader, "writer"), through(c.other(leader), "locker"), c.Connect(leader)}, c.Connect(leader)
		for i, sql := range []string{"BEGIN; INSERT INTO t VALUES ('secret')", "BEGIN; SELECT pg_advisory_xact_lock(1)", "BEGIN; INSERT INTO t VALUES ('direct')"} {
			postgrestest.Exec(t, inTheWay[i], sql)
		}
		postgrestest.Exec(t, reader, "BEGIN; TABLE t")
		return inTheWay, reader
	}
	written, stop := repeat(through(c.Names[1], "steady"), "INSERT INTO t VALUES ('steady')")
	defer stop()

	t.Run("gives up, and then waits", func(t *testing.T) {
		leader := c.Leader()
		to := c.other(leader)
		inTheWay, reader := open(leader)
		defer reader.Close(t.Context())
		out, err := c.Paxosctl("leader", "transfer", "--to", to, "--timeout", "8s")
		if err == nil || c.Leader() != leader || strings.Contains(out, "secret") || !strings.Contains(out, "--force") || !strings.Contains(out, `"locker"`) {
			t.Fatalf("%v: %s", err, out)
		}
		for i, conn := range append(inTheWay, reader) {
			if strings.Contains(out, fmt.Sprintf("pid %d ", conn.PgConn().PID())) != (conn != reader) {
				t.Errorf("transaction %d, of process %d: %s", i, conn.PgConn().PID(), out)
			}
		}
		ended := make(chan error, 1)
		go func() {
			out, err = c.Paxosctl("leader", "transfer", "--to", to)
			ended <- err
		}()
		for _, conn := range inTheWay {
			time.Sleep(time.Second)
			before := written.Load()
			c.Eventually(30*time.Second, "writes beside the transfer", func(context.Context) error {
				if written.Load() < before+10 {
					return errors.New("they have paused")
				}
				return nil
			})
			postgrestest.Exec(t, conn, "INSERT INTO t VALUES ('late'); COMMIT")
		}
		if err := <-ended; err != nil || c.Leader() != to || strings.Contains(out, "ended") {
			t.Fatalf("%v: %s", err, out)
		}
		postgrestest.Exec(t, inTheWay[0], "INSERT INTO t VALUES ('moved')")
	})

	t.Run("waits for more than the server calls a transaction", func(t *testing.T) {
		const step = "INSERT INTO t VALUES ('step'); COMMIT;"
		for name, statements := range map[string][]string{
			"a procedure that commits":  {"BEGIN; COMMIT", "DO $$ BEGIN WHILE clock_timestamp() < statement_timestamp() + '4 s' LOOP " + step + " END LOOP; END $$"},
			"a transaction that failed": {"BEGIN; SELECT 1/0", "ROLLBACK"},
		} {
			leader := c.Leader()
			conn := through(leader, "job")
			_, failed := conn.Exec(t.Context(), statements[0])
			done := make(chan error, 1)
			go func() {
				if failed != nil {
					time.Sleep(4 * time.Second)
				}
				_, err := conn.Exec(t.Context(), statements[1])
				done <- err
			}()
			c.awaitCountIn(leader, 1, "pg_stat_activity WHERE application_name = 'job' AND (query LIKE 'DO %' AND state = 'active' OR state LIKE '%(aborted)')")
			out := c.ctl("leader", "transfer", "--to", c.other(leader))
			err := <-done
			if err == nil {
				_, err = conn.Exec(t.Context(), "INSERT INTO t VALUES ('moved')")
			}
			if err != nil || strings.Contains(out, "ended") {
				t.Errorf("%s: %v: %s", name, err, out)
			}
		}
	})

	t.Run("finds a gap between jobs that overlap", func(t *testing.T) {
		for _, region := range c.Names[:2] {
			_, stop := repeat(through(region, "job"), "BEGIN; INSERT INTO t VALUES ('job'); SELECT pg_sleep(4); COMMIT")
			defer stop()
			time.Sleep(2 * time.Second)
		}
		c.ctl("leader", "transfer", "--to", c.other(c.Leader()))
	})

	t.Run("ends dormant ones, and only those", func(t *testing.T) {
		leader := c.Leader()
		inTheWay, _ := open(leader)
		ended := make(chan string, 1)
		go func() {
			out, _ := c.Paxosctl("leader", "transfer", "--to", c.other(leader), "--timeout", "2m")
			ended <- out
		}()
		time.Sleep(33 * time.Second)
		postgrestest.Exec(t, inTheWay[0], "COMMIT")
		postgrestest.Exec(t, inTheWay[2], "COMMIT")
		if out := <-ended; c.Leader() == leader || !strings.Contains(out, "open transactions ended: 1") {
			t.Errorf("it says: %s", out)
		}
		if _, err := inTheWay[1].Exec(t.Context(), "SELECT"); err == nil {
			t.Error("the dormant transaction goes on with its lock")
		}
	})

	t.Run("ends them by force", func(t *testing.T) {
		leader := c.Leader()
		inTheWay, _ := open(leader)
		if out := c.ctl("leader", "transfer", "--to", c.other(leader), "--force"); !strings.Contains(out, "open transactions ended: 3") {
			t.Errorf("it says: %s", out)
		}
		for i, conn := range inTheWay {
			if _, err := conn.Exec(t.Context(), "COMMIT"); err == nil {
				t.Errorf("transaction %d has committed", i)
			}
		}
	})
}
