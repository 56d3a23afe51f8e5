package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestRealTimeOrderAcrossShards blocks accounts in main, and then has sessions of another shard take orders of accounts that are
// not blocked. They must take none, through any gateway, and also after a fold, an unfold and a failover.
func TestRealTimeOrderAcrossShards(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	others := c.without(leader)
	c.Exec(leader, "CREATE SCHEMA eu", "CREATE TABLE eu.orders (account int, session text)", "CREATE TABLE blocked (account int PRIMARY KEY)",
		"DO $$BEGIN EXECUTE format('ALTER DATABASE %I SET quorate.read = linearizable', current_database()); END$$")
	c.AwaitEqual()
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", others[0])
	connect := func(region, level, shard string) *pgx.Conn {
		t.Helper()
		cfg, err := pgx.ParseConfig(c.GatewayAt(region, "gateway", level))
		if err != nil {
			t.Fatal(err)
		}
		cfg.RuntimeParams["quorate.shard"] = shard
		conn, err := pgx.ConnectConfig(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close(context.Background()) })
		return conn
	}
	blocker := connect(others[1], "local", "main")
	awaitShard := func() {
		c.Eventually(time.Minute, others[0]+" takes the writes of eu", func(ctx context.Context) error {
			conn := c.Connect(others[0])
			defer conn.Close(ctx)
			_, err := conn.Exec(ctx, "DELETE FROM eu.orders")
			return err
		})
	}
	awaitShard()
	c.AwaitEqual()
	takers := map[string]*pgx.Conn{
		"the default, at the shard's leader": connect(others[0], "", "eu"),
		"the default, in a third region":     connect(others[1], "", "eu"),
		"SET":                                connect(others[1], "local", "eu"),
		"own":                                connect(others[1], "own", "eu"),
	}
	postgrestest.Exec(t, takers["SET"], "SET quorate.read = linearizable")
	account := 0
	takeOrders := func(when string) {
		t.Helper()
		for name, taker := range takers {
			for range 5 {
				account++
				postgrestest.Exec(t, blocker, fmt.Sprintf("INSERT INTO blocked VALUES (%d)", account))
				tag, err := taker.Exec(t.Context(), "INSERT INTO eu.orders SELECT $1, $2 WHERE NOT EXISTS (SELECT FROM blocked WHERE account = $1)", account, name)
				if err != nil || tag.RowsAffected() > 0 {
					t.Fatalf("%s, the session with %s has taken %d orders of a blocked account: %v", when, name, tag.RowsAffected(), err)
				}
			}
		}
	}
	takeOrders("with two leaders")
	c.Command("shard", "fold", "eu")
	takeOrders("after a fold")
	c.Command("shard", "unfold", "eu")
	takeOrders("after an unfold")
	awaitShard()
	takeOrders("when the shard is back")
	c.KillNow(leader, sandbox.Both)
	c.Leader(others...)
	blocker = connect(others[1], "local", "main")
	takeOrders("after main's failover")
}
