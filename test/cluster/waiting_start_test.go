package cluster

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// closedForUpgrade is what a sidecar logs before it ends a waiting COMMIT.
const closedForUpgrade = "a COMMIT that waits for this sidecar holds up the upgrade"

// TestStartBesideWaitingCommit kills the leader's sidecar and starts it again while the COMMIT of a
// schema change waits for it, with all its locks. The region must come back by itself, as the same
// version and as one that has to replace its functions and views.
func TestStartBesideWaitingCommit(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, OrdinaryRole: true})
	c.Exec(c.Leader(), "CREATE ROLE reader LOGIN", "CREATE SCHEMA eu", "CREATE FUNCTION audit() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END'",
		"CREATE EVENT TRIGGER audit ON ddl_command_end EXECUTE FUNCTION audit()", "ALTER EVENT TRIGGER audit ENABLE ALWAYS")
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", c.Leader())
	c.Command("shard", "fold", "eu")
	for _, upgrades := range []bool{false, true} {
		name := map[bool]string{false: "unchanged", true: "upgraded"}[upgrades]
		c.scenario(t, name+", and leads again", func(t *testing.T, c *Cluster) { startsAndLeads(t, c, name, upgrades) })
		c.scenario(t, name+", and another region leads", func(t *testing.T, c *Cluster) { startsAndFollows(t, c, name+"_lost", upgrades) })
	}
}

// startsAndLeads: no other region can lead, so the commit becomes effective.
func startsAndLeads(t *testing.T, c *Cluster, table string, upgrades bool) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE eu.folded (id serial PRIMARY KEY, v text DEFAULT 'x' CHECK (v <> ''))", "CREATE INDEX ON eu.folded (lower(v))", "CREATE TABLE dropped (id serial)")
	c.AwaitEqual()
	for _, region := range c.without(leader) {
		c.KillNow(region, sandbox.Postgres)
	}
	c.KillNow(leader, sandbox.Sidecar)
	returned := c.commitThatWaits(leader, "CREATE TABLE "+table+" (id int); DROP TABLE dropped; ALTER TABLE eu.folded ADD w int; INSERT INTO eu.folded DEFAULT VALUES; "+
		"ALTER SEQUENCE eu.folded_id_seq INCREMENT 2; ALTER EVENT TRIGGER audit ENABLE ALWAYS")
	closings := c.startUpgraded(leader, upgrades)
	if err := returned(); (err != nil) != upgrades {
		t.Errorf("the COMMIT returned %v; want an error: %v", err, upgrades)
	}
	c.Leader(leader)
	closings()
	for _, region := range c.without(leader) {
		c.StartAgain(region)
	}
	c.AwaitEqual()
	for _, region := range c.Names {
		if n := query[int](c, region, "SELECT (SELECT count(*) FROM eu.folded) + (SELECT count(*) FROM "+table+")"); n != 1 {
			t.Errorf("%s has %d rows, want 1", region, n)
		}
	}
	c.Exec(c.Leader(), "DROP TABLE eu.folded")
}

// startsAndFollows: another region has taken over without the commit, so no client may learn of it.
func startsAndFollows(t *testing.T, c *Cluster, table string, upgrades bool) {
	leader := c.Leader()
	c.AwaitEqual()
	was := c.replica(leader).Incarnation
	c.AllowCopy(leader) // a schema change is not undone by a repair
	writer := c.Connect(leader)
	must(t, writer, "BEGIN", "CREATE TABLE "+table+" (id int)")
	c.Do("cut off the leader", func(ctx context.Context) error { return c.Partition(ctx, leader) })
	c.KillNow(leader, sandbox.Sidecar)
	returned := c.waitsIn(leader, writer, "COMMIT")
	c.Leader(c.without(leader)...)

	exists := "SELECT to_regclass('public." + table + "') IS NOT NULL"
	reading, stop := context.WithCancel(t.Context())
	var reader sync.WaitGroup
	defer reader.Wait()
	defer stop()
	cfg, err := pgx.ParseConfig(c.DSN(leader))
	if err != nil {
		t.Fatal(err)
	}
	cfg.User = "reader"
	conn, err := pgx.ConnectConfig(reading, cfg)
	if err != nil {
		t.Fatal(err)
	}
	reader.Go(func() {
		for seen := false; reading.Err() == nil; sleep(reading, 5*time.Millisecond) {
			if conn == nil {
				conn, _ = pgx.ConnectConfig(reading, cfg) // it is refused while the database is closed
			} else if conn.QueryRow(reading, exists).Scan(&seen) != nil || seen {
				conn.Close(context.Background())
				conn = nil
			}
			if seen {
				t.Error("a client has seen the table, which no other region has")
				return
			}
		}
	})

	closings := c.startUpgraded(leader, upgrades)
	heal := func() { c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) }) }
	if !upgrades {
		heal()
	}
	if returned() == nil {
		t.Error("the COMMIT succeeded, although no other region has it")
	}
	if upgrades { // a sidecar that hears of its successor closes the database before the upgrade has to
		heal()
	}
	c.replaced(leader, was, "had not reached a majority")
	closings()
	if query[bool](c, leader, exists) {
		t.Errorf("%s has kept the table", leader)
	}
}

// commitThatWaits is waitsIn for a new session.
func (c *Cluster) commitThatWaits(region, sql string) (returned func() error) {
	c.t.Helper()
	return c.waitsIn(region, c.Connect(region), sql)
}

// waitsIn returns when a statement waits for the region's sidecar. returned waits for its result.
func (c *Cluster) waitsIn(region string, conn *pgx.Conn, sql string) (returned func() error) {
	c.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	pid, result := conn.PgConn().PID(), make(chan error, 1)
	var running sync.WaitGroup
	c.t.Cleanup(func() { cancel(); running.Wait() })
	running.Go(func() {
		_, err := conn.Exec(ctx, sql)
		result <- err
	})
	c.Eventually(30*time.Second, "the wait in COMMIT", func(ctx context.Context) error {
		waits, err := queryIn[bool](ctx, c.maintenanceDSN(region), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1 AND wait_event = 'SyncRep')", int32(pid))
		if err == nil && !waits {
			err = errors.New("it does not wait")
		}
		return err
	})
	return func() error {
		c.t.Helper()
		select {
		case err := <-result:
			return err
		case <-time.After(time.Minute):
			c.t.Fatal("the COMMIT still waits")
			return nil
		}
	}
}

// startUpgraded starts a region's sidecar, which finds another version's functions if upgrades is
// set. check fails the test unless the sidecar has closed the database for that reason, and only then.
func (c *Cluster) startUpgraded(region string, upgrades bool) (check func()) {
	c.t.Helper()
	if upgrades {
		c.Exec(region, "SET synchronous_commit = local", "UPDATE quorate.version SET objects = 'stale'")
	}
	before := c.logged(region, closedForUpgrade)
	c.StartAgain(region)
	return func() {
		c.t.Helper()
		if closed := c.logged(region, closedForUpgrade) > before; closed != upgrades {
			c.t.Errorf("%s has closed the database for an upgrade: %v, want %v", region, closed, upgrades)
		}
	}
}
