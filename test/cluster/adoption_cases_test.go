package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"quorate/deploy/sandbox"
)

// TestAdoptionKeepsFeedAndBackups has the cluster adopt a database by itself. Its log is complete, so what it has published and archived holds.
func TestAdoptionKeepsFeedAndBackups(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, Witnesses: []string{"r3"}, Feed: true, Backup: true, AllowCopies: true})
	holder := c.Leader()
	follower := c.other(holder, "r3")
	c.Exec(holder, "CREATE TABLE orders (id int PRIMARY KEY)", "INSERT INTO orders SELECT generate_series(1, 20)")
	// awaitUnread returns when the durable consumer has yet to read the rows, and so many gaps.
	awaitUnread := func(create bool, rows, gaps int) {
		t.Helper()
		c.Eventually(2*time.Minute, "the unread messages", func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			nc, err := c.connectToFeed(holder)
			if err != nil {
				return err
			}
			defer nc.Close()
			js, err := jetstream.New(nc)
			if err == nil && create {
				_, err = js.CreateOrUpdateConsumer(ctx, "quorate_demo_main", jetstream.ConsumerConfig{Durable: "billing", FilterSubjects: []string{"quorate.demo.*.public.orders", "quorate.demo.*.gap"}})
			}
			if err != nil {
				return err
			}
			consumer, err := js.Consumer(ctx, "quorate_demo_main", "billing")
			if err == nil && consumer.CachedInfo().NumPending != uint64(rows+gaps) {
				err = fmt.Errorf("%d are unread", consumer.CachedInfo().NumPending)
			}
			return err
		})
	}
	awaitUnread(true, 20, 0)
	c.Backup(true)
	former := c.Archive().ClusterID()
	images, _, err := c.Archive().Images(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	c.awaitIntact(holder, follower)
	c.dropAllSlots(holder, follower)
	c.KillNow(follower, sandbox.Postgres)
	c.startAll(holder, follower)
	c.Eventually(3*time.Minute, "an adoption, and a leader", func(ctx context.Context) error {
		if c.logged(holder, "this database is now the cluster's") != 1 || !slices.ContainsFunc(c.Status(ctx).Regions, func(r sandbox.RegionStatus) bool { return r.Writable }) {
			return errors.New(c.Region(holder).Health)
		}
		return nil
	})
	c.Exec(c.Leader(), "INSERT INTO orders VALUES (21)")
	awaitUnread(false, 21, 1)

	c.Backup(true)
	restore := func(flags ...string) string {
		t.Helper()
		source := c.BackupSource()
		out, err := exec.CommandContext(t.Context(), Daemon(t), append([]string{"restore", "--dry-run", "--from", source.From, "--identity", source.IdentityFile, "--ca", source.CAFile}, flags...)...).CombinedOutput()
		if err != nil {
			t.Fatalf("restore %v: %v\n%s", flags, err, out)
		}
		return string(out)
	}
	const wentOn = "the cluster went on"
	if out := restore("--latest"); strings.Contains(out, wentOn) {
		t.Errorf("the latest state is taken from the former archive:\n%s", out)
	}
	for _, flags := range [][]string{{"--latest", "--cluster-id", former}, {"--image", images[0].ID}} {
		if out := restore(flags...); !strings.Contains(out, wentOn) {
			t.Errorf("restore %v does not say that %s:\n%s", flags, wentOn, out)
		}
	}
}

