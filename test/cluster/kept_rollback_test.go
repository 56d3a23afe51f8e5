package cluster

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// TestRollbackAfterReadingALostCommit has a transaction read an early commit of a leader that is cut off. Its ROLLBACK
// would tell the client that it may act on that row, so the next leader must not answer it.
func TestRollbackAfterReadingALostCommit(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE t (id int PRIMARY KEY)")
	c.AwaitEqual()
	connect := func() *pgx.Conn {
		conn, err := pgx.Connect(t.Context(), c.GatewayAt(leader, "gateway", ""))
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}
	// last sends the last request of a session.
	last := func(conn *pgx.Conn, sql string) <-chan error {
		outcome := make(chan error, 1)
		go func() {
			defer conn.Close(t.Context())
			_, err := conn.Exec(t.Context(), sql)
			outcome <- err
		}()
		return outcome
	}
	holds := func(ctx context.Context, conn *pgx.Conn, condition string) error {
		var is bool
		if err := conn.QueryRow(ctx, "SELECT "+condition).Scan(&is); err != nil || is {
			return err
		}
		return errors.New("not so: " + condition)
	}
	writer, reader := connect(), connect()
	must(t, reader, "BEGIN")
	must(t, writer, "SET quorate.commit = early", "BEGIN")
	c.Eventually(time.Minute, "a permit to commit early", func(ctx context.Context) error {
		must(t, writer, "ROLLBACK", "BEGIN", "INSERT INTO t VALUES (1)")
		return holds(ctx, writer, "current_setting('synchronous_commit') = 'off'")
	})
	c.Do("cut off the leader", func(ctx context.Context) error { return c.Partition(ctx, leader) })
	committed := last(writer, "COMMIT")
	c.Eventually(time.Minute, "the reader sees the row", func(ctx context.Context) error { return holds(ctx, reader, "EXISTS (TABLE t)") })
	rolledBack := last(reader, "ROLLBACK")
	c.Leader(c.Others(leader)...)
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	if <-committed == nil {
		t.Error("a leader that was cut off has acknowledged a commit")
	}
	if <-rolledBack == nil {
		t.Error("a transaction that has read a lost row ended without an error")
	}
	c.AwaitEqual()
}
