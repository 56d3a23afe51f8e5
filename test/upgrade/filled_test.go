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

// A cluster that a release with shards has filled with a shard, roles and sequences is
// upgraded region by region, beside large transactions. In every mix of old and new, all of them can be changed, and
// the regions are equal afterwards.
func TestUpgradeOfAFilledCluster(t *testing.T) {
	for _, commit := range []string{releasedWithShards, releasedWithRecord, releasedWithTags, releasedWithStalls, releasedWithPieces, releasedComputing, releasedNewest} {
		t.Run(commit[:7], func(t *testing.T) { upgradeFilledCluster(t, commit) })
	}
}

func upgradeFilledCluster(t *testing.T, commit string) {
	old := programsOf(t.Context(), t, commit)
	cluster.Binaries(t)
	ctx, cancel := context.WithTimeout(t.Context(), clusterWithin)
	defer cancel()
	r := found(ctx, t, old)
	r.exec("CREATE TABLE drawn (id serial PRIMARY KEY, body text)",
		"CREATE SCHEMA eu", "CREATE TABLE eu.orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item text)")
	if out, err := r.createShard(ctx); err != nil {
		t.Fatalf("make a shard: %v\n%s", err, out)
	}
	cluster.AppenderSchema(r.Cluster, r.Leader())
	r.writers = cluster.StartAppender(r.Cluster, 1)
	defer r.writers.Stop()
	bulk := newBulkLoad(r)
	clerks, withRoles := 0, r.confirmsRoles(ctx, commit)
	change := func(stage string) {
		t.Helper()
		if withRoles {
			if clerks == 0 {
				r.exec("CREATE ROLE readers", "GRANT SELECT ON drawn TO readers")
			}
			clerks++
			r.exec(fmt.Sprintf("CREATE ROLE clerk%d LOGIN PASSWORD 'secret' IN ROLE readers", clerks))
		}
		r.exec("INSERT INTO drawn (body) SELECT 'drawn' FROM generate_series(1, 50)")
		r.Eventually(time.Minute, stage+": r3 takes the writes of eu", func(ctx context.Context) error {
			conn, err := pgx.Connect(ctx, r.DSN("r3"))
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			_, err = conn.Exec(ctx, "INSERT INTO eu.orders (item) SELECT 'item' FROM generate_series(1, 50)")
			if pg, ok := err.(interface{ SQLState() string }); ok && pg.SQLState() == "23505" {
				t.Errorf("%s: a sequence repeats a value: %v", stage, err)
			}
			return err
		})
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
	}
	if commit == releasedWithStalls { // until the log level rises there is a way back
		r.upgrade(ctx, "r2")
		r.writers.Quietly(func() { r.AwaitEqual() })
		r.goBack(ctx, "r2")
	}
	change("released programs everywhere")
	for _, region := range []string{"r3", "r1", "r2"} {
		if _, err := r.Connect(r.Leader()).Exec(ctx, "SELECT lo_create(0)"); err == nil && commit == releasedWithShards {
			t.Errorf("before %s was upgraded, a large object was made that it could not know of", region)
		}
		bulk.beside(ctx, func() { r.upgrade(ctx, region) })
		withRoles = withRoles || region == "r2" // which is the last one
		change(region + " upgraded")
	}
	bulk.beside(ctx, func() {
		for _, region := range r.Names {
			r.levels(region, catalog.LevelMax)
		}
	})
	r.exec("SELECT lo_from_bytea(7, 'scan')")
	readable := commit == releasedNewest && r.hasReleasedFormats(ctx, "r2")
	r.goBack(ctx, "r2")
	if readable {
		change("r2 as released again")
	} else { // The released program would skip entries of that level.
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
func (r *rolling) takesSecondDatabase(ctx context.Context) {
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

// hasReleasedFormats reports whether an upgraded region still has the schema and the log level of the newest release.
func (r *rolling) hasReleasedFormats(ctx context.Context, region string) bool {
	r.t.Helper()
	var schema, level int
	if err := r.Connect(region).QueryRow(ctx, "SELECT max(version), (SELECT level FROM quorate.level) FROM quorate.version").Scan(&schema, &level); err != nil {
		r.t.Fatal(err)
	}
	return schema == newestSchema && level == newestLevel
}

// confirmsRoles reports whether the programs of a commit can confirm a command on roles with this server. Those of the
// third release cannot on the minor releases of PostgreSQL that appeared after them: see docs/upgrading.md.
func (r *rolling) confirmsRoles(ctx context.Context, commit string) bool {
	r.t.Helper()
	const newestKnown = 150018
	var version int
	if err := r.Connect(r.Leader()).QueryRow(ctx, "SELECT current_setting('server_version_num')::int").Scan(&version); err != nil {
		r.t.Fatal(err)
	}
	if commit == releasedWithRecord && version > newestKnown {
		r.t.Logf("NOT RUN: commands on roles before the last region is upgraded: this release needs PostgreSQL 15.18 or older for them")
		return false
	}
	return true
}
