package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/pgsession"
	"quorate/sidecar/postgres/pgserver"
)

// TestClosedDatabases runs what deployment scripts send before they drop or rename a database that is in use.
func TestClosedDatabases(t *testing.T) {
	c := startWithKeeper(t)
	c.scenario(t, "the usual scripts drop a database", usualScriptsDrop)
	c.scenario(t, "a database is opened just after its sessions were ended", openedAfterSessionsEnded)
	c.scenario(t, "a closed database is altered while the sidecar enters it", alteredBesideALogin)
	c.scenario(t, "a login that fails leaves no database ajar", abandonedByALogin)
	c.scenario(t, "a transaction that closes a database stays whole", closingTransactionStaysWhole)
}

// TestClosedDatabaseUnderFaults takes a closed database through a failover, a seeding and a transfer.
func TestClosedDatabaseUnderFaults(t *testing.T) {
	c := startWithKeeper(t)
	c.scenario(t, "a closed database stays closed and whole", closedDatabaseStaysWhole)
}

// startWithKeeper starts a cluster with the role keeper, which may create databases.
func startWithKeeper(t *testing.T) *Cluster {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	c.Exec(c.Leader(), "CREATE ROLE keeper LOGIN CREATEDB PASSWORD 'keeper'", "CREATE TABLE orders (n int)")
	return c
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

// The sidecar needs new sessions in the closed database, while the commit that opens it waits for those.
func openedAfterSessionsEnded(t *testing.T, c *Cluster) {
	leader := c.Leader()
	production, ballot := c.Connect(leader), c.replica(leader).BallotCounter
	postgrestest.Exec(t, keeperIn(t, c, leader, "postgres"), "CREATE DATABASE staging")
	postgrestest.Exec(t, production, "BEGIN", "INSERT INTO orders VALUES (1)")
	const (
		closeIt, openIt = "ALTER DATABASE staging ALLOW_CONNECTIONS false", "ALTER DATABASE staging ALLOW_CONNECTIONS true"
		door            = "SELECT concat_ws(' ', datallowconn, datconnlimit) FROM pg_database WHERE datname = 'staging'"
	)
	admin := c.gatewayClient(leader, "gateway", "postgres", "").Conn
	for _, pause := range []string{"0", "0.02", "0.1"} {
		postgrestest.Exec(t, admin, closeIt, endSessionsOfStaging, "SELECT pg_sleep("+pause+")", openIt)
		c.awaitIn("postgres", door, "t -1", c.Names...)
	}
	// No gateway holds the command on the server's own port, so it may meet the sidecar's logins and fail.
	postgrestest.Exec(t, admin, closeIt, endSessionsOfStaging)
	c.Eventually(time.Minute, "the command on a direct connection", func(ctx context.Context) error {
		direct, err := pgx.Connect(ctx, c.DSN(leader))
		if err != nil {
			return err
		}
		defer direct.Close(ctx)
		_, err = direct.Exec(ctx, openIt)
		return err
	})
	c.awaitIn("postgres", door, "t -1", c.Names...)
	postgrestest.Exec(t, production, "COMMIT")
	if now := c.replica(leader).BallotCounter; now != ballot {
		t.Errorf("%s has ballot %d instead of %d", leader, now, ballot)
	}
}

// keeperOfStaging returns a session of the owner of database staging. An earlier scenario may have left that database,
// which saves installing a new one in each region.
func keeperOfStaging(t *testing.T, c *Cluster, leader string) *pgx.Conn {
	t.Helper()
	owner := keeperIn(t, c, leader, "postgres")
	if !query[bool](c, leader, "SELECT EXISTS (SELECT FROM pg_database WHERE datname = 'staging')") {
		postgrestest.Exec(t, owner, "CREATE DATABASE staging")
	}
	return owner
}

// A login to a closed database alters it too. The test makes one as the sidecar does, which lasts until the client's command waits.
func alteredBesideALogin(t *testing.T, c *Cluster) {
	leader := c.Leader()
	owner := keeperOfStaging(t, c, leader)
	postgrestest.Exec(t, owner, "ALTER DATABASE staging ALLOW_CONNECTIONS false")
	cfg, err := pgconn.ParseConfig(c.DSN(leader))
	if err != nil {
		t.Fatal(err)
	}
	cfg.Database, cfg.RuntimeParams["synchronous_commit"] = "staging", "local"
	for _, change := range []string{"SET work_mem = '5MB'", "ALLOW_CONNECTIONS true"} {
		ajar, leave, left := make(chan struct{}), make(chan struct{}), make(chan error, 1)
		go func() {
			left <- pgsession.RunAjar(t.Context(), cfg, "login", func() error { close(ajar); <-leave; return nil })
		}()
		<-ajar
		altered := later(t, owner, "ALTER DATABASE staging "+change)
		c.awaitIn("postgres", "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)::text", "true", leader)
		close(leave)
		if err := errors.Join(<-left, <-altered); err != nil {
			t.Fatalf("%s: %v", change, err)
		}
	}
	c.awaitIn("staging", "SELECT current_setting('work_mem')", "5MB", c.Names...)
}

// The test makes a login as the sidecar does, whose session ends before it has closed the database again.
func abandonedByALogin(t *testing.T, c *Cluster) {
	const door = "SELECT concat_ws(' ', datallowconn, datconnlimit) FROM pg_database WHERE datname = 'staging'"
	leader := c.Leader()
	owner := keeperOfStaging(t, c, leader)
	postgrestest.Exec(t, owner, "ALTER DATABASE staging ALLOW_CONNECTIONS false")
	for _, region := range []string{leader, c.Others(leader)[0]} {
		c.awaitIn("postgres", door, "f -1", region)
		cfg, err := pgconn.ParseConfig(c.DSN(region))
		if err != nil {
			t.Fatal(err)
		}
		cfg.Database, cfg.RuntimeParams["synchronous_commit"] = "staging", "local"
		err = pgsession.RunAjar(t.Context(), cfg, "abandons", func() error {
			_, err := queryIn[bool](t.Context(), c.maintenanceDSN(region),
				"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE application_name = 'abandons'")
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		c.awaitIn("postgres", door, "f -1", region)
	}
	postgrestest.Exec(t, owner, "ALTER DATABASE staging ALLOW_CONNECTIONS true")
	c.awaitIn("postgres", door, "t -1", c.Names...)
}

// The leader ends the session of such a transaction, because its locks are in the way.
func closingTransactionStaysWhole(t *testing.T, c *Cluster) {
	leader := c.Leader()
	_, _ = keeperOfStaging(t, c, leader).Exec(t.Context(), "ALTER DATABASE staging ALLOW_CONNECTIONS false; ALTER DATABASE staging RENAME TO aside")
	c.awaitIn("postgres", "SELECT string_agg(datname || ' ' || datallowconn, ', ') FROM pg_database WHERE datname IN ('staging', 'aside')", "aside false", c.Names...)
	postgrestest.Exec(t, keeperIn(t, c, leader, "postgres"), "DROP DATABASE aside")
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
	admitted := watchDoor(t, c, leader, "retired")
	c.Command("replay", "seed", "--region", leader)
	c.Rarely().Eventually(3*time.Minute, "the new copy", func(ctx context.Context) error {
		now, err := incarnation(ctx)
		if now == before {
			return errors.New("the region has its former databases")
		}
		return err
	})
	c.Do("all regions", c.AwaitReady)
	if admitted() {
		t.Errorf("%s has let clients into the closed database while it was seeded", leader)
	}
	requireClosed()
	c.Command("verify")

	c.HandOver(leader) // the region that has got it in an image
	requireClosed()
	postgrestest.Exec(t, keeperIn(t, c, leader, "postgres"), "ALTER DATABASE retired ALLOW_CONNECTIONS true")
	inside = keeperIn(t, c, leader, "retired")
	postgrestest.Exec(t, inside, "INSERT INTO t DEFAULT VALUES")
	inside.Close(t.Context())
	c.awaitIn("retired", "SELECT count(DISTINCT n) FROM t", "3", c.Names...)
	c.awaitIn("postgres", door, "t 40", c.Names...)
	postgrestest.Exec(t, keeperIn(t, c, leader, "postgres"), "DROP DATABASE retired")
}

// watchDoor looks whether a region's server would admit ordinary roles to a database, until its result is called.
func watchDoor(t *testing.T, c *Cluster, region, database string) (admitted func() bool) {
	conn, err := pgx.Connect(t.Context(), c.maintenanceDSN(region))
	if err != nil {
		t.Fatal(err)
	}
	var done atomic.Bool
	result := make(chan error, 1)
	var open bool
	go func() {
		defer conn.Close(context.Background())
		var err error
		for ; err == nil && !open && !done.Load(); time.Sleep(10 * time.Millisecond) {
			err = conn.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_database WHERE datname = $1 AND datallowconn AND datconnlimit <> 0)", database).Scan(&open)
		}
		result <- err
	}()
	return func() bool {
		done.Store(true)
		if err := <-result; err != nil {
			t.Fatal(err)
		}
		return open
	}
}
