package cluster

import (
	"context"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// TestLevelsOfReading reads through the gateways while rows are written: what a level
// promises is always there, also while leadership moves and while a region is cut off.
func TestLevelsOfReading(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	connect := func(dsn string) *pgx.Conn {
		t.Helper()
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close(context.Background()) })
		return conn
	}
	writer := connect(c.GatewayAt("r1", "gateway", ""))
	if _, err := writer.Exec(ctx, "CREATE TABLE t (id int PRIMARY KEY)"); err != nil {
		t.Fatal(err)
	}
	regions := []string{"r1", "r2", "r3"}
	newest := func(conn *pgx.Conn) (id int, err error) {
		err = conn.QueryRow(ctx, "SELECT coalesce(max(id), 0) FROM t").Scan(&id)
		return id, err
	}
	readers := map[string]*pgx.Conn{}
	for _, region := range regions {
		readers[region] = connect(c.GatewayAt(region, "gateway_read", "linearizable"))
	}
	own := connect(c.GatewayAt("r1", "gateway_read", "own"))
	for id := 1; id <= 60; id++ {
		if id%20 == 0 {
			c.HandOver(regions[id/20-1])
		}
		if _, err := writer.Exec(ctx, "INSERT INTO t VALUES ($1)", id); err != nil {
			t.Fatalf("row %d: %v", id, err)
		}
		if got, err := newest(own); err != nil || got != id {
			t.Fatalf("after a write of its own a session reads row %d of %d: %v", got, id, err)
		}
		for region, reader := range readers {
			if got, err := newest(reader); err != nil || got != id {
				t.Fatalf("a linearizable read in %s finds row %d of %d: %v", region, got, id, err)
			}
		}
	}

	// A region that hears nothing goes on with local reads, and with bounded ones until
	// the bound is over. Then it says that it cannot.
	leader := c.Leader()
	var alone string
	for _, region := range regions {
		if region != leader {
			alone = region
		}
	}
	local, bounded := connect(c.GatewayAt(alone, "gateway_read", "local")), connect(c.GatewayAt(alone, "gateway_read", "bounded:3s"))
	lenient := connect(c.GatewayAt(alone, "gateway_read", "bounded:60s"))
	for _, conn := range []*pgx.Conn{bounded, lenient} {
		if _, err := newest(conn); err != nil {
			t.Fatal(err)
		}
	}
	cut := time.Now()
	c.Do("cut off "+alone, func(ctx context.Context) error { return c.Partition(ctx, alone) })
	time.Sleep(4 * time.Second)
	if got, err := newest(lenient); err != nil || got != 60 {
		t.Errorf("%v after it was cut off, %s reads row %d: %v", time.Since(cut), alone, got, err)
	}
	if got, err := newest(local); err != nil || got != 60 {
		t.Errorf("%s reads row %d locally: %v", alone, got, err)
	}
	if _, err := newest(bounded); err == nil || !strings.Contains(err.Error(), "57P03") {
		t.Errorf("beyond the bound a region that is cut off answers: %v", err)
	}
	c.Do("mend", func(ctx context.Context) error { return c.Heal(ctx, alone) })
	c.Eventually(30*time.Second, "bounded reads again", func(context.Context) error {
		conn, err := pgx.Connect(ctx, c.GatewayAt(alone, "gateway_read", "bounded:3s"))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		if got, err := newest(conn); err != nil || got != 60 {
			return fmt.Errorf("row %d: %w", got, err)
		}
		return nil
	})
}

// TestLongFork has readers see two concurrent transactions in opposite orders, as
// docs/reference/limits.md says that they may: one on the leader sees only the second, and one
// elsewhere has seen only the first.
func TestLongFork(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE t (id int PRIMARY KEY)")
	c.AwaitEqual()
	var others []string
	for _, region := range c.Names {
		if region != leader {
			others = append(others, region)
			c.Do("pause "+region, func(ctx context.Context) error { return c.Pause(ctx, region, sandbox.Sidecar) })
		}
	}
	rows := func(region string) (ids []int) {
		t.Helper()
		if err := c.Connect(region).QueryRow(t.Context(), "SELECT coalesce(array_agg(id ORDER BY id), '{}') FROM t").Scan(&ids); err != nil {
			t.Fatal(err)
		}
		return ids
	}
	first := c.Connect(leader)
	backend := int(first.PgConn().PID())
	ended := make(chan error, 1)
	go func() {
		_, err := first.Exec(context.Background(), "INSERT INTO t VALUES (1)")
		ended <- err
	}()
	watch := c.Connect(leader)
	c.Eventually(30*time.Second, "the first COMMIT waits", func(ctx context.Context) error {
		var event string
		if err := watch.QueryRow(ctx, "SELECT coalesce(wait_event, '') FROM pg_stat_activity WHERE pid = $1", backend).Scan(&event); err != nil || event != "SyncRep" {
			return fmt.Errorf("it waits for %q: %w", event, err)
		}
		return nil
	})
	// The session is slow to finish.
	if err := syscall.Kill(backend, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	resumed := false
	resume := func() {
		if !resumed {
			resumed = true
			_ = syscall.Kill(backend, syscall.SIGCONT) // it may have ended
		}
	}
	defer resume()
	for _, region := range others {
		c.Do("resume "+region, func(ctx context.Context) error { return c.Resume(ctx, region, sandbox.Sidecar) })
	}
	c.Eventually(30*time.Second, others[0]+" shows the first", func(context.Context) error {
		if got := rows(others[0]); fmt.Sprint(got) != "[1]" {
			return fmt.Errorf("it shows %v", got)
		}
		return nil
	})
	must(t, c.Connect(leader), "INSERT INTO t VALUES (2)")
	if got := rows(leader); fmt.Sprint(got) != "[2]" {
		t.Errorf("the leader shows %v, want the second only", got)
	}
	resume()
	if err := <-ended; err != nil {
		t.Errorf("the first: %v", err)
	}
	if got := rows(leader); fmt.Sprint(got) != "[1 2]" {
		t.Errorf("after both were acknowledged the leader shows %v", got)
	}
	c.AwaitEqual()
}
