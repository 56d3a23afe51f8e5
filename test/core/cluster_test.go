package core

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/cluster"
)

// patience ends a wait that would otherwise hang. No test comes near it.
const patience = 2 * time.Minute

// Both leases outlast the stalls of a busy machine, so that leadership moves only when a test moves it.
const (
	failoverLease = "4s" // for a test that waits for elections
	steadyLease   = "10s"
)

// testCluster is a cluster of three regions whose clients write in schema public.
type testCluster struct {
	*cluster.Cluster
	t     *testing.T
	loads []*cluster.Appender
}

// start runs a cluster and its clients, in parallel with those of other tests.
func start(t *testing.T, lease string, o cluster.Options) *testCluster {
	t.Helper()
	t.Parallel()
	o.Regions, o.Settings = 3, map[string]string{"consensus.lease_duration": lease}
	o.OnDisk = true
	c := &testCluster{Cluster: cluster.Start(t, o), t: t}
	t.Logf("PostgreSQL %s", value[string](c, c.DSN(c.Names[0]), "SHOW server_version"))
	c.startLoad("public")
	return c
}

// startLoad adds clients that write in a schema, one at each region's gateway. Their pauses leave
// most of the processors' time to the test.
func (c *testCluster) startLoad(schema string) {
	c.t.Helper()
	load := cluster.Load{Clients: len(c.Names), Schema: schema, Gateway: true, Pause: 200 * time.Millisecond}
	c.loads = append(c.loads, cluster.StartLoad(c.Cluster, load))
	c.awaitCommits()
}

// awaitCommits waits until further commits have been acknowledged in every schema.
func (c *testCluster) awaitCommits() {
	c.t.Helper()
	for _, load := range c.loads {
		load.AwaitProgress(c.t, 2*len(c.Names), patience)
	}
}

// awaitFollowing waits until a region follows, and has applied what the leader had chosen at the call.
func (c *testCluster) awaitFollowing(region string) {
	c.t.Helper()
	chosen := c.Region(c.Leader(c.Others(region)...)).Chosen
	c.Eventually(patience, region+" follows", func(context.Context) error {
		if r := c.Region(region); r.State != "following" || !r.Healthy || r.Applied < chosen {
			return fmt.Errorf("it is %s at slot %d of %d: %s", r.State, r.Applied, chosen, r.Health)
		}
		return nil
	})
}

// finish ends the clients, and checks that the regions are equal and hold every acknowledged commit.
func (c *testCluster) finish() {
	c.t.Helper()
	c.awaitCommits()
	for _, load := range c.loads {
		load.Finish()
	}
	c.AwaitEqual()
	for _, load := range c.loads {
		load.Check(c.t)
	}
}

// compareRegions checks that all regions have the same rows, schema and roles. No client may write meanwhile.
func (c *testCluster) compareRegions() {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*patience)
	defer cancel()
	if err := c.Differences(ctx, patience); err != nil {
		c.t.Error(err)
	}
}

// paxosctl runs a command that must succeed.
func (c *testCluster) paxosctl(args ...string) {
	c.t.Helper()
	program := filepath.Join(cluster.Binaries(c.t), "paxosctl")
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	if out, err := exec.CommandContext(ctx, program, append(args, "--dir", c.Dir)...).CombinedOutput(); err != nil {
		c.t.Fatalf("paxosctl %v: %v\n%s", args, err, out)
	}
}

// transfer hands leadership to a region, as soon as that region has caught up.
func (c *testCluster) transfer(to string) {
	c.t.Helper()
	c.awaitFollowing(to)
	c.paxosctl("leader", "transfer", "--to", to)
	c.Leader(to)
}

// incarnation identifies a region's database. A new copy has another incarnation, and a repair keeps it.
func (c *testCluster) incarnation(region string) int64 {
	c.t.Helper()
	return value[int64](c, c.DSN(region), "SELECT incarnation FROM quorate.identity")
}

// gateway returns the superuser's URL to a region's gateway.
func (c *testCluster) gateway(region string) string { return c.GatewayAt(region, "gateway", "") }

// session connects and runs statements. The session ends with the test.
func (c *testCluster) session(dsn string, statements ...string) *pgx.Conn {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close(context.Background()) })
	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			c.t.Fatalf("%s: %v", sql, err)
		}
	}
	return conn
}

// value returns the only value of a query, which runs in a session of its own.
func value[T any](c *testCluster, dsn, sql string) T {
	c.t.Helper()
	conn := c.session(dsn)
	defer conn.Close(context.Background())
	return valueIn[T](c, conn, sql)
}

// valueIn returns the only value of a query.
func valueIn[T any](c *testCluster, conn *pgx.Conn, sql string, args ...any) (v T) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	if err := conn.QueryRow(ctx, sql, args...).Scan(&v); err != nil {
		c.t.Fatalf("%s: %v", sql, err)
	}
	return v
}
