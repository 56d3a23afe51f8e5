package applications

import (
	"context"
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/test/cluster"
)

// countedStatements are the settings of a server that counts its statements, also those within functions.
var countedStatements = map[string]string{"shared_preload_libraries": "plpgsql,pg_stat_statements", "pg_stat_statements.track": "all", "quorate.show_statements": "on"}

const (
	// backlogRequests is how many requests each program accepts while a follower is paused.
	backlogRequests = 150
	// rowsPerStatementMin is the least that a follower applies with one statement, on average.
	rowsPerStatementMin = 10
)

// These count the writes to an application's tables. The application owns its database, and replay quotes a table's schema and name.
const (
	writesOf           = `FROM pg_stat_statements s JOIN pg_database d ON d.oid = s.dbid WHERE d.datname = $1 AND s.query ~* '^\s*(insert|update|delete|copy|with|merge)'`
	rowsWritten        = `SELECT coalesce(sum(s.rows), 0)::bigint ` + writesOf + ` AND s.userid = d.datdba AND s.query !~ 'quorate'`
	statementsReplayed = `SELECT coalesce(sum(s.calls), 0)::bigint ` + writesOf + ` AND s.query ~ '"\."'`
)

// countReplay has the programs write a backlog for a follower, and requires that replay applies it in few statements.
// It judges their sum, because Zabbix also writes a row every few seconds, and a batch of so few rows is not merged.
func (all everybody) countReplay(t *testing.T, c *cluster.Cluster, leader, follower string) {
	c.Exec(leader, "CREATE EXTENSION pg_stat_statements")
	awaitReplay(c, leader)
	c.Do("pause "+follower, func(ctx context.Context) error { return c.Pause(ctx, follower, sandbox.Sidecar) })
	writer, replayer := c.Connect(leader), c.Connect(follower)
	for _, conn := range []*pgx.Conn{writer, replayer} {
		if _, err := conn.Exec(t.Context(), "SELECT pg_stat_statements_reset()"); err != nil {
			t.Fatal(err)
		}
	}
	all.each(t, "write a backlog", func(t *testing.T, u *users) {
		for range backlogRequests {
			u.ask(t.Context())
		}
		wantNoErrors(t, u.takeErrors())
	})
	c.Do("resume "+follower, func(ctx context.Context) error { return c.Resume(ctx, follower, sandbox.Sidecar) })
	awaitReplay(c, leader)
	var allRows, allStatements int
	for _, u := range all {
		name := u.home().role
		var rows, statements int
		if err := errors.Join(writer.QueryRow(t.Context(), rowsWritten, name).Scan(&rows), replayer.QueryRow(t.Context(), statementsReplayed, name).Scan(&statements)); err != nil {
			t.Fatal(err)
		}
		t.Logf("%s has written %d rows, which replay has applied with %d statements", name, rows, statements)
		if rows == 0 || statements == 0 {
			t.Errorf("the writes of %s were not counted", name)
		}
		allRows, allStatements = allRows+rows, allStatements+statements
	}
	if allStatements*rowsPerStatementMin > allRows {
		t.Errorf("replay has applied %d rows with %d statements, want at most one for %d rows", allRows, allStatements, rowsPerStatementMin)
	}
}
