package cluster

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/endings"
)

// A leader that is cut off reports no success through its gateway, however a transaction ends: whether the
// server waits, leaves the wait to the gateway, or has it cancelled with or without the warning.
func TestNoEndingSucceedsWithoutMajority(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	admin := c.Connect(leader)
	must(t, admin, "CREATE TABLE sink (n int)")
	rows := func(string) []string { return []string{"INSERT INTO sink VALUES (1)"} }
	typed := func(suffix string) []string {
		return []string{"CREATE TYPE part_" + suffix + " AS (a int)", "CREATE TABLE whole_" + suffix + " (p part_" + suffix + ")", "INSERT INTO whole_" + suffix + " VALUES (ROW(1))"}
	}
	var clients []*endings.Client
	var conns []*pgx.Conn
	for kind, body := range map[string]func(string) []string{"rows": rows, "muted": rows, "typed": typed} {
		for _, e := range endings.All(kind, body) {
			var function uint32
			must(t, admin, "SET synchronous_commit = local", e.Setup)
			if err := admin.QueryRow(t.Context(), "SELECT coalesce(to_regproc(nullif($1, ''))::oid, 0)", e.Function).Scan(&function); err != nil {
				t.Fatal(err)
			}
			cfg, err := pgx.ParseConfig(c.GatewayAt(leader, "gateway", ""))
			if err != nil {
				t.Fatal(err)
			}
			if cfg.RuntimeParams["application_name"] = "ending"; kind == "muted" {
				cfg.RuntimeParams["client_min_messages"] = "error"
			}
			conn, err := pgx.ConnectConfig(t.Context(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.PgConn().Conn().Close()
			e.Name = kind + ", " + e.Name
			client, err := e.Open(postgrestest.Socket(t, conn), function)
			if err != nil {
				t.Fatalf("%s: %v", e.Name, err)
			}
			clients, conns = append(clients, client), append(conns, conn)
		}
	}
	c.AllowCopy(leader) // If another region leads next, rows without a key cannot be undone.
	for _, region := range c.Others(leader) {
		c.Do("pause "+region, func(ctx context.Context) error { return c.Pause(ctx, region, sandbox.Sidecar) })
	}
	var running sync.WaitGroup
	var ended atomic.Int32
	for _, client := range clients {
		running.Go(func() {
			if client.Run() == nil {
				t.Errorf("%s: the client is told of success", client.Name)
			}
			ended.Add(1)
		})
	}
	// Until the commits have come as far as their wait, and nothing waits in the server any more.
	const silence = 2 * time.Second // for at least so long, each wait is cancelled and no client must be told of success
	cancelled, begun := 0, time.Now()
	c.Eventually(time.Minute, "the commits in the server", func(context.Context) error {
		var n, busy int
		if err := admin.QueryRow(t.Context(), `SELECT count(*) FILTER (WHERE CASE WHEN wait_event = 'SyncRep' THEN pg_cancel_backend(pid) END), count(backend_xid)
			FROM pg_stat_activity WHERE application_name = 'ending'`).Scan(&n, &busy); err != nil {
			t.Fatal(err)
		}
		switch cancelled += n; {
		case cancelled < len(clients)/2:
			return fmt.Errorf("only %d commits came as far as their wait", cancelled)
		case busy > 0 || time.Since(begun) < silence:
			return fmt.Errorf("%d transactions are open", busy)
		}
		return nil
	})
	time.Sleep(500 * time.Millisecond) // in which the last answers would arrive
	t.Logf("%d endings; %d waits were cancelled, %d sessions have ended", len(clients), cancelled, ended.Load())
	for _, conn := range conns {
		conn.PgConn().Conn().Close()
	}
	running.Wait()
	for _, region := range c.Others(leader) {
		c.Do("resume "+region, func(ctx context.Context) error { return c.Resume(ctx, region, sandbox.Sidecar) })
	}
}

// A routine turns off the warning that tells of a cancelled wait. The leader's sidecar knows all the same that no
// majority has the commit.
func TestRoutineMutesCancelledCommit(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	admin := c.Connect(leader)
	must(t, admin, "CREATE TABLE sink (n int)",
		"CREATE FUNCTION hush() RETURNS int LANGUAGE plpgsql AS $$BEGIN SET LOCAL client_min_messages = error; RETURN 1; END$$")
	statements := []string{"INSERT INTO sink VALUES (hush())", "BEGIN; INSERT INTO sink VALUES (1); SELECT hush(); COMMIT"}
	var conns []*pgx.Conn
	for range statements {
		conn, err := pgx.Connect(t.Context(), c.GatewayAt(leader, "gateway", ""))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(context.Background())
		conns = append(conns, conn)
	}
	c.AllowCopy(leader) // If another region leads next, rows without a key cannot be undone.
	// Later a scrape would wait for the paused regions, and use up half of the lease.
	records := c.metric(leader, logRecords)
	for _, region := range c.Others(leader) {
		c.Do("pause "+region, func(ctx context.Context) error { return c.Pause(ctx, region, sandbox.Sidecar) })
		defer c.Do("resume "+region, func(ctx context.Context) error { return c.Resume(ctx, region, sandbox.Sidecar) })
	}
	var running sync.WaitGroup
	for i, sql := range statements {
		running.Go(func() {
			if _, err := conns[i].Exec(t.Context(), sql); err == nil {
				t.Errorf("%s: the client is told of success", sql)
			}
		})
	}
	c.Eventually(time.Minute, "the commits to wait", func(ctx context.Context) error {
		var n int
		if err := admin.QueryRow(ctx, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%hush()%'").Scan(&n); err != nil || n == len(conns) {
			return err
		}
		return fmt.Errorf("%d do", n)
	})
	c.awaitLogged(leader, leader, records, len(conns))
	for _, conn := range conns {
		must(t, admin, fmt.Sprintf("SELECT pg_cancel_backend(%d)", conn.PgConn().PID()))
	}
	time.Sleep(time.Second) // in which answers would arrive
	for _, conn := range conns {
		conn.PgConn().Conn().Close()
	}
	running.Wait()
}
