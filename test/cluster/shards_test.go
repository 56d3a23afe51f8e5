package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
)

// threeShards is a cluster whose clients write in three schemas. leader leads main, and others lead eu and us, in this order.
type threeShards struct {
	*Cluster
	leader          string
	others, schemas []string
	appenders       map[string]*Appender // by schema
}

// startThreeShards starts the clients, and then gives two of the schemas logs of their own.
func startThreeShards(t *testing.T) threeShards {
	c := Start(t, Options{Regions: 3, Feed: true, Settings: map[string]string{"replay.heal": "false"}})
	leader := c.Leader()
	schemas := []string{"public", "eu", "us"}
	appenders := map[string]*Appender{}
	for _, schema := range schemas {
		c.Exec(leader, "CREATE SCHEMA IF NOT EXISTS "+schema)
		appenderIn(c, leader, schema)
		appenders[schema] = startIn(c, 4, schema)
	}
	others := c.without(leader)
	s := threeShards{c, leader, others, schemas, appenders}
	s.play(t, "set apart under load", func(t *testing.T) {
		c.in(t).Command("shard", "create", "eu", "--schema", "eu", "--leader", others[0])
		c.in(t).Command("shard", "create", "us", "--schema", "us", "--leader", others[1])
		s.ledBy(t, "eu", others[0])
		s.ledBy(t, "us", others[1])
	})
	return s
}

// play runs a scenario, after which the clients of all shards must go on.
func (s threeShards) play(t *testing.T, name string, f func(t *testing.T)) {
	t.Run(name, func(t *testing.T) {
		f(t)
		s.progress(t)
	})
}

func (s threeShards) progress(t *testing.T) {
	t.Helper()
	for _, schema := range s.schemas {
		s.appenders[schema].AwaitProgress(t, 20, time.Minute)
	}
}

func (s threeShards) ledBy(t *testing.T, shard, region string) {
	t.Helper()
	s.Eventually(time.Minute, region+" leads "+shard, func(context.Context) error {
		out, err := s.Paxosctl("shard", "list", "-o", "json")
		if err != nil {
			return err
		}
		var shards []struct{ Name, Leader string }
		if err := json.Unmarshal([]byte(out), &shards); err != nil {
			return err
		}
		for _, listed := range shards {
			if listed.Name == shard && listed.Leader == region {
				return nil
			}
		}
		return errors.New(out)
	})
}

// check stops the clients. Every region and the feed must then hold every acknowledged commit of all three shards once.
// paxosctl verify must compare the clients' tables, and the given ones.
func (s threeShards) check(t *testing.T, tables ...string) {
	for _, schema := range s.schemas {
		s.appenders[schema].Stop()
	}
	s.AwaitEqual()
	verified, err := s.Paxosctl("verify")
	if err != nil {
		t.Errorf("%v: %s", err, verified)
	}
	for _, table := range append(tables, "public.appended", "eu.appended", "us.appended") {
		if !strings.Contains(verified, table) {
			t.Errorf("%s was not compared:\n%s", table, verified)
		}
	}
	js := s.jetStream(t, s.Leader())
	for _, schema := range s.schemas {
		s.appenders[schema].Check(t)
		s.appenders[schema].checkFeed(t, js, schema)
	}
}

// TestShardLosesItsLeader kills the region that leads one shard of three. The clients of the other two must not notice.
func TestShardLosesItsLeader(t *testing.T) {
	s := startThreeShards(t)
	c, leader, others, schemas, appenders := s.Cluster, s.leader, s.others, s.schemas, s.appenders
	s.play(t, "the region that leads one shard is killed", func(t *testing.T) {
		forget := func() {
			for _, schema := range schemas {
				appenders[schema].Forget()
			}
		}
		forget()
		if *checkSpeed {
			time.Sleep(5 * time.Second)
		}
		usual := map[string]time.Duration{"public": appenders["public"].Gap(), "us": appenders["us"].Gap()}
		defer c.keepsBallot(t, "main", leader)()
		defer c.keepsBallot(t, "us", others[1])()
		forget()
		c.KillNow(others[0], sandbox.Both)
		s.progress(t)
		election := appenders["eu"].Gap()
		for schema, before := range usual {
			measured(t, "the longest pause of writes in "+schema, appenders[schema].Gap(), max(2*before, election/2))
		}
		c.StartAgain(others[0])
		s.ledBy(t, "eu", others[0]) // it is handed back
	})
	s.play(t, "the others do not wait for the election in one shard", func(t *testing.T) {
		// A region in which replay of eu has stopped does not lead eu, so the test decides when the election ends.
		c, survivors := c.in(t), []string{leader, others[1]}
		const row = "INSERT INTO eu.clients VALUES (100, 0, 0)"
		c.AllowStop(survivors...)
		for _, region := range survivors {
			c.byHand(region, row)
		}
		c.execAnywhere(others[:1], row)
		for _, region := range survivors {
			c.stops(region)
		}
		defer c.keepsBallot(t, "main", leader)()
		defer c.keepsBallot(t, "us", others[1])()
		c.KillNow(others[0], sandbox.Both)
		before := appenders["eu"].Acked()
		time.Sleep(3 * time.Second) // longer than a lease
		appenders["public"].AwaitProgress(t, 20, time.Minute)
		appenders["us"].AwaitProgress(t, 20, time.Minute)
		// Its four clients may still learn of one commit each from before the kill.
		if n := appenders["eu"].Acked() - before; n > 4 {
			t.Errorf("eu has taken %d commits: it has a leader, and the others' commits show nothing", n)
		}
		for _, region := range survivors {
			c.byHand(region, "DELETE FROM eu.clients WHERE client = 100")
		}
		s.progress(t)
		c.StartAgain(others[0])
		// The region has now lost eu twice soon after it began to lead, so a hand-back may be put off for 64 leases.
		c.in(t).HandOverShard("eu", others[0])
		s.ledBy(t, "eu", others[0])
	})
	s.check(t)
}

