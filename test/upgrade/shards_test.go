package upgrade

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/cluster"
)

// withOrigins is a commit whose programs keep the position of each shard in a replication
// origin.
const withOrigins = "5649184de39b36dae18204bed9e5672c3d81c3ef"

// A cluster that has shards already is upgraded region by region while they are written.
// Their tables have no key, so an entry that is applied twice shows as a row too many. The
// log of a shard has changes of its indexes once every region can read them.
func TestUpgradeWithShards(t *testing.T) {
	old := programsOf(t.Context(), t, withOrigins)
	cluster.Binaries(t)
	ctx, cancel := context.WithTimeout(t.Context(), clusterWithin)
	defer cancel()
	r := found(ctx, t, old)
	leaders := map[string]string{"eu": "r2", "us": "r3"}
	for shard, region := range leaders {
		r.exec("CREATE SCHEMA "+shard, fmt.Sprintf("CREATE TABLE %s.orders (region text, n int)", shard))
		if out, err := exec.CommandContext(ctx, r.paxosctl, "shard", "create", shard, "--schema", shard, "--leader", region, "--dir", r.Dir).CombinedOutput(); err != nil {
			t.Fatalf("make a shard: %v\n%s", err, out)
		}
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
	index := func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, r.DSN(leaders["eu"]))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		_, err = conn.Exec(ctx, "CREATE INDEX by_number ON eu.orders (n)")
		return err
	}
	write()
	same("before")
	for _, region := range []string{"r3", "r2", "r1"} {
		if err := index(ctx); err == nil {
			t.Errorf("before %s was upgraded, an index was made that it could not know of", region)
		}
		r.upgrade(ctx, region)
		write()
		same(region + " upgraded")
		conn := r.Connect(region)
		r.Eventually(30*time.Second, "the positions of "+region, func(ctx context.Context) error {
			var positions, origins int
			err := conn.QueryRow(ctx, `SELECT (SELECT count(*) FROM quorate.position WHERE slot > 0),
				(SELECT count(*) FROM pg_replication_origin WHERE roname ~ '_[0-9]+$')`).Scan(&positions, &origins)
			if err == nil && (positions != len(leaders) || origins != 0) {
				err = errors.New(fmt.Sprint(positions, " positions, and ", origins, " origins that had them"))
			}
			return err
		})
	}
	r.Eventually(30*time.Second, "an index of eu", index)
	for _, region := range r.Names {
		conn := r.Connect(region)
		r.Eventually(30*time.Second, "the same in "+region, func(ctx context.Context) (err error) {
			var there bool
			if err = conn.QueryRow(ctx, "SELECT to_regclass('eu.by_number') IS NOT NULL").Scan(&there); err == nil && !there {
				err = errors.New("it is missing")
			}
			return err
		})
	}
	r.writers.Stop()
	r.AwaitEqual()
	r.writers.Check(t)
}
