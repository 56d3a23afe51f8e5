package cluster

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

const shardsQuery = `SELECT string_agg(format('%s %s %s %s', shard, schemas, preferred_leader, apart), '; ' ORDER BY shard) FROM quorate.shards WHERE shard <> 'main'`

// shardsChange moves a schema between shards, gives a shard another region and drops it, while clients write in all of them.
func shardsChange(t *testing.T, c *Cluster, inMain *Appender) {
	main := c.Leader()
	second, third := c.Others(main)[0], c.Others(main)[1]
	var appenders []*Appender
	for _, schema := range []string{"eu", "us", "billing"} {
		c.Exec(main, "CREATE SCHEMA "+schema)
		appenderIn(c, main, schema)
		a := startIn(c, 1, schema)
		defer a.Stop()
		appenders = append(appenders, a)
	}
	c.Exec(main, "CREATE TABLE eu.customers (id int PRIMARY KEY)", "CREATE TABLE billing.invoices (id serial PRIMARY KEY, customer int CONSTRAINT payer REFERENCES eu.customers)")
	c.operate(t, "shard", "create", "eu", "--schema", "eu", "--schema", "billing", "--leader", second)
	c.operate(t, "shard", "create", "us", "--schema", "us", "--leader", third)
	placed := func(want string, regions ...string) {
		t.Helper()
		for _, region := range regions {
			c.awaitAnswer(t, region, shardsQuery, want)
		}
		for _, a := range appenders {
			a.AwaitProgress(t, 3, time.Minute)
		}
	}

	c.refusedWith(t, "foreign key payer", "shard", "move", "billing", "--to", "us")
	c.refusedWith(t, "no schema", "shard", "move", "nothing", "--to", "us", "--dry-run")
	c.refusedWith(t, "cannot lead", "shard", "set", "eu", "--leader", "r9")
	c.refusedWith(t, "no schema left", "shard", "move", "billing", "eu", "--to", "us")
	c.operate(t, "shard", "fold", "eu")
	c.Exec(main, "ALTER TABLE billing.invoices DROP CONSTRAINT payer")
	c.operate(t, "shard", "unfold", "eu")
	if out := c.operate(t, "shard", "move", "billing", "--to", "us", "--dry-run"); !strings.Contains(out, "would") {
		t.Errorf("the dry run printed %q", out)
	}
	placed("eu {billing,eu} "+second+" t; us {us} "+third+" t", main)

	// A session of the gateway follows its schema, and the sequence goes on.
	session, err := pgx.Connect(t.Context(), c.GatewayAt(main, "gateway", "")+"?search_path=billing")
	if err != nil {
		t.Fatal(err)
	}
	defer session.Close(context.Background())
	invoice := func() {
		t.Helper()
		if _, err := session.Exec(t.Context(), "INSERT INTO invoices DEFAULT VALUES"); err != nil {
			t.Fatal(err)
		}
	}
	invoice()
	t.Log(c.operate(t, "shard", "move", "billing", "--to", "us"))
	invoice()
	placed("eu {eu} "+second+" t; us {billing,us} "+third+" t", c.Names...)
	c.awaitAnswer(t, main, "SELECT quorate.shard_of('billing.invoices')", "us")
	c.awaitAnswer(t, main, "SELECT quorate.leader('us')", third)
	for _, region := range c.Others(third) {
		if out, _ := c.Psql(region, "-c", asOperator, "-c", "INSERT INTO billing.invoices (id) VALUES (-1)"); !strings.Contains(out, "does not take writes of shard us") {
			t.Errorf("a write to shard us in %s: %s", region, out)
		}
	}

	t.Log(c.operate(t, "shard", "set", "us", "--leader", second))
	invoice()
	c.awaitAnswer(t, main, "SELECT quorate.leader('us')", second)

	// The shard's last leader is killed after the drop, so that its server sends the shard's commits again.
	t.Log(c.operate(t, "shard", "drop", "us"))
	invoice()
	const databaseQuery = "SELECT oid FROM pg_database WHERE datname = current_database()"
	database, _ := c.Psql(second, "-Atc", databaseQuery)
	appenders[0].Quietly(func() { // a commit of eu in flight would be divergent
		c.KillNow(second, sandbox.Both)
		c.StartAgain(second)
	})
	placed("eu {eu} "+second+" t", c.Names...)
	if out := c.operate(t, "shard", "list"); strings.Contains(out, "\nus ") {
		t.Errorf("the dropped shard is listed:\n%s", out)
	}
	c.refusedWith(t, "no shard", "shard", "unfold", "us")
	if now, _ := c.Psql(second, "-Atc", databaseQuery); now != database {
		t.Errorf("%s was seeded again", second)
	}

	c.operate(t, "shard", "create", "us", "--schema", "billing", "--leader", third)
	placed("eu {eu} "+second+" t; us {billing} "+third+" t", c.Names...)
	for _, a := range appenders {
		a.Stop()
	}
	inMain.Quietly(func() { c.AwaitEqual() })
	for _, a := range appenders {
		a.Check(t, c.Names...)
	}
}
