package core

import (
	"context"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/test/cluster"
)

// TestTransferAndShard moves the writes of two sessions of a gateway between regions: those of main by
// a planned transfer, and those of a shard by unfolding and folding it. Neither session ends. At last a
// follower is seeded beside its running database.
func TestTransferAndShard(t *testing.T) {
	c := start(t, steadyLease, cluster.Options{})
	c.startLoad("eu")
	first := c.Leader()
	second, third := c.Others(first)[0], c.Others(first)[1]
	inMain, inShard := c.openTraveller(first, "public"), c.openTraveller(first, "eu")
	expect := func(leaderOfMain, leaderOfShard string) {
		t.Helper()
		c.awaitCommits()
		inMain.writeIn(leaderOfMain)
		inShard.writeIn(leaderOfShard)
	}
	expect(first, first)

	c.transfer(second)
	expect(second, second)

	c.paxosctl("shard", "create", "eu", "--schema", "eu", "--leader", third)
	c.awaitShardLeader("eu", third)
	expect(second, third)
	c.Do("write to the shard where main is led", func(ctx context.Context) error {
		if _, err := c.Connect(second).Exec(ctx, "INSERT INTO eu.visit VALUES (0)"); !cluster.Refused(err) {
			return fmt.Errorf("got %v, want a refusal", err)
		}
		return nil
	})

	c.paxosctl("shard", "fold", "eu")
	c.awaitShardLeader("eu", second)
	expect(second, second)

	c.paxosctl("shard", "unfold", "eu")
	c.awaitShardLeader("eu", third)
	expect(second, third)

	c.seedAgain(first)
	c.finish()
	for _, region := range c.Names {
		inMain.checkRows(region)
		inShard.checkRows(region)
	}
}

// seedAgain has a follower load an image beside its database, and waits until that has taken the database's place.
func (c *testCluster) seedAgain(region string) {
	c.t.Helper()
	old := c.incarnation(region)
	c.AllowCopy(region)
	c.paxosctl("replay", "seed", "--region", region)
	c.Eventually(patience, "a new database in "+region, func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, c.DSN(region))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		return conn.QueryRow(ctx, "SELECT FROM quorate.identity WHERE incarnation <> $1", old).Scan()
	})
	c.awaitFollowing(region)
}

// awaitShardLeader waits until every region names the same region as the one that takes a shard's writes.
func (c *testCluster) awaitShardLeader(shard, leader string) {
	c.t.Helper()
	for _, region := range c.Names {
		conn := c.session(c.DSN(region))
		c.Eventually(patience, fmt.Sprintf("%s leads %s, as %s knows", leader, shard, region), func(context.Context) error {
			if got := valueIn[string](c, conn, "SELECT coalesce(max(leader), '') FROM quorate.shards WHERE shard = $1", shard); got != leader {
				return fmt.Errorf("it names %q", got)
			}
			return nil
		})
	}
}

// traveller is one session of a gateway, with a setting and a prepared statement that must move with it.
type traveller struct {
	c      *testCluster
	conn   *pgx.Conn
	schema string
	rows   int // acknowledged
}

func (c *testCluster) openTraveller(region, schema string) *traveller {
	c.t.Helper()
	conn := c.session(c.gateway(region)+"?search_path="+schema, "CREATE TABLE visit (n int PRIMARY KEY)", "SET work_mem = '7MB'",
		"PREPARE visit (int) AS INSERT INTO visit VALUES ($1) RETURNING (SELECT region FROM quorate.status WHERE shard = 'main') || ' with ' || current_setting('work_mem')")
	return &traveller{c: c, conn: conn, schema: schema}
}

// writeIn writes a row, and checks which region's server has taken it.
func (s *traveller) writeIn(region string) {
	s.c.t.Helper()
	s.rows++
	if got, want := valueIn[string](s.c, s.conn, fmt.Sprintf("EXECUTE visit (%d)", s.rows), pgx.QueryExecModeSimpleProtocol), region+" with 7MB"; got != want {
		s.c.t.Errorf("row %d of schema %s was written in %s, want %s", s.rows, s.schema, got, want)
	}
}

// checkRows checks that a region holds all rows of the session.
func (s *traveller) checkRows(region string) {
	s.c.t.Helper()
	if n := value[int](s.c, s.c.DSN(region), "SELECT count(*) FROM "+s.schema+".visit"); n != s.rows {
		s.c.t.Errorf("%s holds %d of %d rows in %s.visit", region, n, s.rows, s.schema)
	}
}