// TestExchangedDatabaseIsSeeded replaces a follower's database by an older copy while its server runs: of the first
// database with another OID and with the same one, and of a further database.
func TestExchangedDatabaseIsSeeded(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, AllowCopies: true})
	shop, leader := c.InFurther("shop"), c.Leader()
	followers := c.Others(leader)
	inBoth := func(statement, rows string) {
		for database, in := range map[string]*Cluster{"app": c, "shop": shop} {
			in.Exec(leader, statement)
			c.awaitIn(database, "SELECT count(*) FROM orders", rows, followers...)
		}
	}
	inBoth("CREATE TABLE orders (id int PRIMARY KEY)", "0")
	const crash = "a backend crashes"
	maintain := func(region string, statements ...string) {
		c.awaitIntact(region)
		c.KillNow(region, sandbox.Sidecar)
		for _, statement := range statements {
			if statement == crash {
				c.killBackend(region)
				continue
			}
			c.Eventually(time.Minute, statement, func(ctx context.Context) error {
				conn, err := pgx.Connect(ctx, c.maintenanceDSN(region))
				if err != nil {
					return err
				}
				defer conn.Close(ctx)
				if _, err = conn.Exec(ctx, "SET synchronous_commit = local; SET default_transaction_read_only = off"); err == nil {
					_, err = conn.Exec(ctx, statement)
				}
				return err
			})
		}
		c.StartAgain(region)
		follows(c, region)
	}
	maintain(followers[0], "CREATE DATABASE test_app TEMPLATE app")
	maintain(followers[1], "CREATE DATABASE test_shop TEMPLATE shop")
	inBoth("INSERT INTO orders SELECT generate_series(1, 20)", "20")
	exchange := func(region, database string, sameOID bool, then ...string) {
		create := fmt.Sprintf("CREATE DATABASE %s TEMPLATE test_%[1]s", database)
		if sameOID {
			create += " OID " + query[string](c, region, "SELECT oid::text FROM pg_database WHERE datname = '"+database+"'")
		}
		maintain(region, append([]string{"DROP DATABASE " + database + " WITH (FORCE)", create}, then...)...)
		c.awaitIn(database, "SELECT count(*) FROM orders", "20", region)
	}
	exchange(followers[0], "app", true)
	exchange(followers[1], "shop", true)

	maintain(followers[0], "CREATE DATABASE test_shop TEMPLATE shop")
	maintain(followers[1], "CREATE DATABASE test_app TEMPLATE app")
	inBoth("UPDATE orders SET id = -id", "20")
	awaitUpdate := func() {
		for _, database := range []string{"app", "shop"} {
			c.awaitIn(database, "SELECT max(id) FROM orders", "-1", followers...)
		}
	}
	awaitUpdate()
	exchange(followers[0], "shop", true, crash) // After it, a newer directory alone proves nothing.
	exchange(followers[1], "app", false)
	awaitUpdate()
}

// TestBackendsCrashInNewDatabases has recovery repeat CREATE DATABASE in all regions, while commits wait. No region may take that for an
// exchange, and the leader may not report these commits as having returned early.
func TestBackendsCrashInNewDatabases(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3}) // A new copy in any region fails the test.
	shop, leader := c.InFurther("shop"), c.Leader()
	for _, in := range []*Cluster{c, shop} {
		in.Exec(leader, "CREATE TABLE orders (id int PRIMARY KEY)")
	}
	c.awaitIn("shop", "SELECT count(*) FROM orders", "0", c.Names...)

	client, ended := c.Connect(leader), make(chan error, 1)
	c.Do("pause the leader's sidecar", func(ctx context.Context) error { return c.Pause(ctx, leader, sandbox.Sidecar) })
	go func() {
		_, err := client.Exec(t.Context(), "INSERT INTO orders VALUES (1)")
		ended <- err
	}()
	c.awaitIn("postgres", "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT INTO orders%'", "1", leader)
	for _, region := range c.Names {
		c.killBackend(region)
	}
	if err := <-ended; err == nil {
		t.Error("a COMMIT has returned while the sidecar was paused")
	}
	c.Do("resume the leader's sidecar", func(ctx context.Context) error { return c.Resume(ctx, leader, sandbox.Sidecar) })

	for _, in := range []*Cluster{c, shop} {
		c.Eventually(time.Minute, "writes are back", func(ctx context.Context) error {
			_, err := queryIn[int](ctx, in.DSN(c.Leader()), "INSERT INTO orders VALUES (2) ON CONFLICT (id) DO UPDATE SET id = 2 RETURNING id")
			return err
		})
		in.AwaitEqual()
	}
	if health := c.replica(leader).Health; strings.Contains(health, "a COMMIT returned") {
		t.Errorf("HEALTH of %s: %s", leader, health)
	}
}

// TestAbandonedAdoptionThaws gives two sound regions the state of an adoption whose adopted region has died just after the freeze.
func TestAbandonedAdoptionThaws(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	adopted := c.Leader()
	others := c.Others(adopted)
	c.Exec(adopted, "CREATE TABLE orders AS SELECT 1 AS id")
	for _, region := range c.Names {
		c.KillNow(region, sandbox.Sidecar)
	}
	for _, region := range others {
		dir := filepath.Join(c.Dir, region, "quorate")
		var identity struct {
			ClusterID uint64 `json:"cluster_id"`
		}
		text, err := os.ReadFile(filepath.Join(dir, "identity.json"))
		if err == nil {
			err = json.Unmarshal(text, &identity)
		}
		frozen := fmt.Appendf(nil, `{"phase": "frozen", "cluster_id": %d, "attempt": 1, "from_database": %q}`, identity.ClusterID, adopted)
		if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "recovery.json"), frozen, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	c.startAll(others...)
	c.Exec(c.Leader(others...), "INSERT INTO orders VALUES (2)")
	for _, region := range others {
		if c.logged(region, "the adoption was interrupted") != 1 {
			t.Errorf("%s was not frozen", region)
		}
	}
}
