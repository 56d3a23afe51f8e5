package cluster

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin/adminpb"
)

// query returns the only value of the only row.
func query[T any](c *Cluster, region, sql string, args ...any) T {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	value, err := queryIn[T](ctx, c.DSN(region), sql, args...)
	if err != nil {
		c.t.Fatalf("on %s: %s: %v", region, sql, err)
	}
	return value
}

func queryIn[T any](ctx context.Context, dsn, sql string, args ...any) (value T, err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return value, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	err = conn.QueryRow(ctx, sql, args...).Scan(&value)
	return value, err
}

// maintenanceDSN is the address of another database on a region's server than the
// replicated one.
func (c *Cluster) maintenanceDSN(region string) string {
	return strings.TrimSuffix(c.DSN(region), "/app") + "/postgres?synchronous_commit=local"
}

// must runs statements in a session that the scenario uses again.
func must(t testing.TB, conn *pgx.Conn, statements ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, s := range statements {
		if _, err := conn.Exec(ctx, s); err != nil {
			t.Fatalf("%s: %v", s, err)
		}
	}
}

// committed reports whether a COMMIT of the session succeeds. In an aborted transaction
// COMMIT returns no error, but ROLLBACK.
func committed(conn *pgx.Conn) (bool, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	tag, err := conn.Exec(ctx, "COMMIT")
	return err == nil && tag.String() == "COMMIT", err
}

// admin calls a region's sidecar as paxosctl does.
func (c *Cluster) admin(region string, call func(ctx context.Context, client adminpb.AdminClient) error) {
	c.t.Helper()
	r, err := c.desc.Region(region)
	if err != nil {
		c.t.Fatal(err)
	}
	conn, err := c.dialAdmin(r)
	if err != nil {
		c.t.Fatal(err)
	}
	defer conn.Close()
	c.Do("ask the sidecar of "+region, func(ctx context.Context) error { return call(ctx, adminpb.NewAdminClient(conn)) })
}

// slots reads a region's log from a slot on.
func (c *Cluster) slots(region string, from uint64) []*adminpb.LogEntry {
	c.t.Helper()
	var entries []*adminpb.LogEntry
	c.admin(region, func(ctx context.Context, client adminpb.AdminClient) error {
		stream, err := client.LogRead(ctx, &adminpb.LogReadRequest{From: from})
		if err != nil {
			return err
		}
		for {
			e, err := stream.Recv()
			if errors.Is(err, io.EOF) {
				return nil
			}
			if err != nil {
				return err
			}
			entries = append(entries, e)
		}
	})
	return entries
}

// replica returns the state that a region's sidecar reports of itself.
func (c *Cluster) replica(region string) *adminpb.RegionStatus {
	c.t.Helper()
	var own *adminpb.RegionStatus
	c.admin(region, func(ctx context.Context, client adminpb.AdminClient) error {
		st, err := client.Status(ctx, &adminpb.StatusRequest{})
		if err != nil {
			return err
		}
		for _, r := range st.Regions {
			if r.Name == region {
				own = r
				return nil
			}
		}
		return errors.New("it does not report its own state")
	})
	return own
}

// logged counts the lines of a sidecar's log that hold a text.
func (c *Cluster) logged(region, text string) int {
	c.t.Helper()
	b, err := os.ReadFile(filepath.Join(c.Region(region).LogDir, "quorate.log"))
	if err != nil {
		c.t.Fatal(err)
	}
	return strings.Count(string(b), text)
}

// loseSlot drops a region's replication slot while its sidecar is down, and kills the server. The sidecar
// cannot tell that from a restored server, so the region must be re-seeded.
func (c *Cluster) loseSlot(region string) {
	c.t.Helper()
	c.dropSlot(region)
	c.KillNow(region, sandbox.Postgres)
}

// dropSlot kills a region's sidecar, and drops the replication slot of its first database.
func (c *Cluster) dropSlot(region string) {
	c.t.Helper()
	c.KillNow(region, sandbox.Sidecar)
	c.Eventually(30*time.Second, "the slot of "+region+" dropped", func(ctx context.Context) error {
		n, err := queryIn[int](ctx, c.maintenanceDSN(region),
			"SELECT count(pg_drop_replication_slot(slot_name)) FROM pg_replication_slots WHERE database = 'app'")
		if err == nil && n != 1 {
			c.t.Fatalf("%s had %d replication slots", region, n)
		}
		return err
	})
}

// sqlState returns an error's SQLSTATE, or the error's text if it has none.
func sqlState(err error) string {
	if err == nil {
		return "success"
	}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return err.Error()
}
