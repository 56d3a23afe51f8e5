package upgrade

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/cluster"
)

// A cluster that has shards already is upgraded region by region while they are written.
// Their tables have no key, so an entry that is applied twice shows as a row too many. The
// log of a shard has changes of its indexes in every mix of old and new.
func TestUpgradeWithShards(t *testing.T) {
	skipUnlessAllReleases(t)
	ctx, r := found(t, previous)
	leaders := map[string]string{"eu": "r2", "us": "r3"}
	for shard, region := range leaders {
		r.exec("CREATE SCHEMA "+shard, fmt.Sprintf("CREATE TABLE %s.orders (region text, n int)", shard))
		r.prepare("shard", "create", shard, "--schema", shard, "--leader", region)
	}
	cluster.AppenderSchema(r.Cluster, r.Leader())
	r.writers = cluster.StartAppender(r.Cluster, 2)
	defer r.writers.Stop()
	written := 0
	write := func() {
		t.Helper()
		for shard, region := range leaders {
			// A session may be ended while a shard moves, and a row be there already.
			r.Eventually(time.Minute, region+" takes the writes of "+shard, func(ctx context.Context) error {
				conn, err := pgx.Connect(ctx, r.DSN(region))
				if err != nil {
					return err
				}
				defer conn.Close(ctx)
				for n := range 20 {
					_, err := conn.Exec(ctx, fmt.Sprintf("INSERT INTO %[1]s.orders SELECT '%[2]s', %[3]d WHERE NOT EXISTS (SELECT FROM %[1]s.orders WHERE n = %[3]d)", shard, region, written+n))
					if err != nil {
						return err
					}
				}
				return nil
			})
		}
		written += 20
	}
	same := func(stage string) {
		t.Helper()
		for _, region := range r.Names {
			for shard := range leaders {
				conn := r.Connect(region)
				r.Eventually(30*time.Second, stage+": rows of "+shard+" in "+region, func(ctx context.Context) error {
					var rows, distinct int
					err := conn.QueryRow(ctx, fmt.Sprintf("SELECT count(*), count(DISTINCT n) FROM %s.orders", shard)).Scan(&rows, &distinct)
					if err == nil && (rows != written || distinct != written) {
						err = fmt.Errorf("%d rows, %d of them distinct, want %d", rows, distinct, written)
					}
					return err
				})
			}
		}
	}
	index := func(name string) {
		t.Helper()
		r.Eventually(30*time.Second, "an index of eu", func(ctx context.Context) error {
			conn, err := pgx.Connect(ctx, r.DSN(leaders["eu"]))
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			_, err = conn.Exec(ctx, "CREATE INDEX IF NOT EXISTS "+name+" ON eu.orders (n)")
			return err
		})
		for _, region := range r.Names {
			conn := r.Connect(region)
			r.Eventually(30*time.Second, "index "+name+" in "+region, func(ctx context.Context) error {
				return conn.QueryRow(ctx, "SELECT WHERE to_regclass($1) IS NOT NULL", "eu."+name).Scan()
			})
		}
	}
	write()
	same("before")
	for _, region := range []string{"r3", "r2", "r1"} {
		index("before_" + region)
		r.upgrade(ctx, region)
		write()
		same(region + " upgraded")
		conn := r.Connect(region)
		r.Eventually(30*time.Second, "the positions of "+region, func(ctx context.Context) error {
			var positions int
			err := conn.QueryRow(ctx, "SELECT count(*) FROM quorate.position WHERE slot > 0").Scan(&positions)
			if err == nil && positions != len(leaders) {
				err = fmt.Errorf("it has %d", positions)
			}
			return err
		})
	}
	index("after_all")
	r.writers.Stop()
	r.AwaitEqual()
	r.writers.Check(t)
}
