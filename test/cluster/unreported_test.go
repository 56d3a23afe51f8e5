package cluster

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestWhatNoEventReports: changes for which PostgreSQL fires no event trigger reach all regions
// without a copy, and doctor finds an object that only a restore shows to be broken.
func TestWhatNoEventReports(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, OrdinaryRole: true})
	leader := c.Leader()
	each := func(regions []string, query, want string) {
		t.Helper()
		for _, region := range regions {
			c.Eventually(time.Minute, query, func(context.Context) error {
				if got, err := c.Psql(region, "-Atc", query); got != want {
					return fmt.Errorf("%s has %q, want %q (%v)", region, got, want, err)
				}
				return nil
			})
		}
	}
	c.Exec(leader, "CREATE ROLE analyst", "GRANT CREATE ON SCHEMA public TO analyst", "SET ROLE analyst", "CREATE TYPE mood AS ENUM ('up')",
		"CREATE TABLE sorted (a int PRIMARY KEY, b int UNIQUE)", "CLUSTER sorted USING sorted_pkey",
		"EXPLAIN ANALYZE CREATE MATERIALIZED VIEW viewed AS SELECT random()",
		"EXPLAIN ANALYZE CREATE TABLE planned AS SELECT g, 'up'::mood FROM generate_series(1, 100000) g")
	client := c.gatewayClient(c.Others(leader)[0], "gateway", "app", "")
	wantRefusal(t, client.PgConn(), "EXPLAIN ANALYZE CREATE TABLE refused AS SELECT 1", "0A000")
	if _, err := client.Exec(t.Context(), "EXPLAIN (ANALYZE) SELECT $1::int INTO refused", 1); err == nil || !strings.Contains(err.Error(), "within EXPLAIN ANALYZE") {
		t.Errorf("a prepared statement: %v", err)
	}
	client.run("EXPLAIN CREATE TABLE refused AS SELECT 1", "EXPLAIN ANALYZE CREATE TEMP TABLE passing AS SELECT 1").leave()
	const marked = "SELECT indexrelid::regclass FROM pg_index WHERE indisclustered"
	each(c.Names, "SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class WHERE relkind IN ('r', 'm') AND relowner = 'analyst'::regrole", "planned sorted viewed")
	each(c.Names, marked, "sorted_pkey")
	c.Exec(leader, "CLUSTER sorted USING sorted_b_key")
	next := c.Others(leader)[0]
	if out, err := c.Paxosctl("leader", "transfer", "--to", next); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	each(c.Names, marked, "sorted_b_key")
	if err := c.Differences(t.Context(), time.Minute); err != nil {
		t.Fatal(err)
	}

	if out, _ := c.Paxosctl("doctor", "--schema", "-o", "json"); !strings.Contains(out, `"findings"`) || strings.Contains(out, `"schema"`) || strings.Contains(out, "stand_in") {
		t.Errorf("doctor, of a sound schema:\n%s", out)
	}
	c.Exec(c.Leader(), "CREATE FUNCTION key_of(a int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN a; END'",
		"CREATE TABLE hollow (a int)", "CREATE INDEX hollow_key ON hollow (key_of(a))", "ALTER FUNCTION key_of VOLATILE")
	c.AwaitEqual()
	if out, err := c.Paxosctl("doctor", "--schema"); err == nil || !strings.Contains(out, "no region can be seeded") || !strings.Contains(out, "INDEX hollow_key") {
		t.Errorf("doctor: %v\n%s", err, out)
	}
	each(c.Names, "SELECT count(*) FROM pg_database WHERE datname LIKE '%quorate_try'", "0")
}

// TestExplainInShard: a table that is created within EXPLAIN ANALYZE where only its shard is led
// reaches all regions without a copy, also just before a transfer or a fold.
func TestExplainInShard(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Parallel() // it mostly waits
	c, _ := startWithShard(t)
	c.Exec("r1", "CREATE TYPE mood AS ENUM ('up')")
	c.AwaitEqual()
	for i, step := range []struct {
		region string
		then   []string
	}{
		{"r2", nil},
		{"r2", []string{"leader", "transfer", "--shard", "eu", "--to", "r3"}},
		{"r3", []string{"shard", "fold", "eu"}},
		{"r1", nil},
	} {
		table := fmt.Sprint("eu.planned_", i)
		c.Exec(step.region, "EXPLAIN ANALYZE CREATE TABLE "+table+" AS SELECT g, 'up'::mood FROM generate_series(1, 1000) g")
		if step.then != nil {
			if out, err := c.Paxosctl(step.then...); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
		}
		for _, region := range c.Names {
			c.Eventually(time.Minute, table+" in "+region, func(context.Context) error {
				const want = "1000|mood|f"
				got, err := c.Psql(region, "-Atc", "SELECT count(*), pg_typeof(min(mood)), (SELECT relreplident FROM pg_class WHERE oid = '"+table+"'::regclass) FROM "+table)
				if got != want {
					return fmt.Errorf("%q, want %q (%v)", got, want, err)
				}
				return nil
			})
		}
	}
	if err := c.Differences(t.Context(), time.Minute); err != nil {
		t.Fatal(err)
	}
}