// TestShards has clients write in three shards, each led by another region, while regions
// are killed, one loses its disk, and a shard is moved between logs and regions.
func TestShards(t *testing.T) {
	s := startThreeShards(t)
	c, leader, others, appenders := s.Cluster, s.leader, s.others, s.appenders
	s.play(t, "the region that leads main is killed", func(t *testing.T) {
		c.AllowCopy(leader) // Its repair may meet the fold that follows, and then gives up.
		c.KillNow(leader, sandbox.Both)
		s.progress(t)
		c.StartAgain(leader)
	})
	s.play(t, "folded and unfolded", func(t *testing.T) {
		c.in(t).Command("shard", "fold", "eu")
		c.Exec(c.Leader(), "ALTER TABLE eu.appended ADD COLUMN note text")
		// One table with partitions in two shards.
		c.Exec(c.Leader(), "CREATE TABLE parcels (id int, region text, PRIMARY KEY (region, id)) PARTITION BY LIST (region)",
			"CREATE TABLE eu.parcels PARTITION OF parcels FOR VALUES IN ('eu')", "CREATE TABLE parcels_elsewhere PARTITION OF parcels DEFAULT",
			"CREATE MATERIALIZED VIEW eu.summary AS SELECT count(*) AS parcels FROM eu.parcels")
		s.progress(t)
		c.in(t).Command("shard", "unfold", "eu")
		c.Exec(others[0], "INSERT INTO parcels SELECT n, 'eu' FROM generate_series(1, 1000) n", "UPDATE parcels SET id = -id WHERE region = 'eu' AND id > 500")
		c.Exec(c.Leader(), "INSERT INTO parcels SELECT n, 'jp' FROM generate_series(1, 1000) n")
	})
	s.play(t, "its own log has indexes and a view", func(t *testing.T) {
		c.Exec(others[0], "CREATE INDEX by_region ON eu.parcels (region)", "REFRESH MATERIALIZED VIEW eu.summary", "DROP INDEX eu.by_region")
	})
	s.play(t, "replay of one shard has stopped", func(t *testing.T) {
		has := func(id int) {
			c.Eventually(time.Minute, fmt.Sprintf("row %d in %s", id, others[1]), func(context.Context) error {
				if query[int](c, others[1], fmt.Sprintf("SELECT count(*) FROM eu.parcels WHERE id = %d", id)) == 0 {
					return errors.New("it is missing")
				}
				return nil
			})
		}
		has(-1000)
		// Until then it may be loading an image of the database that is about to be damaged.
		c.Eventually(2*time.Minute, leader+" follows after its repair", func(context.Context) error {
			if r := c.Region(leader); r.State != admin.StateFollowing || !r.Healthy {
				return fmt.Errorf("it is %s: %s", r.State, r.Health)
			}
			return nil
		})
		c.AllowStop(others[1])
		c.byHand(others[1], "DELETE FROM eu.parcels WHERE id = 7")
		c.Exec(others[0], "UPDATE eu.parcels SET id = 7000 WHERE id = 7")
		if _, listed := c.stops(others[1]); !strings.Contains(listed, "of shard eu") {
			t.Errorf("the list does not name the shard:\n%s", listed)
		}
		appenders["us"].AwaitProgress(t, 20, time.Minute)
		c.ctl("replay", "repair", "--region", others[1])
		has(7000)
	})
	s.play(t, "folded and unfolded while a region is down", func(t *testing.T) {
		// It leads nothing, or it might have to be seeded and would not replay this.
		c.in(t).HandOver(leader)
		c.in(t).Command("shard", "fold", "us")
		c.KillNow(others[1], sandbox.Both)
		c.in(t).Command("shard", "fold", "eu")
		c.in(t).Command("shard", "unfold", "eu")
		unfolded := c.Region(c.Leader()).Chosen
		c.StartAgain(others[1])
		c.Eventually(time.Minute, others[1]+" applies both", func(context.Context) error {
			if at := c.Region(others[1]).Applied; at < unfolded {
				return fmt.Errorf("it is at slot %d of %d", at, unfolded)
			}
			return nil
		})
		c.in(t).Command("shard", "unfold", "us")
	})
	s.play(t, "handed over", func(t *testing.T) {
		c.in(t).HandOverShard("us", leader)
	})
	s.play(t, "a region loses its disk", func(t *testing.T) {
		c.Do("wipe "+others[1], func(ctx context.Context) error { return c.Wipe(ctx, others[1]) })
		c.StartAgain(others[1])
	})
	s.check(t, "eu.parcels (1000 rows)", "public.parcels_elsewhere (1000 rows)")
	own, err := readFeed(t.Context(), c.jetStream(t, c.Leader()), "quorate_demo_eu")
	if err != nil {
		t.Fatal(err)
	}
	var changes []string // of the schema, in the shard's own log
	for _, m := range own {
		if m.Table == "summary" {
			t.Errorf("slot %d publishes rows of a materialized view", m.Slot)
		}
		if m.Op == "ddl" {
			changes = append(changes, string(m.DDL))
		}
	}
	if len(changes) != 2 || !strings.Contains(changes[0], "CREATE INDEX by_region") || !strings.Contains(changes[1], "DROP INDEX") {
		t.Errorf("the stream of eu has other changes of its schema than the two of an index:\n%s", strings.Join(changes, "\n"))
	}
}
