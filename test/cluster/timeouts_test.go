package cluster

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
)

// TestTimeoutsWithoutMajority: while no follower answers, a cancel that comes too late costs a reader nothing, and no cancel
// turns a commit into a success. The sidecar's own commit raises no alarm meanwhile.
func TestTimeoutsWithoutMajority(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"consensus.lease_duration": "20s"}})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE visits (n int)",
		"CREATE FUNCTION stubborn() RETURNS int LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(60); RETURN 0; EXCEPTION WHEN query_canceled THEN RETURN 1; END'",
		"CREATE FUNCTION hire() RETURNS int LANGUAGE plpgsql AS 'BEGIN SET client_min_messages = error; CREATE ROLE hired; RETURN 1; END'")
	admin := c.Connect(leader)
	holds := func(what, condition string) {
		c.Eventually(time.Minute, what, func(ctx context.Context) error {
			is, err := queryIn[bool](ctx, c.DSN(leader), "SELECT EXISTS ("+condition+")")
			if err == nil && !is {
				err = errors.New("not yet")
			}
			return err
		})
	}
	withoutMajority := func(do func()) {
		c.AwaitEqual()
		for _, region := range c.Others(leader) {
			c.Do("pause a follower", func(ctx context.Context) error { return c.Pause(ctx, region, sandbox.Sidecar) })
			defer c.Do("resume a follower", func(ctx context.Context) error { return c.Resume(ctx, region, sandbox.Sidecar) })
		}
		do()
	}
	// start runs a statement through the gateway until it has a wait event.
	start := func(sql, event string) (cancel func() error) {
		conn, ended := c.viaGateway(leader), make(chan error, 1)
		go func() {
			_, err := conn.Exec(t.Context(), sql, pgx.QueryExecModeSimpleProtocol)
			ended <- err
		}()
		holds(sql+" waits", fmt.Sprintf("SELECT FROM pg_stat_activity WHERE pid = %d AND wait_event = '%s'", conn.PgConn().PID(), event))
		return func() error { return errors.Join(conn.PgConn().CancelRequest(t.Context()), <-ended) }
	}
	inDoubt := func(what string, err error) {
		if refused, is := errors.AsType[*pgconn.PgError](err); !is || refused.Code[:2] != "08" {
			t.Errorf("%s that is cancelled without a majority gets %v", what, err)
		}
	}

	// The lock keeps the sidecar from sending the table's definition until the followers are away.
	const lock = "SELECT pg_advisory_%s('quorate.unsent'::regclass::oid::int, 'planned'::regclass::oid::int)"
	if _, err := admin.Exec(t.Context(), "EXPLAIN ANALYZE CREATE TABLE planned AS SELECT 1 WHERE false; "+fmt.Sprintf(lock, "lock")); err != nil {
		t.Fatal(err)
	}
	for _, region := range c.Others(leader) {
		c.Do("pause a follower", func(ctx context.Context) error { return c.Pause(ctx, region, sandbox.Sidecar) })
	}
	if _, err := admin.Exec(t.Context(), fmt.Sprintf(lock, "unlock")); err != nil {
		t.Fatal(err)
	}
	holds("the sidecar commits the definition", "SELECT FROM pg_class WHERE relname = 'planned' AND relhastriggers")
	time.Sleep(1500 * time.Millisecond) // the leader looks twice a second
	if n := c.metric(leader, "quorate_commits_not_waiting_seen_total"); n != 0 {
		t.Errorf("%d commits of the sidecar were taken for a client's", n)
	}
	for _, region := range c.Others(leader) {
		c.Do("resume a follower", func(ctx context.Context) error { return c.Resume(ctx, region, sandbox.Sidecar) })
	}

	withoutMajority(func() {
		cancelReader, cancelWriter := start("SELECT stubborn()", "PgSleep"), start("INSERT INTO visits VALUES (1)", "SyncRep")
		if err := cancelReader(); err != nil {
			t.Errorf("a reader whose cancel comes too late gets %v", err)
		}
		inDoubt("an insert", cancelWriter())
	})
	withoutMajority(func() {
		// Only the sidecar's ledger knows of this commit: the session has turned the announcement off.
		inDoubt("an unannounced insert", start("SET client_min_messages = error; SET quorate.announced = ''; INSERT INTO visits VALUES (2)", "SyncRep")())
	})
	withoutMajority(func() { inDoubt("a silent change of roles", start("SELECT hire()", "SyncRep")()) })
}

// TestMarkOfClusterKeepsItsPlace: a follower that has a commit has the mark of each CLUSTER before it.
func TestMarkOfClusterKeepsItsPlace(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, SteadyLeader: true})
	leader := c.Leader()
	c.Exec(leader, `CREATE SCHEMA "Shop"`, "CREATE TABLE steps (n int)", `CREATE TABLE "Shop".t (a int PRIMARY KEY, b int CONSTRAINT "By b" UNIQUE)`,
		"CREATE MATERIALIZED VIEW v AS SELECT 1 AS a", "CREATE INDEX by_a ON v (a)")
	for i, step := range []struct{ sql, marked string }{
		{`CLUSTER "Shop".t USING t_pkey`, "t_pkey"},
		{`CLUSTER "Shop".t USING "By b"; CLUSTER v USING by_a`, "By b,by_a"},
		{`CLUSTER "Shop".t USING t_pkey; ALTER TABLE "Shop".t RENAME TO u; ALTER INDEX "Shop".t_pkey RENAME TO u_pkey`, "by_a,u_pkey"},
		{`CREATE TABLE w (a int PRIMARY KEY); CLUSTER w USING w_pkey; DROP MATERIALIZED VIEW v`, "u_pkey,w_pkey"},
	} {
		c.Exec(leader, step.sql, fmt.Sprintf("INSERT INTO steps VALUES (%d)", i))
		for _, region := range c.Others(leader) {
			var marked string
			c.Eventually(time.Minute, "the follower has the next commit", func(ctx context.Context) (err error) {
				marked, err = queryIn[string](ctx, c.DSN(region), `SELECT (SELECT coalesce(string_agg(relname, ',' ORDER BY relname), '')
					FROM pg_index JOIN pg_class c ON c.oid = indexrelid WHERE indisclustered) FROM steps WHERE n = $1`, i)
				return err
			})
			if marked != step.marked {
				t.Errorf("after %s, %s has marked %q", step.sql, region, marked)
			}
		}
	}
	c.AwaitEqual()
}
