package catalog_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/eventually"
)

func TestSynchronous(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	client := postgrestest.Connect(t, s, "postgres")
	open(t, own, 1)
	postgrestest.Exec(t, client, "CREATE TABLE t (id int PRIMARY KEY)")
	for range 2 {
		if err := catalog.EnsureSynchronous(ctx(t), own, "quorate"); err != nil {
			t.Fatal(err)
		}
	}
	var foreign *catalog.ForeignStandbysError
	if err := catalog.EnsureSynchronous(ctx(t), own, "another"); !errors.As(err, &foreign) {
		t.Errorf("another value stands: %v", err)
	}

	postgrestest.Exec(t, client, "CHECKPOINT") // Commits wait only when the checkpointer has read the setting.
	// No standby confirms: the commit waits, but nothing that this package does waits.
	writer, reader := postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	done := make(chan error, 1)
	go func() {
		_, err := writer.Exec(context.Background(), "INSERT INTO t VALUES (1)")
		done <- err
	}()
	if err := waitBlocked(ctx(t), own, writer.PgConn().PID()); err != nil {
		t.Fatal(err)
	}
	short, cancel := context.WithTimeout(context.Background(), 30*time.Millisecond)
	defer cancel()
	if err := waitBlocked(short, own, reader.PgConn().PID()); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a session that does not wait: %v", err)
	}
	own = sidecar(t, s)
	if err := catalog.Publish(ctx(t), own, catalog.State{Shard: "main"}); err != nil {
		t.Fatal(err)
	}
	if err := catalog.WriteIncarnation(ctx(t), own, 7); err != nil {
		t.Fatal(err)
	}
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	// Ending the waiter makes its row visible: the readers go first.
	if err := catalog.CloseFence(ctx(t), own, "main", 2, 1, 0); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err == nil {
		t.Error("the client got COMMIT")
	}
	if _, err := reader.Exec(ctx(t), "TABLE t"); err == nil {
		t.Error("a reader of before the repair is still there")
	}
}

func TestTerminateClients(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	a, b, other := postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres"), sidecar(t, s)
	postgrestest.Exec(t, b, "SET application_name = 'psql'")
	eventually.True(t, time.Minute, "the sessions that made the sidecar's role are gone", func() bool {
		return query[int](t, a, "SELECT count(*)::int FROM pg_stat_activity WHERE backend_type = 'client backend'") == 4
	})
	n, err := catalog.TerminateClients(ctx(t), own, "postgres")
	if err != nil || n != 2 {
		t.Errorf("ended %d, %v", n, err)
	}
	if a.Ping(ctx(t)) == nil || b.Ping(ctx(t)) == nil {
		t.Error("a client is still there")
	}
	if err := other.Ping(ctx(t)); err != nil {
		t.Errorf("a session of the sidecar was ended: %v", err)
	}
}

func TestReadOnlyDefault(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	client := postgrestest.Connect(t, s, "postgres")
	for _, on := range []bool{true, true, false} {
		if err := catalog.SetReadOnlyDefault(ctx(t), own, on); err != nil {
			t.Fatal(err)
		}
		want := map[bool]string{true: "on", false: "off"}[on]
		eventually.True(t, time.Minute, "read only is "+want, func() bool {
			return query[string](t, client, "SHOW transaction_read_only") == want
		})
	}
}

// waitBlocked returns nil when the session pid is seen to wait, or ctx's error.
func waitBlocked(ctx context.Context, conn *pgx.Conn, pid uint32) error {
	for {
		if blocked, err := catalog.Blocked(ctx, conn, pid); err != nil || blocked {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(2 * time.Millisecond):
		}
	}
}
