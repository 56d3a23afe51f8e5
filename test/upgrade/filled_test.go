package upgrade

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/sidecar/postgres/pgserver"
	"quorate/test/cluster"
)

// A cluster that the previous release has filled is upgraded region by region, beside large transactions. It has roles,
// sequences, a materialized view, and a shard with a key to main and a schema that has joined it. In every mix of old and new,
// all of them can be changed, and the regions are equal afterwards. Each region keeps its own password of the first superuser.
func TestRollingUpgradeOfAFilledCluster(t *testing.T) {
	ctx, r := found(t, previous)
	r.exec("CREATE TABLE drawn (id serial PRIMARY KEY, body text)",
		"CREATE MATERIALIZED VIEW seen AS TABLE drawn", "CREATE UNIQUE INDEX ON seen (id)", "CREATE TABLE customers (id int PRIMARY KEY)",
		"CREATE SCHEMA eu", "CREATE TABLE eu.orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item text, customer int REFERENCES customers)")
	r.prepare("shard", "create", "eu", "--schema", "eu", "--leader", "r3")
	r.exec("CREATE SCHEMA acme", "CREATE TABLE acme.orders (id serial PRIMARY KEY, customer int REFERENCES customers)")
	r.prepare("shard", "move", "acme", "--to", "eu")
	keepsVerifiers := r.ownVerifiers(ctx)
	r.exec("CREATE ROLE readers", "GRANT SELECT ON drawn TO readers")
	cluster.AppenderSchema(r.Cluster, r.Leader())
	r.writers = cluster.StartAppender(r.Cluster, 1)
	defer r.writers.Stop()
	bulk := newBulkLoad(r)
	clerks := 0
	change := func(stage string) {
		t.Helper()
		clerks++
		r.exec(fmt.Sprintf("CREATE ROLE clerk%d LOGIN PASSWORD 'secret' IN ROLE readers", clerks))
		r.exec("INSERT INTO drawn (body) SELECT 'drawn' FROM generate_series(1, 50)", "REFRESH MATERIALIZED VIEW CONCURRENTLY seen",
			fmt.Sprintf("INSERT INTO customers VALUES (%d)", clerks))
		r.Eventually(time.Minute, stage+": r3 takes the writes of eu", func(ctx context.Context) error {
			conn, err := pgx.Connect(ctx, r.DSN("r3"))
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			_, err = conn.Exec(ctx, fmt.Sprintf(`INSERT INTO eu.orders (item, customer) SELECT 'item', %d FROM generate_series(1, 50);
				INSERT INTO acme.orders (customer) SELECT %[1]d FROM generate_series(1, 50)`, clerks))
			if pgserver.IsCode(err, "23505") {
				t.Errorf("%s: a sequence repeats a value: %v", stage, err)
			}
			if pgserver.IsCode(err, "23503") {
				t.Errorf("%s: the shard misses a parent that main has: %v", stage, err)
			}
			return err
		})
		if _, err := r.Connect(r.Leader()).Exec(ctx, "DELETE FROM customers"); !pgserver.IsCode(err, "0A000") {
			t.Errorf("%s: deleting the parents of a shard's rows ends with %v", stage, err)
		}
		r.writers.Quietly(func() { r.AwaitEqual() })
		for _, region := range r.Names {
			conn := r.Connect(region)
			r.Eventually(30*time.Second, stage+": the roles in "+region, func(ctx context.Context) error {
				var n int
				err := conn.QueryRow(ctx, "SELECT count(*) FROM pg_authid WHERE rolname LIKE 'clerk%' AND rolpassword IS NOT NULL AND pg_has_role(oid, to_regrole('readers'), 'MEMBER')").Scan(&n)
				if err == nil && n != clerks {
					err = fmt.Errorf("%d of %d", n, clerks)
				}
				return err
			})
		}
		keepsVerifiers()
	}
	change("released programs everywhere")
	for _, region := range []string{"r3", "r1", "r2"} {
		bulk.beside(ctx, func() { r.upgrade(ctx, region) })
		change(region + " upgraded")
	}
	bulk.beside(ctx, r.awaitNewestLevel)
	change("the newest level")
	r.sharesNextPassword(ctx)
	r.exec("SELECT lo_from_bytea(7, 'scan')")
	r.goBack(ctx, "r2")
	if catalog.LevelMax > previous.level { // The released program would skip entries of that level.
		r.refuses("r2", "run a binary at least as new")
	}
	r.upgrade(ctx, "r2")
	r.writers.Quietly(func() { r.AwaitEqual() })
	for _, region := range r.Names {
		r.Exec(region, "SELECT lo_get(7)")
	}
	r.writers.Stop()
	r.AwaitEqual()
	r.writers.Check(t)
	bulk.check(ctx)
	r.takesSecondDatabase(ctx)
}

// takesSecondDatabase checks that an upgraded cluster replicates a new database.
func (r *upgrading) takesSecondDatabase(ctx context.Context) {
	r.t.Helper()
	inSecond := func(ctx context.Context, region, sql string) error {
		conn, err := pgx.Connect(ctx, pgserver.WithDatabase(r.DSN(region), "second"))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		_, err = conn.Exec(ctx, sql)
		return err
	}
	r.exec("CREATE DATABASE second")
	if err := inSecond(ctx, r.Leader(), "CREATE TABLE notes (id serial PRIMARY KEY); INSERT INTO notes DEFAULT VALUES"); err != nil {
		r.t.Fatal(err)
	}
	for _, region := range r.Names {
		r.Eventually(time.Minute, "the second database in "+region, func(ctx context.Context) error {
			return inSecond(ctx, region, "DO $$ BEGIN ASSERT (SELECT count(*) FROM notes) = 1; END $$")
		})
	}
}
