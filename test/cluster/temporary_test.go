package cluster

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// TestTemporaryTablesHoldNothingUp takes regions through each change that ends sessions, while sessions there have
// temporary objects. Each of them then commits once more, and no signal ends the wait of that commit.
func TestTemporaryTablesHoldNothingUp(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, OrdinaryRole: true})
	c.Exec(c.Leader(), "CREATE TABLE kept (id int PRIMARY KEY)")
	c.InFurther("second").Exec(c.Leader(), "CREATE TABLE kept (id int PRIMARY KEY)")
	c.AwaitEqual()

	c.scenario(t, "a transfer", func(t *testing.T, c *Cluster) {
		old := c.Leader()
		must(t, c.withTemporaryObjects(old), "BEGIN", "INSERT INTO scratch DEFAULT VALUES")
		c.HandOver(c.other(old), "--force")
		c.awaitFollowing(old)
	})
	c.scenario(t, "a repair", func(t *testing.T, c *Cluster) {
		old := c.Leader()
		writer := c.withTemporaryObjects(old)
		c.Do("cut off the leader", func(ctx context.Context) error { return c.Partition(ctx, old) })
		outcome := make(chan error, 1)
		go func() {
			_, err := writer.Exec(t.Context(), "INSERT INTO kept VALUES (1)")
			outcome <- err
		}()
		c.Leader(c.Others(old)...)
		c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
		c.awaitFollowing(old)
		if <-outcome == nil {
			t.Error("a leader that was cut off has acknowledged a commit")
		}
		if rows := query[int](c, old, "SELECT count(*)::int FROM kept"); rows != 0 {
			t.Errorf("%s has %d rows that no majority had", old, rows)
		}
	})
	c.scenario(t, "a fast shutdown", func(t *testing.T, c *Cluster) {
		for _, region := range []string{c.other(c.Leader()), c.Leader()} {
			c.withTemporaryObjects(region)
			c.stopServer(region, syscall.SIGINT)
			c.Leader(c.Others(region)...)
			c.StartAgain(region)
			c.awaitFollowing(region)
		}
	})
	c.scenario(t, "a new copy", func(t *testing.T, c *Cluster) {
		region := c.other(c.Leader())
		was := c.replica(region).Incarnation
		c.withTemporaryObjects(region)
		c.AllowCopy(region)
		c.Command("replay", "seed", "--region", region)
		c.replaced(region, was, "image loaded")
		c.awaitFollowing(region)
	})
}

// withTemporaryObjects opens a session with temporary objects in both databases of a region, and returns the first one's.
func (c *Cluster) withTemporaryObjects(region string) (conn *pgx.Conn) {
	c.t.Helper()
	for _, database := range []*Cluster{c.In("second"), c} {
		conn = database.Connect(region)
		must(c.t, conn, asOperator, "CREATE TEMP TABLE scratch (id serial PRIMARY KEY, note text)", "CREATE TEMP VIEW shown AS TABLE kept")
	}
	return conn
}

// awaitFollowing waits until a region follows, no commit waits in its server, and it equals the others.
func (c *Cluster) awaitFollowing(region string) {
	c.t.Helper()
	c.Eventually(time.Minute, region+" follows", func(ctx context.Context) error {
		if state := c.replica(region).State; state != "following" {
			return errors.New("it is " + state)
		}
		waits, err := queryIn[bool](ctx, c.maintenanceDSN(region), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')")
		if waits {
			return errors.New("a commit waits")
		}
		return err
	})
	c.AwaitEqual()
}
