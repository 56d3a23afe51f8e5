package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestMovingAShard folds and unfolds a shard while transactions are open that bear on it.
func TestMovingAShard(t *testing.T) {
	postgrestest.SkipIfShort(t)
	c, writes := startWithShard(t)
	run := func(t *testing.T, conn *pgx.Conn, sql string) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	// begin starts a fold or an unfold, and returns a function that waits for its end.
	begin := func(step string) func() (string, error) {
		var out string
		done := make(chan error, 1)
		go func() {
			var err error
			out, err = c.Paxosctl("shard", step, "eu")
			done <- err
		}()
		return func() (string, error) { err := <-done; return out, err }
	}
	must := func(t *testing.T, end func() (string, error)) {
		t.Helper()
		if out, err := end(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	blocks := func(reader *pgx.Conn) {
		c.Eventually(time.Minute, "the sidecar waits for the session", func(ctx context.Context) error {
			var pid int
			return reader.QueryRow(ctx, "SELECT pid FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))").Scan(&pid)
		})
	}

	must(t, begin("fold"))
	c.Exec("r1", "CREATE TABLE customers (id int PRIMARY KEY)", "CREATE TABLE eu.report (id int)", "CREATE SEQUENCE eu.numbers")
	must(t, begin("unfold"))
	must(t, begin("fold"))

	// The change commits when the unfold waits for it. If the unfold does not, it commits afterwards.
	const toMain = "foreign key from the shard" // which is allowed, and must get its triggers
	for _, tc := range []struct{ name, change, undo string }{
		{toMain, "INSERT INTO customers VALUES (1); ALTER TABLE eu.report ADD CONSTRAINT k FOREIGN KEY (id) REFERENCES customers", "ALTER TABLE eu.report DROP CONSTRAINT k"},
		{"foreign key into the shard", "CREATE TABLE notes (id int REFERENCES eu.orders)", "DROP TABLE notes"},
		{"default from its sequence", "CREATE TABLE notes (id int DEFAULT nextval('eu.numbers'))", "DROP TABLE notes"},
		{"materialized view over it", "CREATE MATERIALIZED VIEW notes AS TABLE eu.orders", "DROP MATERIALIZED VIEW notes"},
	} {
		ok := t.Run(tc.name, func(t *testing.T) {
			conn := c.Connect("r1")
			run(t, conn, "BEGIN; "+tc.change)
			end := begin("unfold")
			_, failed := conn.Exec(t.Context(), `DO $$ BEGIN FOR i IN 1..3000 LOOP
				EXIT WHEN EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))) OR (SELECT apart FROM quorate.shards WHERE shard = 'eu');
				PERFORM pg_sleep(0.01); END LOOP; END $$; COMMIT`)
			out, err := end()
			switch {
			case failed != nil && err == nil: // too slow: the unfold has ended the session
				must(t, begin("fold"))
			case tc.name == toMain && err == nil:
				wantRefusal(t, c.Connect("r1").PgConn(), "DELETE FROM customers", "0A000")
				must(t, begin("fold"))
				c.Exec("r1", tc.undo)
			case err == nil || !strings.Contains(out, "cannot have a log of its own"):
				t.Fatalf("the change has committed, and the unfold says: %v, %s", err, out)
			default:
				c.Exec("r1", tc.undo, "INSERT INTO eu.report VALUES (NULL)") // the gate is open again
			}
		})
		if !ok {
			return
		}
	}

	// While the reader blocks replay, the region that has the shard goes on taking its writes.
	written := 1000
	for _, tc := range []struct{ step, writer, next, change string }{
		{"unfold", "r1", "r2", "ALTER TABLE eu.report ADD COLUMN x int"},
		{"fold", "r2", "r1", "TRUNCATE eu.report"},
	} {
		t.Run(tc.step+" behind a reader", func(t *testing.T) {
			c.AwaitEqual()
			reader := c.Connect(tc.next)
			run(t, reader, "BEGIN; TABLE eu.report")
			c.Exec(tc.writer, tc.change)
			blocks(reader)
			end := begin(tc.step)
			writer := c.Connect(tc.writer)
			for range 20 {
				written++
				run(t, writer, fmt.Sprintf("INSERT INTO eu.orders VALUES (%d); SELECT pg_sleep(0.1)", written))
			}
			reader.Close(t.Context())
			must(t, end)
		})
	}

	// Main's leader has a mark from before, and no other region may go by it.
	t.Run("set back in its own log", func(t *testing.T) {
		next := func(region string, n int) (last int64) {
			if err := c.Connect(region).QueryRow(t.Context(), "SELECT max(nextval('eu.numbers')) FROM generate_series(1, $1)", n).Scan(&last); err != nil {
				t.Fatal(err)
			}
			return last
		}
		next("r1", 5000)
		must(t, begin("unfold"))
		c.Exec("r2", "SELECT setval('eu.numbers', 10)")
		must(t, begin("fold"))
		last := next("r1", 3000)
		must(t, begin("unfold"))
		if got := next("r2", 1); got <= last {
			t.Errorf("r2 hands out %d, and r1 has handed out values up to %d", got, last)
		}
	})
	writes(t)
	c.AwaitEqual()
}
