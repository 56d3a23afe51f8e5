package applications

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/test/cluster"
	"quorate/test/eventually"
)

// dbos is a program with durable workflows of DBOS. That library repeats a step after a lost connection, and stores any other
// error as the workflow's result.
type dbos struct{ site }

func (d *dbos) start(t *testing.T) {
	program, err := filepath.Abs("workflows.cjs")
	if err != nil {
		t.Fatal(err)
	}
	d.serve(t, "node", program, d.url())
}

// goOn waits until 20 more workflows have succeeded.
func (d *dbos) goOn(t *testing.T) {
	want := 0
	eventually.NoError(t, hangsAfter, "more workflows succeed", func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, d.url())
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		var n int
		if err := conn.QueryRow(ctx, "SELECT count(*) FROM dbos.workflow_status WHERE status = 'SUCCESS'").Scan(&n); err != nil {
			return err
		}
		if want == 0 {
			want = n + 20
		}
		if n < want {
			return fmt.Errorf("%d of %d", n, want)
		}
		return nil
	})
}

// blockWrites returns when a transaction waits to record a step in the leader, so that a failover is sure to lose it.
func (d *dbos) blockWrites(t *testing.T, c *cluster.Cluster, leader string) {
	if _, err := c.In(d.role).Connect(leader).Exec(t.Context(), "BEGIN; LOCK dbos.operation_outputs IN SHARE MODE"); err != nil {
		t.Fatal(err)
	}
	watcher := c.In(d.role).Connect(leader)
	c.Eventually(hangsAfter, "all workflows wait", func(ctx context.Context) error {
		return watcher.QueryRow(ctx, "SELECT FROM pg_locks WHERE relation = 'dbos.operation_outputs'::regclass AND NOT granted HAVING count(*) >= 8").Scan()
	})
}

// check requires of the stopped program that every workflow has succeeded.
func (d *dbos) check(t *testing.T) {
	const ask = "SELECT status, error, count(*) FROM dbos.workflow_status WHERE status <> 'SUCCESS' GROUP BY 1, 2"
	if failed := d.run(t, "psql", "-XAt", "-d", d.url(), "-c", ask); failed != "" {
		t.Errorf("these workflows have not succeeded:\n%s", failed)
	}
}
