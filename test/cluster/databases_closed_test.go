package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/pgserver"
)

// TestClosedDatabases runs what deployment scripts send before they drop or rename a database that is in use.
func TestClosedDatabases(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	c.Exec(c.Leader(), "CREATE ROLE keeper LOGIN CREATEDB PASSWORD 'keeper'", "CREATE TABLE orders (n int)")
	c.scenario(t, "the usual scripts drop a database", usualScriptsDrop)
	c.scenario(t, "a closed database stays closed and whole", closedDatabaseStaysWhole)
}

// keeperDSN leads to a database through a region's gateway, as a role that is no superuser.
func keeperDSN(t *testing.T, c *Cluster, region, database string) string {
	u, err := url.Parse(c.GatewayAt(region, "gateway", ""))
	if err != nil {
		t.Fatal(err)
	}
	u.User, u.Path = url.UserPassword("keeper", "keeper"), "/"+database
	return u.String()
}

func keeperIn(t *testing.T, c *Cluster, region, database string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), keeperDSN(t, c, region, database))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

const endSessionsOfStaging = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'staging' AND pid <> pg_backend_pid()"

func usualScriptsDrop(t *testing.T, c *Cluster) {
	leader := c.Leader()
	production, owner := c.Connect(leader), keeperIn(t, c, leader, "postgres")
	superuser := c.gatewayClient(leader, "gateway", "postgres", "").Conn
	postgrestest.Exec(t, production, "BEGIN", "INSERT INTO orders VALUES (1)")
	for _, admin := range []*pgx.Conn{owner, superuser} {
		postgrestest.Exec(t, owner, "CREATE DATABASE staging")
		postgrestest.Exec(t, keeperIn(t, c, leader, "staging"), "CREATE TABLE t (n serial)", "INSERT INTO t DEFAULT VALUES")
		postgrestest.Exec(t, admin, "ALTER DATABASE staging ALLOW_CONNECTIONS false", endSessionsOfStaging, "DROP DATABASE staging")
		c.awaitIn("postgres", "SELECT count(*) FROM pg_database WHERE datname = 'staging'", "0", c.Names...)
	}
	postgrestest.Exec(t, production, "COMMIT")
	if now := c.Leader(); now != leader {
		t.Errorf("%s leads instead of %s", now, leader)
	}
}

func closedDatabaseStaysWhole(t *testing.T, c *Cluster) {
	leader := c.Leader()
	follower := c.Others(leader)[0]
	owner := keeperIn(t, c, follower, "postgres")
	postgrestest.Exec(t, owner, "CREATE DATABASE staging CONNECTION LIMIT 40")
	inside := keeperIn(t, c, leader, "staging")
	postgrestest.Exec(t, inside, "CREATE TABLE t (n serial)", "INSERT INTO t DEFAULT VALUES")
	postgrestest.Exec(t, owner, "ALTER DATABASE staging ALLOW_CONNECTIONS false")
	postgrestest.Exec(t, inside, "INSERT INTO t DEFAULT VALUES") // a session that has begun goes on
	postgrestest.Exec(t, owner, endSessionsOfStaging, "ALTER DATABASE staging RENAME TO retired")
	const door = "SELECT concat_ws(' ', datallowconn, datconnlimit) FROM pg_database WHERE datname = 'retired'"
	requireClosed := func() {
		t.Helper()
		c.awaitIn("postgres", door, "f 40", c.Names...)
		c.Eventually(time.Minute, "the refusal of a client", func(ctx context.Context) error {
			if _, err := queryIn[int](ctx, keeperDSN(t, c, follower, "retired"), "SELECT 1"); !pgserver.IsCode(err, "55000") {
				return fmt.Errorf("the answer is %v", err)
			}
			return nil
		})
	}
	requireClosed()

	c.KillNow(leader, sandbox.Both)
	next := c.Leader(c.Others(leader)...)
	c.Exec(next, "INSERT INTO orders VALUES (2)")
	c.StartAgain(leader)
	c.Do("all regions", c.AwaitReady)
	incarnation := func(ctx context.Context) (string, error) {
		return queryIn[string](ctx, c.DSN(leader), "SELECT incarnation::text FROM quorate.identity")
	}
	before, err := incarnation(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	c.AllowCopy(leader)
	c.Command("replay", "seed", "--region", leader)
	c.Eventually(3*time.Minute, "the new copy", func(ctx context.Context) error {
		now, err := incarnation(ctx)
		if now == before {
			return errors.New("the region has its former databases")
		}
		return err
	})
	c.Do("all regions", c.AwaitReady)
	requireClosed()
	c.Command("verify")

	c.HandOver(leader) // the region that has got it in an image
	requireClosed()
	postgrestest.Exec(t, keeperIn(t, c, leader, "postgres"), "ALTER DATABASE retired ALLOW_CONNECTIONS true")
	postgrestest.Exec(t, keeperIn(t, c, leader, "retired"), "INSERT INTO t DEFAULT VALUES")
	c.awaitIn("retired", "SELECT count(DISTINCT n) FROM t", "3", c.Names...)
	c.awaitIn("postgres", door, "t 40", c.Names...)
}
