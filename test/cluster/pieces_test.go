package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// appliedAhead counts the sessions that apply a running transaction and have written.
const appliedAhead = `SELECT count(*)::int FROM pg_stat_activity WHERE application_name LIKE '% replay ahead' AND backend_xid IS NOT NULL`

// awaitValue waits until a query gives a number in each of some regions.
func (c *Cluster) awaitValue(regions []string, what, sql string, want int) {
	c.t.Helper()
	for _, region := range regions {
		c.Eventually(time.Minute, what+" in "+region, func(ctx context.Context) error {
			got, err := queryIn[int](ctx, c.DSN(region), sql)
			if err == nil && got != want {
				return fmt.Errorf("%d instead of %d", got, want)
			}
			return err
		})
	}
}

// runAhead writes rows in a transaction that it leaves open, and returns when the followers apply them.
func (c *Cluster) runAhead(t *testing.T, leader string, statements ...string) *pgx.Conn {
	t.Helper()
	conn := c.Connect(leader)
	must(t, conn, append([]string{"BEGIN"}, statements...)...)
	c.awaitValue(c.Others(leader), "a session that applies the running transaction", appliedAhead, 1)
	return conn
}

func bulkRows(table string, first, last int) string {
	return fmt.Sprintf("INSERT INTO %s SELECT i, md5(i::text) FROM generate_series(%d, %d) i", table, first, last)
}

// startForPieces starts a cluster that sends running transactions in small pieces. small commits a row beside them. ended waits until no
// transaction is applied ahead, and the regions are equal.
func startForPieces(t *testing.T) (c *Cluster, small, ended func()) {
	postgrestest.SkipIfShort(t)
	t.Parallel()
	c = Start(t, Options{Regions: 3, SteadyLeader: true, Backup: true, Feed: true, Settings: map[string]string{"capture.fragment_bytes_max": "16KiB"}})
	c.Exec(c.Leader(), "CREATE TABLE big (id int PRIMARY KEY, v text)", "CREATE TABLE small (id serial PRIMARY KEY)", "CREATE TABLE keyless (id int, v text)")
	c.awaitValue(c.Names, "the brakes", "SELECT count(*)::int FROM pg_trigger WHERE tgname = 'quorate_brake'", 3)
	c.Backup(true) // the cluster's first image would end the session of the region that gives it
	small = func() { c.Exec(c.Leader(), "INSERT INTO small DEFAULT VALUES") }
	ended = func() {
		c.awaitValue(c.Names, "the end of that session", "SELECT count(*)::int FROM pg_replication_origin WHERE roname LIKE '%ahead%'", 0)
		c.AwaitEqual()
	}
	return c, small, ended
}

// Large transactions are sent, and applied by the followers, while they run. Nobody sees anything of that.
func TestPieces(t *testing.T) {
	c, small, ended := startForPieces(t)
	c.scenario(t, "the session that has applied the pieces commits them", func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		conn := c.runAhead(t, leader, bulkRows("big", 1, 5000))
		small()
		c.AwaitEqual()
		c.awaitValue(c.Names, "no row", "SELECT count(*)::int FROM big", 0)
		follower := c.other(leader)
		xid, err := queryIn[string](t.Context(), c.DSN(follower), "SELECT backend_xid::text FROM pg_stat_activity WHERE application_name LIKE '% replay ahead'")
		if err != nil {
			t.Fatal(err)
		}
		must(t, conn, "UPDATE big SET v = 'changed' WHERE id % 2 = 0", "COMMIT")
		c.awaitValue([]string{follower}, "the rows of that session", "SELECT count(*)::int FROM big WHERE xmin::text = '"+xid+"'", 5000)
		ended()
	})
	c.scenario(t, "rollbacks leave nothing", func(t *testing.T, c *Cluster) {
		must(t, c.runAhead(t, c.Leader(), "DELETE FROM big", bulkRows("big", 1, 3000)), "ROLLBACK")
		ended()
		conn := c.runAhead(t, c.Leader(), bulkRows("big", 5001, 6000), "SAVEPOINT s", "ALTER TABLE big ADD COLUMN undone int", bulkRows("big", 100_001, 105_000))
		must(t, conn, "ROLLBACK TO s", bulkRows("big", 6001, 10_000), "COMMIT")
		ended()
		c.Eventually(time.Minute, "the committed rows in the feed", func(ctx context.Context) error {
			if rows, err := c.FeedRows(ctx, c.Leader(), "main", "public", "big"); err != nil || len(rows) != 10_000+2500 {
				return fmt.Errorf("%d rows, %w", len(rows), err)
			}
			return nil
		})
	})
	c.guessScenarios(t, ended)
	c.scenario(t, "a new leader drops the pieces of the old one", func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		c.runAhead(t, leader, bulkRows("big", 20_001, 25_000))
		c.KillNow(leader, sandbox.Both)
		c.Exec(c.Leader(c.Others(leader)...), bulkRows("big", 20_001, 20_010))
		c.StartAgain(leader)
		ended()
	})
}

