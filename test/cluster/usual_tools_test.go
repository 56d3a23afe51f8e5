package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestUsualMonitoring watches a cluster as a member of pg_monitor, whose sidecars have a role that is no superuser.
func TestUsualMonitoring(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, OrdinaryRole: true, SteadyLeader: true, Backup: true,
		Postgres: map[string]string{"shared_preload_libraries": "plpgsql,pg_stat_statements", "pg_stat_statements.track": "all", "log_statement": "mod"}})
	leader := c.Leader()
	follower := c.Others(leader)[0]
	c.Exec(leader, "CREATE EXTENSION pg_stat_statements", "CREATE ROLE watcher IN ROLE pg_monitor", "CREATE TABLE t (n int)")
	c.AwaitEqual()
	queries := codeOf(t, "guides/monitoring.md", "sql")
	if len(queries) != 3 {
		t.Fatalf("the guide has %d queries", len(queries))
	}
	lag, role, long := queries[0], queries[1], queries[2]
	await := func(region, sql string, want bool) {
		t.Helper()
		conn := c.Connect(region)
		must(t, conn, "SET ROLE watcher")
		c.Eventually(time.Minute, fmt.Sprintf("in %s: %s", region, sql), func(ctx context.Context) error {
			row, err := firstRow(ctx, conn.PgConn(), sql)
			if err == nil && (row != nil) != want {
				err = fmt.Errorf("it returns %q", row)
			}
			return err
		})
	}
	statementsLogged := func(region string) string {
		log, err := os.ReadFile(filepath.Join(c.desc.PostgresRoot, region, "postgres", "postgres.log"))
		if err != nil {
			t.Fatal(err)
		}
		return string(log)
	}
	const rollbacks = "SELECT xact_rollback::int FROM pg_stat_database WHERE datname = 'postgres'"
	logged, rolledBack := map[string]int{}, query[int](c, follower, rollbacks)
	for _, region := range c.Names {
		c.Exec(region, "SELECT pg_stat_statements_reset()")
		logged[region] = len(statementsLogged(region))
	}
	const ids = 20_000
	c.Exec(leader, fmt.Sprintf("DO $$ BEGIN FOR i IN 1..%d LOOP PERFORM pg_current_xact_id(); ROLLBACK; END LOOP; END $$", ids), "INSERT INTO t VALUES (1)")
	reached := query[int](c, leader, "SELECT xmin::text::int FROM t")
	c.awaitValue([]string{follower}, "the ids of the leader", fmt.Sprintf("SELECT (pg_snapshot_xmax(quorate.own_snapshot())::text::int >= %d)::int", reached), 1)
	c.Backup(true)               // for which a sidecar runs pg_dump
	time.Sleep(12 * time.Second) // two sleeps of the leader's statement, and longer than the queries' limit
	for _, region := range c.Names {
		const others = `SELECT coalesce(string_agg(left(query, 80), E'\n'), '') FROM pg_stat_statements
			WHERE toplevel AND query !~ 'pg_stat_statements|^SET default_transaction_read_only = |FOR i IN|INTO t|FROM t|pg_snapshot_xmax\(quorate.own_snapshot\(\)\)::text::int|^-- ping'`
		if seen := query[string](c, region, others); seen != "" {
			t.Errorf("pg_stat_statements in %s has:\n%s", region, seen)
		}
		for line := range strings.Lines(statementsLogged(region)[logged[region]:]) {
			if (strings.Contains(line, "statement: ") || strings.Contains(line, "execute ")) && !strings.Contains(line, "INTO t ") {
				t.Errorf("the log of %s has: %s", region, line)
			}
		}
		await(region, lag, false)
		await(region, role, region == leader)
		await(region, strings.Replace(long, "1 minute", "1 second", 1), false)
	}
	if n := query[int](c, follower, rollbacks) - rolledBack; n > ids/50 { // the first ids after a start are rolled back
		t.Errorf("%s has rolled back %d transactions for %d ids", follower, n, ids)
	}

	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, follower) })
	await(follower, lag, true)
	await(leader, lag, true)
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	await(follower, lag, false)
}
