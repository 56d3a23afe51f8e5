package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestReadsAcrossShards has sessions of the shard eu, which have chosen no level, read and lock rows of main. Main's leader is far
// from the shard's. It logs the median time of a read.
func TestReadsAcrossShards(t *testing.T) {
	c := Start(t, Options{Regions: 4, Gateways: []string{"r4"}, WAN: sandbox.WANGlobal, SteadyLeader: true})
	leader := c.Leader()
	near := c.without(leader)[0]
	c.Exec(leader, "CREATE SCHEMA eu", "CREATE TABLE accounts (id int PRIMARY KEY, credit int)", "INSERT INTO accounts VALUES (1, 0)",
		"CREATE TABLE orders (id int PRIMARY KEY)", "CREATE TABLE eu.orders (id int PRIMARY KEY)", "CREATE TABLE eu.items (id int REFERENCES eu.orders)",
		"CREATE FUNCTION credit() RETURNS int LANGUAGE sql AS 'SELECT credit FROM accounts'")
	c.AwaitEqual()
	connect := func(region, level, path string) *pgx.Conn {
		t.Helper()
		cfg, err := pgx.ParseConfig(c.GatewayAt(region, "gateway", level))
		if err != nil {
			t.Fatal(err)
		}
		cfg.RuntimeParams["search_path"] = path
		conn, err := pgx.ConnectConfig(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close(context.Background()) })
		return conn
	}
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", near)
	c.Eventually(time.Minute, near+" takes the writes of eu", func(ctx context.Context) error {
		conn := c.Connect(near)
		defer conn.Close(ctx)
		_, err := conn.Exec(ctx, "DELETE FROM eu.orders")
		return err
	})
	c.AwaitEqual()
	writer, credit := connect(leader, "", "public"), 0
	const lock = "SELECT FROM accounts FOR UPDATE"
	refuses := func(conn *pgx.Conn, sql string) bool {
		_, err := conn.Exec(t.Context(), sql)
		why, failed := errors.AsType[*pgconn.PgError](err)
		if err != nil && (!failed || why.Code != "0A000") {
			t.Fatalf("%s: %v", sql, err)
		}
		return failed
	}
	sessions := map[string]*pgx.Conn{near: connect(near, "", "eu,public"), "r4": connect("r4", "", "eu,public")}
	for through, conn := range sessions {
		for n := range 10 {
			credit++
			postgrestest.Exec(t, writer, fmt.Sprintf("UPDATE accounts SET credit = %d", credit))
			var seen int
			if err := conn.QueryRow(t.Context(), []string{"SELECT credit FROM accounts", "SELECT credit()"}[n%2]).Scan(&seen); err != nil || seen != credit {
				t.Fatalf("through %s a read shows %d after %d was acknowledged: %v", through, seen, credit, err)
			}
		}
		c.Eventually(time.Minute, through+" knows the tables", func(context.Context) error {
			if !refuses(conn, lock) {
				return errors.New("it has locked a row of main")
			}
			return nil
		})
		postgrestest.Exec(t, conn, "BEGIN ISOLATION LEVEL SERIALIZABLE", fmt.Sprintf("INSERT INTO orders VALUES (%d)", credit), fmt.Sprintf("INSERT INTO items VALUES (%d)", credit),
			"SELECT FROM orders FOR UPDATE")
		if !refuses(conn, "SELECT credit()") {
			t.Errorf("through %s a serializable transaction reads main", through)
		}
		postgrestest.Exec(t, conn, "ROLLBACK")
	}

	for _, read := range []struct{ level, table string }{{"", "orders"}, {"", "accounts"}, {"bounded:1s", "accounts"}} {
		conn := connect(near, read.level, "eu,public")
		var times []time.Duration
		for range 41 {
			time.Sleep(50 * time.Millisecond)
			began := time.Now()
			postgrestest.Exec(t, conn, "SELECT FROM "+read.table)
			times = append(times, time.Since(began))
		}
		slices.Sort(times)
		t.Logf("in %s, with main in %s, a read of %s with the level %q takes %v; the second slowest %v", near, leader, read.table, read.level, times[20], times[39])
	}

	c.Command("shard", "fold", "eu")
	if refuses(sessions[near], lock) {
		t.Error("a lock is refused while the shard is folded")
	}
}