// TestPiecesBesideOtherWork has transactions applied ahead beside failed batches, schema changes, images and locks.
func TestPiecesBesideOtherWork(t *testing.T) {
	c, small, ended := startForPieces(t)
	c.Exec(c.Leader(), bulkRows("big", 1, 10_000)) // The images must hold committed rows of the table that the running transaction fills.
	ended()
	c.scenario(t, "followers keep pace with an import whose batches fail", func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		c.Exec(leader, "CREATE TABLE imported (id int PRIMARY KEY, v text)")
		conn := c.Connect(leader)
		must(t, conn, "BEGIN")
		for first := 1; first < 20_000; first += 2000 {
			must(t, conn, bulkRows("imported", first, first+1999), "SAVEPOINT batch", bulkRows("imported", -2000, -1))
			small() // the server has sent the batch by then
			must(t, conn, "ROLLBACK TO batch", "RELEASE batch")
		}
		small()
		c.AwaitEqual()
		c.awaitValue(c.Others(leader), "a session that applies the import", appliedAhead, 1)
		must(t, conn, "COMMIT")
		ended()
	})
	c.scenario(t, "a migration is applied ahead", func(t *testing.T, c *Cluster) {
		conn := c.runAhead(t, c.Leader(), "CREATE TABLE made (id int PRIMARY KEY, v text)", bulkRows("made", 1, 4000), "CREATE TABLE copied AS TABLE made")
		small()
		must(t, conn, "CREATE INDEX ON made (v)", bulkRows("copied", 1, 3000), "COMMIT")
		ended()
	})
	c.scenario(t, "replay does not wait for that session", func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		c.Exec(leader, "INSERT INTO keyless VALUES (0, 'same'), (0, 'same')")
		// Followers take the first of two equal rows each time.
		conn := c.runAhead(t, leader, "DELETE FROM keyless WHERE ctid = (SELECT max(ctid) FROM keyless)", bulkRows("keyless", 1, 5000))
		c.Exec(leader, "DELETE FROM keyless WHERE ctid = (SELECT min(ctid) FROM keyless)")
		c.awaitValue(c.Names, "one of the two rows", "SELECT count(*)::int FROM keyless", 1)
		must(t, conn, "COMMIT")
		ended()
	})
	c.scenario(t, "images within a running transaction", func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		conn := c.runAhead(t, leader, bulkRows("big", 10_001, 15_000))
		small()
		c.Backup(true)
		seeded := c.other(leader)
		c.Do("wipe "+seeded, func(ctx context.Context) error { return c.Wipe(ctx, seeded) })
		c.StartAgain(seeded)
		small()
		c.AwaitEqual()
		must(t, conn, bulkRows("big", 15_001, 16_000), "COMMIT")
		ended()
		c.Backup(false)
		want, err := StateOf(t.Context(), c.DSN(leader))
		if err != nil {
			t.Fatal(err)
		}
		into := Spare(t).DSN("restored")
		if _, err := c.Restore(into, "--latest"); err != nil {
			t.Fatal(err)
		}
		if err := want.Differences(t.Context(), into, false); err != nil {
			t.Error(err)
		}
	})
	c.scenario(t, "a writer is not slowed while the walsender waits for its lock", func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		writer := c.Connect(leader)
		must(t, writer, "CREATE TABLE shape (id int, v text)", "CREATE TABLE holder (s shape)", "BEGIN", "INSERT INTO holder VALUES ('(1,a)')")
		locker := c.runAhead(t, leader, "LOCK shape", bulkRows("shape", 1, 5000))
		// If this COMMIT waited for the walsender, the sidecar would end the locker's session after two seconds.
		must(t, writer, "SET LOCAL synchronous_commit = local", "COMMIT")
		c.awaitValue([]string{leader}, "a walsender that waits", "SELECT count(*)::int FROM pg_stat_activity WHERE backend_type = 'walsender' AND wait_event_type = 'Lock'", 1)
		must(t, locker, bulkRows("shape", 5001, 100_000), "ROLLBACK")
		small()
		ended()
	})
	c.scenario(t, "the lock on a new type stops no other commit", func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		running := c.runAhead(t, leader, bulkRows("big", 30_001, 35_000))
		conn := c.Connect(leader)
		must(t, conn, "BEGIN", "SET LOCAL synchronous_commit = local", "CREATE TYPE pair AS (a int, b int)", "CREATE TABLE pairs AS SELECT ROW(i, i)::pair FROM generate_series(1, 5000) i")
		small()
		c.Eventually(time.Minute, "the pieces of the earlier stream to be given up", func(context.Context) error {
			if entries := c.slots(leader, c.Region(leader).Chosen-3); !strings.Contains(fmt.Sprint(entries), "given up") {
				return errors.New("the log does not end with that")
			}
			return nil
		})
		must(t, conn, "COMMIT")
		must(t, running, "COMMIT")
		ended()
	})
}
