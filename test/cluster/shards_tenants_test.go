package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

const (
	parentWaits = "quorate_parent_waits_total"
	orphansOfEU = "SELECT count(*)::int FROM eu.invoices i WHERE NOT EXISTS (SELECT FROM users u WHERE u.id = i.buyer)"
)

// tenant returns the commands that create a tenant's schema, whose invoices refer to main's users.
func tenant(schema string) string {
	return fmt.Sprintf("CREATE SCHEMA %[1]s; CREATE TABLE %[1]s.invoices (id serial PRIMARY KEY, buyer int NOT NULL REFERENCES public.users)", schema)
}

// startWithTenant starts a cluster in which r1 leads main with the table users, and r2 the shard eu with one tenant.
func startWithTenant(t *testing.T, o Options) *Cluster {
	c := Start(t, o)
	if c.Leader() != "r1" {
		c.HandOver("r1")
	}
	c.Exec("r1", "CREATE TABLE users (id int PRIMARY KEY, name text)", "INSERT INTO users VALUES (1)", tenant("eu"), "CREATE UNLOGGED TABLE eu.cache (k int)")
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", "r2")
	c.awaitPreferred("r1")
	return c
}

// session connects through a region's gateway, which finds the shard by the search path.
func (c *Cluster) session(region, path string) *pgx.Conn {
	c.t.Helper()
	cfg, err := pgx.ParseConfig(c.GatewayAt(region, "gateway", ""))
	if err != nil {
		c.t.Fatal(err)
	}
	cfg.RuntimeParams["search_path"] = path
	conn, err := pgx.ConnectConfig(c.t.Context(), cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// holdUsers keeps a region from replaying rows of users until the returned function is called.
func (c *Cluster) holdUsers(t *testing.T, region string) (release func()) {
	holder := c.Connect(region)
	postgrestest.Exec(t, holder, "BEGIN", "LOCK users IN SHARE MODE")
	return func() { holder.Close(context.Background()) }
}

// knowsChosen returns nil if a region knows of all slots that the leader of a shard has chosen.
func (c *Cluster) knowsChosen(ctx context.Context, region, shard string) error {
	view, err := c.views(ctx, shard).ofLeader()
	if err == nil && stateIn(view, region).Chosen < view.Own().Chosen {
		err = fmt.Errorf("it is at slot %d of %d", stateIn(view, region).Chosen, view.Own().Chosen)
	}
	return err
}

// TestTenants has a shard whose tables refer to main's, and to which tenants are added while it stays apart.
func TestTenants(t *testing.T) {
	c := startWithTenant(t, Options{Regions: 4, Gateways: []string{"r4"}, Backup: true, SteadyLeader: true})
	users := 1
	addUser := func(t *testing.T, c *Cluster) int {
		users++
		postgrestest.Exec(t, c.session("r4", "public"), fmt.Sprintf("INSERT INTO users VALUES (%d)", users))
		return users
	}
	bill := func(user int) string { return fmt.Sprintf("INSERT INTO invoices (buyer) VALUES (%d)", user) }

	c.scenario(t, "a parent that is present needs no round trip", func(t *testing.T, c *Cluster) {
		conn, before := c.session("r2", "eu"), c.metric("r2", parentWaits)
		for range 20 {
			postgrestest.Exec(t, conn, bill(1))
		}
		if n := c.metric("r2", parentWaits) - before; n != 0 {
			t.Errorf("%d waits for main", n)
		}
		wantRefusal(t, conn.PgConn(), bill(-1), "23503")
		if n := c.metric("r2", parentWaits) - before; n != 1 {
			t.Errorf("%d waits for main before the refusal of a child without a parent, want 1", n)
		}
	})
	c.scenario(t, "an acknowledged parent is awaited", func(t *testing.T, c *Cluster) {
		local, direct := c.session("r2", "eu"), c.Connect("r2")
		postgrestest.Exec(t, local, "SET quorate.read = local")
		postgrestest.Exec(t, direct, "SET search_path = eu")
		for _, conn := range []*pgx.Conn{c.session("r4", "eu"), local, direct} {
			release := c.holdUsers(t, "r2")
			user, done := addUser(t, c), make(chan error, 1)
			go func() {
				_, err := conn.Exec(t.Context(), bill(user))
				done <- err
			}()
			c.Eventually(time.Minute, "the insert waits for main", func(ctx context.Context) error {
				if len(done) > 0 {
					t.Fatalf("the insert has ended before its parent has arrived: %v", <-done)
				}
				_, err := queryIn[int](ctx, c.DSN("r2"), "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND application_name NOT LIKE 'quorate%'")
				return err
			})
			release()
			if err := <-done; err != nil {
				t.Fatal(err)
			}
		}
	})
	c.scenario(t, "a child that blocks the replay of its parent is a deadlock", func(t *testing.T, c *Cluster) {
		conn := c.session("r2", "eu")
		postgrestest.Exec(t, conn, "BEGIN", bill(1))
		c.Exec("r1", "ALTER TABLE users ADD COLUMN mail text")
		user := addUser(t, c)
		wantRefusal(t, conn.PgConn(), bill(user), "40P01")
		postgrestest.Exec(t, conn, "ROLLBACK", bill(user))
	})
	c.scenario(t, "no region shows a child before its parent", func(t *testing.T, c *Cluster) {
		c.Exec("r1", "CREATE TABLE big (id int, v text)")
		for _, rows := range []int{0, 30_000} { // a large transaction travels while it runs
			c.AwaitEqual()
			release := c.holdUsers(t, "r3")
			users++
			c.Exec("r1", fmt.Sprintf("INSERT INTO users VALUES (%d); %s", users, bulkRows("big", 1, rows)))
			postgrestest.Exec(t, c.session("r2", "eu"), bill(users))
			c.Eventually(time.Minute, "r3 knows that the child is chosen", func(ctx context.Context) error { return c.knowsChosen(ctx, "r3", "eu") })
			c.awaitValue([]string{"r1"}, "the child", fmt.Sprintf("SELECT count(*)::int FROM eu.invoices WHERE buyer = %d", users), 1)
			if n := query[int](c, "r3", orphansOfEU); n != 0 {
				t.Errorf("r3 shows %d children without a parent", n)
			}
			release()
		}
		c.Exec("r1", "DROP TABLE big")
	})
	c.scenario(t, "a parent is deleted while the shard is folded", func(t *testing.T, c *Cluster) {
		remove := fmt.Sprintf("DELETE FROM users WHERE id = %d", addUser(t, c))
		wantRefusal(t, c.session("r4", "public").PgConn(), remove, "0A000")
		c.Exec("r1", "ALTER TABLE users ADD COLUMN born date", "CREATE INDEX ON users (name)")
		c.Command("shard", "fold", "eu")
		c.Exec("r1", remove)
		c.Command("shard", "unfold", "eu")
		wantRefusal(t, c.session("r2", "eu").PgConn(), bill(users), "23503")
	})
	c.scenario(t, "a join disturbs no other tenant", func(t *testing.T, c *Cluster) {
		c.Exec("r1", tenant("ada"), tenant("bob"))
		neighbour := c.session("r4", "eu")
		postgrestest.Exec(t, neighbour, "SELECT pg_advisory_lock(7)", "INSERT INTO cache VALUES (1)", "BEGIN", bill(1))
		writing, stop := context.WithCancel(t.Context())
		var writers sync.WaitGroup
		defer writers.Wait()
		defer stop()
		for _, gateway := range []string{"r1", "r3", "r4"} {
			conn := c.session(gateway, "ada")
			writers.Go(func() {
				for last := false; !last; {
					last = writing.Err() != nil
					if _, err := conn.Exec(t.Context(), bill(1)); err != nil {
						t.Errorf("a writer of the joining schema, through %s: %v", gateway, err)
						return
					}
				}
			})
		}
		if out := c.ctl("shard", "move", "ada", "bob", "--to", "eu"); !strings.Contains(out, "those of its other schemas went on") {
			t.Errorf("the move says: %s", out)
		}
		stop()
		writers.Wait()
		postgrestest.Exec(t, neighbour, "INSERT INTO bob.invoices (buyer) VALUES (1)")
		var untouched bool
		err := neighbour.QueryRow(t.Context(), "SELECT currval('invoices_id_seq') + 1 = nextval('invoices_id_seq') AND EXISTS (TABLE cache) AND pg_advisory_unlock(7)").Scan(&untouched)
		if err != nil || !untouched {
			t.Errorf("the other tenant has lost a number, its unlogged row or its lock: %v", err)
		}
		postgrestest.Exec(t, neighbour, "COMMIT")
		wantRefusal(t, c.Connect("r1").PgConn(), "INSERT INTO ada.invoices (id, buyer) VALUES (-1, 1)", "25006")
		c.AwaitEqual()
	})
	c.scenario(t, "joins take turns", func(t *testing.T, c *Cluster) {
		var moves sync.WaitGroup
		defer moves.Wait()
		schemas := []string{"t1", "t2", "t3"}
		for _, schema := range schemas {
			c.Exec("r1", tenant(schema))
		}
		for _, schema := range schemas {
			moves.Go(func() {
				if out, err := c.Paxosctl("shard", "move", schema, "--to", "eu"); err != nil {
					t.Errorf("%s: %v: %s", schema, err, out)
				}
			})
		}
	})
	c.scenario(t, "a gateway that has not heard of a join", func(t *testing.T, c *Cluster) {
		c.Exec("r1", tenant("eve"))
		c.AwaitEqual()
		c.Do("silence", func(ctx context.Context) error { return c.Silence(ctx, "r2", "r3") })
		c.ctl("shard", "move", "eve", "--to", "eu")
		conn, done := c.session("r3", "eve"), make(chan error, 1)
		go func() {
			_, err := conn.Exec(t.Context(), bill(1))
			done <- err
		}()
		c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	})
	c.scenario(t, "a join waits for the deletion of a parent", func(t *testing.T, c *Cluster) {
		c.Exec("r1", "CREATE TABLE plans (id int PRIMARY KEY)", "INSERT INTO plans VALUES (1)", "CREATE SCHEMA cy", "CREATE TABLE cy.orders (plan int REFERENCES plans)")
		deleter, moved := c.Connect("r1"), make(chan error, 1)
		postgrestest.Exec(t, deleter, "BEGIN", "DELETE FROM plans")
		go func() {
			_, err := c.Paxosctl("shard", "move", "cy", "--to", "eu")
			moved <- err
		}()
		c.Eventually(time.Minute, "the join waits for the session", func(ctx context.Context) error {
			return deleter.QueryRow(ctx, "SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))").Scan()
		})
		postgrestest.Exec(t, deleter, "COMMIT")
		if err := <-moved; err != nil {
			t.Fatal(err)
		}
		wantRefusal(t, c.session("r4", "cy").PgConn(), "INSERT INTO orders VALUES (1)", "23503")
	})
	c.scenario(t, "a region that has missed a join leads the shard", func(t *testing.T, c *Cluster) {
		c.Backup(true)
		c.KillNow("r3", sandbox.Sidecar)
		c.Exec("r1", tenant("dee"))
		c.ctl("shard", "move", "dee", "--to", "eu")
		postgrestest.Exec(t, c.session("r4", "dee"), bill(addUser(t, c)))
		c.StartAgain("r3")
		c.HandOverShard("eu", "r3")
		postgrestest.Exec(t, c.session("r4", "dee"), bill(addUser(t, c)))
		c.AwaitEqual()
	})
	c.scenario(t, "both leaders fail", func(t *testing.T, c *Cluster) {
		for n, region := range []string{"r3", "r1"} {
			c.KillNow(region, sandbox.Both)
			schema, alive := fmt.Sprint("late", n), c.without(region, "r4")
			c.Exec(c.Leader(alive...), tenant(schema))
			c.Command("shard", "move", schema, "--to", "eu")
			postgrestest.Exec(t, c.session("r4", schema), bill(addUser(t, c)))
			c.StartAgain(region)
			c.AwaitEqual()
		}
	})
	c.scenario(t, "a restore and a new copy have the keys", func(t *testing.T, c *Cluster) {
		const rows = "SELECT concat((SELECT count(*) FROM dee.invoices), ' ', (SELECT count(*) FROM late1.invoices), ' ', count(*), ' ', bool_and(convalidated)) FROM pg_constraint WHERE confrelid = 'users'::regclass"
		c.Backup(false)
		into := Spare(t).DSN("restored")
		if _, err := c.Restore(into, "--latest"); err != nil {
			t.Fatal(err)
		}
		if got, err := queryIn[string](t.Context(), into, rows); err != nil || got != "2 1 10 t" {
			t.Errorf("the restored database has %q: %v", got, err)
		}
		if _, err := queryIn[int](t.Context(), into, "DELETE FROM users WHERE id = 1 RETURNING id"); sqlState(err) != "23503" {
			t.Errorf("the deletion of a parent in the restored database: %v", err)
		}
		seeded := c.other(c.Leader(), "r4")
		c.Do("wipe", func(ctx context.Context) error { return c.Wipe(ctx, seeded) })
		c.StartAgain(seeded)
		c.AwaitEqual()
		c.HandOver(seeded)
		wantRefusal(t, c.Connect(seeded).PgConn(), fmt.Sprintf("DELETE FROM users WHERE id = %d", addUser(t, c)), "0A000")
	})
}

// TestRecoveryLosesAParent has one survivor, which has heard of a child from the shard's leader, and not of its parent from main's.
func TestRecoveryLosesAParent(t *testing.T) {
	t.Parallel() // it mostly waits
	c := startWithTenant(t, Options{Regions: 3, SteadyLeader: true})
	c.Exec("r2", "INSERT INTO eu.invoices (buyer) VALUES (1)")
	c.AwaitEqual()
	c.Do("silence", func(ctx context.Context) error { return c.Silence(ctx, "r1", "r3") })
	c.Exec("r1", "INSERT INTO users VALUES (2)")
	c.Exec("r2", "INSERT INTO eu.invoices (buyer) VALUES (2)")
	c.Eventually(time.Minute, "r3 has the child in its log", func(ctx context.Context) error { return c.knowsChosen(ctx, "r3", "eu") })
	for _, region := range []string{"r1", "r2"} {
		c.KillNow(region, sandbox.Both)
		c.Do("reset", func(ctx context.Context) error { return c.ResetConnections(ctx, region) })
	}
	if n := query[int](c, "r3", orphansOfEU); n != 0 {
		t.Errorf("r3 shows %d children without a parent before the recovery", n)
	}
	c.awaitOutput("survivors", "recover", "plan", "--lost", "r1,r2")
	file, plan := c.planRecovery("r1", "r2")
	orphans := plan.Shards[1].Orphans
	if out := c.ctl("recover", "apply", file, "--accept-data-loss"); orphans == "" || !strings.Contains(out, orphans) {
		t.Fatalf("the plan has the query %q for orphans, and the recovery prints:\n%s", orphans, out)
	}
	c.awaitValue([]string{"r3"}, "the child stays", orphansOfEU, 1)
	c.awaitValue([]string{"r3"}, "the key is not valid", "SELECT count(*)::int FROM pg_constraint WHERE NOT convalidated", 1)
	script := filepath.Join(t.TempDir(), "orphans.sql")
	if err := os.WriteFile(script, []byte(orphans), 0o644); err != nil {
		t.Fatal(err)
	}
	if out, err := c.Psql("r3", "-Atf", script); err != nil || out != "eu.invoices|invoices_buyer_fkey|2|2" {
		t.Errorf("the query for orphans gives %q, %v", out, err)
	}
	c.execAnywhere([]string{"r3"}, "INSERT INTO users VALUES (2)")
	c.execAnywhere([]string{"r3"}, "INSERT INTO eu.invoices (buyer) VALUES (2)")
	c.Command("shard", "fold", "eu")
	c.Exec("r3", "ALTER TABLE eu.invoices VALIDATE CONSTRAINT invoices_buyer_fkey")
	c.Command("shard", "unfold", "eu")
	c.KillNow("r3", sandbox.Sidecar)
	c.StartAgain("r3")
	c.execAnywhere([]string{"r3"}, "INSERT INTO users VALUES (3)")
	if n := query[int](c, "r3", "SELECT count(*)::int FROM pg_constraint WHERE NOT convalidated"); n != 0 {
		t.Error("the next leader has marked the key again")
	}
}
