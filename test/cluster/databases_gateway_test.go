package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
)

// gatewayClient is a session through one region's gateway.
type gatewayClient struct {
	*pgx.Conn
	t        testing.TB
	warnings []string
}

func (c *Cluster) gatewayClient(region, port, database, options string) *gatewayClient {
	c.t.Helper()
	u, err := url.Parse(c.GatewayAt(region, port, ""))
	if err != nil {
		c.t.Fatal(err)
	}
	u.Path, u.RawQuery = "/"+database, options
	cfg, err := pgx.ParseConfig(u.String())
	if err != nil {
		c.t.Fatal(err)
	}
	g := &gatewayClient{t: c.t}
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { g.warnings = append(g.warnings, n.Message) }
	if g.Conn, err = pgx.ConnectConfig(c.t.Context(), cfg); err != nil {
		c.t.Fatalf("connect to database %s at port %s of %s: %v", database, port, region, err)
	}
	c.t.Cleanup(g.leave)
	return g
}

func (g *gatewayClient) leave() { _ = g.Close(context.Background()) }

// run sends each statement as a simple query.
func (g *gatewayClient) run(statements ...string) *gatewayClient {
	g.t.Helper()
	for _, sql := range statements {
		if err := g.PgConn().Exec(g.t.Context(), sql).Close(); err != nil {
			g.t.Fatalf("%s: %v", sql, err)
		}
	}
	return g
}

// gets runs a statement in the extended protocol. want is its first value, or its SQLSTATE.
func (g *gatewayClient) gets(sql, want string) *gatewayClient {
	g.t.Helper()
	result, got := g.PgConn().ExecParams(g.t.Context(), sql, nil, nil, nil, nil).Read(), ""
	if pg, is := errors.AsType[*pgconn.PgError](result.Err); is {
		got = pg.Code
	} else if result.Err != nil {
		got = result.Err.Error()
	} else if len(result.Rows) > 0 {
		got = string(result.Rows[0][0])
	}
	if got != want {
		g.t.Fatalf("%s: %q (%v), want %q", sql, got, result.Err, want)
	}
	return g
}

// TestDatabasesThroughGateways has a witness, whose gateway knows no database by itself.
func TestDatabasesThroughGateways(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, Witnesses: []string{"r3"}, Settings: map[string]string{"gateway.reuse_sessions": "1m"}})
	const witness, writes, reads = "r3", "gateway", "gateway_read"
	leader := c.Leader()
	follower := map[string]string{"r1": "r2", "r2": "r1"}[leader]
	admin := c.gatewayClient(witness, writes, "postgres", "")

	admin.run("CREATE DATABASE shop", "ALTER DATABASE shop SET quorate.read = linearizable")
	c.gatewayClient(follower, reads, "shop", "").gets("SELECT current_database()", "shop").leave()
	shop := c.gatewayClient(witness, writes, "shop", "quorate.commit=early")
	shop.run("CREATE TABLE t (n int PRIMARY KEY)", "INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)")
	if len(shop.warnings) != 1 || len(admin.warnings) != 0 {
		t.Errorf("early commits must warn once: %q; the creation must not: %q", shop.warnings, admin.warnings)
	}
	reader := c.gatewayClient(follower, reads, "shop", "quorate.read=linearizable").gets("SELECT count(*) FROM t", "2").run("LISTEN news")
	c.gatewayClient(leader, writes, c.Connect(leader).Config().Database, "").run("NOTIFY news, 'first'").leave()
	shop.run("NOTIFY news, 'further'")
	c.Do("hear the notification of the same database", func(ctx context.Context) error {
		n, err := reader.WaitForNotification(ctx)
		if err == nil && n.Payload != "further" {
			return fmt.Errorf("a notification of another database arrives: %s", n.Payload)
		}
		return err
	})

	// Refusals are ordinary errors. Neither a listener elsewhere nor a session that is kept for reuse is in the way.
	admin.gets("DROP DATABASE shop", "55006").gets("CREATE DATABASE far TABLESPACE elsewhere", "0A000")
	admin.gets("CREATE DATABASE latin TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'", "0A000")
	admin.gets("CREATE DATABASE nowhere TEMPLATE template0 LOCALE 'xx_XX.UTF-8'", "42809")
	admin.gets("CREATE DATABASE closed ALLOW_CONNECTIONS false", "0A000")
	admin.gets("ALTER DATABASE shop RENAME TO quorate_shop", "42939").gets("ALTER DATABASE shop CONNECTION LIMIT 5", "")
	withoutRoom(c, follower, func() { admin.gets("CREATE DATABASE crowded", "53400") })
	shop.run("INSERT INTO t VALUES (3)").leave()
	c.gatewayClient(leader, writes, "shop", "").gets("SELECT count(*) FROM t", "3").leave()
	admin.gets("CREATE DATABASE copy TEMPLATE shop", "").gets("ALTER DATABASE shop RENAME TO test_shop", "").gets("ALTER DATABASE test_shop RENAME TO store", "")
	exchangeNames(c, admin, follower)
	idle := c.gatewayClient(follower, writes, "copy", "").gets("SELECT count(*) FROM t", "3")
	c.gatewayClient(leader, writes, "template1", "").run("DROP DATABASE copy WITH (FORCE)", "DROP DATABASE IF EXISTS copy").leave()
	if idle.Ping(t.Context()) == nil {
		t.Error("a session has outlasted its database")
	}

	// A release ends with its client.
	admin.run("BEGIN", "ALTER DATABASE store RENAME TO lost").PgConn().Conn().Close()
	kept := c.gatewayClient(witness, writes, "store", "").run("SET work_mem = '7MB'", "INSERT INTO t VALUES (4)")

	// A transfer waits for a transaction, and the session moves. Then it outlasts a leader.
	kept.run("BEGIN", "INSERT INTO t VALUES (5)")
	transfer := c.background("leader", "transfer", "--to", follower)
	c.awaitCountIn(leader, 1, "pg_stat_activity WHERE application_name LIKE 'quorate% transfer'") // the session that looks for open transactions
	// The transaction outlasts the time for which a transfer holds clients.
	time.Sleep(2 * time.Second)
	kept.run("COMMIT")
	transfer.ends(t, "")
	kept.gets("SHOW work_mem", "7MB").run("INSERT INTO t VALUES (6)")
	c.AwaitEqual(leader, follower)
	c.KillNow(follower, sandbox.Both)
	c.Leader(leader)
	kept.gets("INSERT INTO t VALUES (7) RETURNING current_setting('work_mem')", "7MB").gets("SELECT count(*) FROM t", "7")
}

// exchangeNames has the databases copy and store, whose rows are equal, exchange their names.
func exchangeNames(c *Cluster, admin *gatewayClient, follower string) {
	admin.run("ALTER DATABASE copy SET lock_timeout = '71s'",
		"BEGIN; ALTER DATABASE store RENAME TO third; ALTER DATABASE copy RENAME TO store; ALTER DATABASE third RENAME TO copy; COMMIT")
	c.awaitIn("store", "current_setting('lock_timeout')", "71s", follower)

	// No session can send the setting while this COMMIT waits. It must neither succeed nor hold up the others.
	both := c.gatewayClient(follower, "gateway", "postgres", "")
	if both.PgConn().Exec(c.t.Context(), "ALTER DATABASE store RENAME TO third; ALTER DATABASE third SET lock_timeout = '72s'; ALTER DATABASE third RENAME TO store").Close() == nil {
		c.t.Error("a setting was acknowledged before it was sent")
	}
	admin.run("CREATE ROLE later")
	c.awaitIn("store", "current_setting('lock_timeout')", "72s", follower)
}
