package cluster

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/capture"
)

// namedWriters lists the transactions that the brake slows in the session's database.
const namedWriters = `SELECT ARRAY(SELECT objid::int8 FROM pg_locks WHERE locktype = 'advisory' AND mode = 'ExclusiveLock'
	AND classid = 'quorate.brake'::regclass AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))`

// decodedAgain returns the reasons for which a region has had transactions decoded again.
func (c *Cluster) decodedAgain(region string) (reasons []capture.Reason) {
	c.t.Helper()
	for _, reason := range capture.Reasons {
		if c.metric(region, regexp.QuoteMeta(fmt.Sprintf("quorate_large_transactions_decoded_again_total{reason=%q}", reason))) > 0 {
			reasons = append(reasons, reason)
		}
	}
	return reasons
}

// slowsOnlyTheJob runs a statement that writes until it is cancelled, beside an open transaction of 2 000 rows.
func (c *Cluster) slowsOnlyTheJob(t *testing.T, statement string) {
	t.Helper()
	leader := c.Leader()
	job, small, observer := c.Connect(leader), c.Connect(leader), c.Connect(leader)
	var xid int64
	must(t, job, "BEGIN")
	if err := job.QueryRow(t.Context(), "SELECT pg_current_xact_id()::xid::text::int8").Scan(&xid); err != nil {
		t.Fatal(err)
	}
	must(t, small, "BEGIN", bulkRows("inbox", 1, 2000))
	pid, ended := job.PgConn().PID(), make(chan error, 1)
	go func() {
		_, err := job.Exec(context.Background(), statement)
		ended <- err
	}()
	c.awaitValue([]string{leader}, "a job that sleeps", fmt.Sprintf("SELECT count(*)::int FROM pg_stat_activity WHERE pid = %d AND wait_event = 'PgSleep'", pid), 1)
	c.awaitHealthText(leader, fmt.Sprintf("process %d in database %q", pid, job.Config().Database), true)
	c.Eventually(time.Minute, "the job to be the only one that is slowed", func(ctx context.Context) error {
		var named []int64
		if err := observer.QueryRow(ctx, namedWriters).Scan(&named); err != nil || slices.Equal(named, []int64{xid}) {
			return err
		}
		return fmt.Errorf("the brake slows %v, and the job is %d", named, xid)
	})
	must(t, observer, fmt.Sprintf("SELECT pg_cancel_backend(%d)", pid))
	if err := <-ended; err == nil {
		t.Error("the job has ended by itself")
	}
	must(t, job, "ROLLBACK")
	must(t, small, "COMMIT")
	c.awaitHealthText(leader, "large transactions are slowed", false)
	c.AwaitEqual()
	for _, conn := range []*pgx.Conn{job, small, observer} {
		conn.Close(t.Context())
	}
}

// With default settings a bulk writer is slowed, and nobody else is. Ordinary imports are not decoded again.
func TestBrake(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Parallel()
	c := Start(t, Options{Regions: 3, SteadyLeader: true})
	tables := []string{"CREATE TABLE events (id int, v text)", "CREATE TABLE inbox (id int, v text)"}
	c.Exec(c.Leader(), tables...)
	const endless = "INSERT INTO events SELECT generate_series(1, 2000000000), repeat('x', 200)"

	c.scenario(t, "only the large writer is slowed", func(t *testing.T, c *Cluster) { c.slowsOnlyTheJob(t, endless) })
	c.scenario(t, "imports with failing batches are not decoded again", func(t *testing.T, c *Cluster) {
		leader := c.Leader()
		c.Exec(leader, "CREATE TABLE imported (id int PRIMARY KEY, v text NOT NULL)", `DO $$ BEGIN
			FOR low IN 1..40000 BY 5000 LOOP BEGIN
				INSERT INTO imported SELECT i, CASE WHEN i % 15000 <> 0 THEN repeat('x', 20 + (hashint4(i) & 127)) END
					FROM generate_series(low, low + 4999) i ON CONFLICT (id) DO UPDATE SET v = excluded.v;
			EXCEPTION WHEN not_null_violation THEN END; END LOOP;
			FOR i IN 1..3000 LOOP
				BEGIN INSERT INTO imported VALUES (-i, repeat('x', 300)); EXCEPTION WHEN unique_violation THEN END;
				PERFORM pg_logical_emit_message(true, 'outbox', i::text);
			END LOOP; END $$`)
		c.awaitValue(c.Names, "the rows of the good batches", "SELECT count(*)::int FROM imported", 33_000)
		// Autovacuum may change a catalog just while a batch fails.
		if reasons := slices.DeleteFunc(c.decodedAgain(leader), func(r capture.Reason) bool { return r == capture.ReasonSchemaChange }); len(reasons) > 0 {
			t.Errorf("the import was decoded again: %v", reasons)
		}
	})
	c.scenario(t, "wide rows are slowed in a further database", func(t *testing.T, c *Cluster) {
		further := c.InFurther("further")
		further.Exec(c.Leader(), append(tables, "ALTER TABLE events ALTER v SET STORAGE EXTERNAL")...)
		further.slowsOnlyTheJob(t, "INSERT INTO events SELECT generate_series(1, 2000000000), repeat('x', 500000)")
	})
}

// Without streaming, the log gets nothing of a transaction before its commit.
func TestStreamingOff(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Parallel()
	c := Start(t, Options{Regions: 3, Witnesses: []string{"r3"}, Settings: map[string]string{"capture.streaming": "false", "capture.fragment_bytes_max": "16KiB"}})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE big (id int PRIMARY KEY, v text)")
	first := c.Region(leader).Chosen
	c.Exec(leader, bulkRows("big", 1, 5000))
	c.AwaitEqual("r1", "r2")
	if entries := fmt.Sprint(c.slots(leader, first)); strings.Contains(entries, "piece") || !strings.Contains(entries, "fragment") {
		t.Errorf("the log has %s, want fragments and no piece", entries)
	}
}
