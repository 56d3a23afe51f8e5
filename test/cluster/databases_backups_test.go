package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/sidecar/postgres/pgserver"
)

// archivedDatabases is a cluster whose databases have equally named tables, and an archive with their history.
type archivedDatabases struct {
	restoring
	moments map[string]moment // by the name that the database had then
}

// TestDatabasesInBackups has an image of the databases app, shop and gone. After it young is copied from gone, shop
// becomes store, gone is dropped, and the role that owns them all is renamed.
func TestDatabasesInBackups(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, Backup: true, Feed: true, Settings: map[string]string{"capture.fragment_bytes_max": "64KiB"}})
	spare, moments := Spare(t), map[string]moment{}
	scenario := func(name string, f func(*testing.T, archivedDatabases)) {
		c.scenario(t, name, func(t *testing.T, c *Cluster) { f(t, archivedDatabases{restoring{c, spare}, moments}) })
	}
	scenario("history", writesHistoryOfDatabases)
	scenario("feed and slots", hidesFurtherDatabases)
	scenario("one database", restoresOneOfSeveral)
	scenario("all databases", restoresAllDatabases)
	scenario("undo", undoesInFurtherDatabase)
	scenario("rehearsal", rehearsesAllDatabases)
	scenario("seeding", seedsFurtherDatabasesDespiteStore)
	scenario("recovery", recoversFurtherDatabases)
}

func (a archivedDatabases) gatewayOf(database string) string {
	return pgserver.WithDatabase(a.GatewayDSN(), database)
}

func (a archivedDatabases) run(database string, statements ...string) {
	a.t.Helper()
	fill(a.t.(*testing.T), a.t.Context(), a.gatewayOf(database), statements...)
}

func (a archivedDatabases) stateIn(region, database string) (s State) {
	a.t.Helper()
	a.Do("read the state of "+database, func(ctx context.Context) (err error) {
		s, err = StateOf(ctx, pgserver.WithDatabase(a.DSN(region), database))
		return err
	})
	return s
}

// commitIn runs statements as one transaction, and remembers that moment of the database.
func (a archivedDatabases) commitIn(database string, statements ...string) (m moment) {
	a.t.Helper()
	a.Do("commit in "+database, func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, a.gatewayOf(database))
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		must(a.t, conn, append([]string{"BEGIN"}, statements...)...)
		err = conn.QueryRow(ctx, "SELECT quorate.transaction_id()").Scan(&m.id)
		must(a.t, conn, "COMMIT")
		return err
	})
	m.state = a.stateIn(a.Leader(), database)
	a.moments[database] = m
	return m
}

// ordersOf inserts rows that name their database.
func ordersOf(database string, rows int) string {
	return fmt.Sprintf("INSERT INTO orders (note) SELECT 'in %s ' || md5(n::text) FROM generate_series(1, %d) n", database, rows)
}

func writesHistoryOfDatabases(t *testing.T, a archivedDatabases) {
	a.run("app", "CREATE ROLE clerk LOGIN PASSWORD 'old'", "CREATE DATABASE shop OWNER clerk", "CREATE DATABASE gone OWNER clerk")
	for _, database := range []string{"app", "shop", "gone"} {
		a.run(database, "CREATE TABLE orders (id serial PRIMARY KEY, note text)", "ALTER TABLE orders OWNER TO clerk", ordersOf(database, 10))
	}
	a.run("app", "CREATE PUBLICATION shop FOR TABLE orders")
	a.AllowSlots("copier", "--tables", "by-name")
	createSlot(t, a.replicate("copier"), "orders", "", "nothing")
	a.Backup(true)

	a.run("app", "CREATE ROLE reader", "ALTER DATABASE shop SET work_mem = '5MB'")
	a.run("shop", "GRANT SELECT ON orders TO reader", "BEGIN", "CREATE ROLE packer LOGIN PASSWORD 'secret'", "CREATE TABLE parcels (n int)", "ALTER TABLE parcels OWNER TO packer", "COMMIT")
	a.commitIn("shop", ordersOf("shop", 3000))
	a.commitIn("gone", ordersOf("gone", 3000))
	a.run("app", "CREATE DATABASE young OWNER clerk TEMPLATE gone", "ALTER DATABASE shop RENAME TO store", "DROP DATABASE gone WITH (FORCE)",
		"ALTER ROLE clerk RENAME TO teller", "CREATE ROLE clerk")
	a.commitIn("young", "CREATE TABLE late (n int)", "ALTER TABLE late OWNER TO clerk", ordersOf("young", 10))
	a.commitIn("store", "GRANT SELECT ON orders TO clerk", ordersOf("store", 10))
	a.commitIn("app", "INSERT INTO orders (note) VALUES ('the last of app')")
	a.Backup(false)
}

func hidesFurtherDatabases(t *testing.T, a archivedDatabases) {
	a.Eventually(time.Minute, "the feed", func(ctx context.Context) error {
		rows, err := a.FeedRows(ctx, a.Leader(), "main", "public", "orders")
		if err == nil && (len(rows) != 11 || rows[10]["note"] != "the last of app") {
			err = fmt.Errorf("it has %d rows, and database app 11", len(rows))
		}
		return err
	})
	consumer := a.replicate("copier")
	if err := startStream(t.Context(), consumer, "orders", 0); err != nil {
		t.Fatal(err)
	}
	if got, _ := receiveUntil(t, consumer, "the last of app"); strings.Contains(got, "in ") || strings.Contains(got, "young") {
		t.Errorf("the slot has sent %.300q", got)
	}
	elsewhere, err := pgconn.Connect(t.Context(), pgserver.WithDatabase(a.ConsumerDSN("copier", a.Leader()), "store")+"&replication=database")
	if err != nil {
		t.Fatal(err)
	}
	defer elsewhere.Close(context.Background())
	consumer.Close(t.Context())
	a.Eventually(time.Minute, "the refusal of the slot in another database", func(ctx context.Context) error {
		if err := startStream(ctx, elsewhere, "orders", 0); !pgserver.IsCode(err, "55000") {
			return fmt.Errorf("the answer is %v", err)
		}
		return nil
	})
	log := a.ctl("log", "read", "--changes")
	for _, want := range []string{`create database "young"`, `rename database "store"`, `drop database "gone"`, "in database young, public.orders: 10"} {
		if !strings.Contains(log, want) {
			t.Errorf("paxosctl log read does not print %s", want)
		}
	}
	if strings.Contains(log, "UVJUSU1BR0") { // how a packed image begins, in base64
		t.Error("paxosctl log read prints an image")
	}
}

func restoresOneOfSeveral(t *testing.T, a archivedDatabases) {
	a.wantRefusal(4, `no further database "store", but "gone", "shop"`, a.spare.DSN("none"), "--database", "store", "--slot", a.moments["shop"].id)
	a.restore("shop_then", "--database", "shop", "--slot", a.moments["shop"].id)
	a.wantState("shop_then", a.moments["shop"].state)
	a.wantTrue("shop_then", "SELECT current_setting('work_mem') = '5MB' AND datdba = 'clerk'::regrole FROM pg_database WHERE datname = current_database()")
	a.wantTrue("shop_then", "INSERT INTO orders DEFAULT VALUES RETURNING id > 3010")
	a.wantTrue("postgres", "SELECT count(*) = 2 FROM pg_authid WHERE rolname IN ('clerk', 'packer') AND NOT rolcanlogin AND rolpassword IS NULL")

	// A dropped database comes back as the manual says.
	drop := fmt.Sprint(a.find("--database", "gone", "--op", "ddl", "--limit", "1")[0].Slot)
	a.wantRefusal(4, "--before "+drop, a.spare.DSN("gone"), "--database", "gone", "--latest")
	a.restore("gone", "--database", "gone", "--before", drop)
	a.wantState("gone", a.moments["gone"].state)
	if out, err := exec.Command("bash", "-o", "pipefail", "-c", `pg_dump -Fc "$0" | pg_restore --exit-on-error --create -d "$1"`, a.spare.DSN("gone"), a.GatewayDSN()).CombinedOutput(); err != nil {
		t.Fatalf("load the dropped database: %v: %s", err, out)
	}
	if n, err := queryIn[int](t.Context(), a.gatewayOf("gone"), "SELECT count(*) FROM orders"); n != 3010 {
		t.Errorf("it has %d rows in the cluster: %v", n, err)
	}

	other := Spare(t)
	restoring{a.Cluster, other}.restore("young", "--database", "young", "--slot", a.moments["young"].id, "--roles")
	a.Do("compare database young", func(ctx context.Context) error {
		return a.moments["young"].state.Differences(ctx, other.DSN("young"), true)
	})
}

// restoresAllDatabases kills the restore while it loads the young database.
func restoresAllDatabases(t *testing.T, a archivedDatabases) {
	other, flags := restoring{a.Cluster, Spare(t)}, []string{"--all-databases", "--roles", "--slot", a.moments["app"].id}
	cmd := a.FromArchive(t.Context(), append([]string{"restore", "--into", other.spare.DSN("app")}, flags...)...)
	cmd.Env = append(os.Environ(), "TMPDIR="+t.TempDir())
	stderr, err := cmd.StderrPipe()
	if err = errors.Join(err, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	var said string
	for lines := bufio.NewScanner(stderr); !strings.Contains(said, `"young": schema`) && lines.Scan(); {
		said += lines.Text() + "\n"
	}
	if cmd.Process.Kill(); cmd.Wait() == nil || cmd.ProcessState.Exited() {
		t.Fatalf("the restore has ended by itself: %s", said)
	}
	other.wantTrue("postgres", "SELECT NOT EXISTS (SELECT FROM pg_database WHERE datname IN ('app', 'store', 'young'))")
	if out := other.restore("app", flags...); !strings.Contains(out, "resuming") || strings.Contains(out, `"store": schema`) {
		t.Errorf("the images were loaded again:\n%s", out)
	}
	other.wantTrue("postgres", "SELECT array_agg(datname || ' ' || datdba::regrole ORDER BY datname) = '{store teller,young teller}' FROM pg_database WHERE oid >= 16384 AND datname <> 'app'")
	for _, database := range []string{"app", "store", "young"} {
		a.Do("compare database "+database, func(ctx context.Context) error {
			return a.moments[database].state.Differences(ctx, other.spare.DSN(database), true)
		})
	}
	other.wantRefusal(1, "database store exists", other.spare.DSN("again"), flags...)
}

func undoesInFurtherDatabase(t *testing.T, a archivedDatabases) {
	before := a.stateIn(a.Leader(), "young")
	a.run("young", "DELETE FROM orders WHERE id > 10")
	a.Backup(false)
	found := a.find("--table", "orders", "--op", "delete")
	if len(found) != 1 || found[0].Database != "young" {
		t.Fatalf("found %+v", found)
	}
	slot := fmt.Sprint(found[0].Slot)
	if out, err := a.FromArchive(t.Context(), "undo", slot, "--scratch", a.spare.DSN("postgres")).CombinedOutput(); err == nil || !strings.Contains(string(out), `in database "young"`) {
		t.Errorf("undo without --database: %v: %s", err, out)
	}
	script := a.undo(slot, "--database", "young")
	for _, database := range []string{"app", "store", "young"} {
		out, err := exec.Command("psql", "-X", "-f", script, a.gatewayOf(database)).CombinedOutput()
		if wrong := database != "young"; wrong != (err != nil) || wrong != strings.Contains(string(out), "made in another database") {
			t.Fatalf("the script in database %s: %v: %s", database, err, out)
		}
	}
	if err := before.Compare(a.stateIn(a.Leader(), "young")); err != nil {
		t.Error(err)
	}
}

func rehearsesAllDatabases(t *testing.T, a archivedDatabases) {
	a.ctl("verify")
	a.Backup(true)
	out := a.ctl("backup", "verify", "--into", a.spare.DSN("postgres"))
	if t.Log(out); !strings.Contains(out, "in all 4 databases; rows are equal to the leader's") {
		t.Error("not all databases were rehearsed")
	}
	a.wantTrue("postgres", "SELECT NOT EXISTS (SELECT FROM pg_database WHERE datname ~ 'quorate') AND NOT EXISTS (SELECT FROM pg_replication_origin)")
}

func seedsFurtherDatabasesDespiteStore(t *testing.T, a archivedDatabases) {
	region, want := a.other(a.Leader()), a.stateIn(a.Leader(), "store")
	a.Do("wipe "+region, func(ctx context.Context) error { return a.Wipe(ctx, region) })
	a.StartAgain(region)
	a.Eventually(3*time.Minute, "database store in "+region, func(ctx context.Context) error {
		got, err := StateOf(ctx, pgserver.WithDatabase(a.DSN(region), "store"))
		return errors.Join(err, want.Compare(got))
	})
	a.AwaitEqual()
}

func recoversFurtherDatabases(t *testing.T, a archivedDatabases) {
	const ids = "SELECT string_agg(id || ' ' || name, ', ' ORDER BY name) FROM quorate.database"
	leader, former := a.Leader(), a.Archive().ClusterID()
	survivor := a.other(leader)
	want := query[string](a.Cluster, survivor, ids)
	a.separate(survivor)
	lostValue, err := queryIn[int](t.Context(), pgserver.WithDatabase(a.DSN(leader), "store"), "WITH lost AS ("+ordersOf("lost", 20000)+" RETURNING id) SELECT max(id) FROM lost")
	if err != nil {
		t.Fatal(err)
	}
	lost := a.without(survivor)
	for _, region := range lost {
		a.KillNow(region, sandbox.Both)
		a.Do("reset", func(ctx context.Context) error { return a.ResetConnections(ctx, region) })
	}
	a.Do("heal", func(ctx context.Context) error { return a.Heal(ctx) })
	plan := []string{"recover", "plan", "--lost", strings.Join(lost, ","), "--without-store"}
	a.awaitOutput("survivors", plan...)
	file := t.TempDir() + "/plan"
	if err := os.WriteFile(file, []byte(a.ctl(plan...)), 0o600); err != nil {
		t.Fatal(err)
	}
	a.ctl("recover", "apply", file, "--accept-data-loss")
	if got := query[string](a.Cluster, survivor, ids); got != want {
		t.Errorf("the databases were %s, and are %s", want, got)
	}
	next, err := queryIn[int](t.Context(), pgserver.WithDatabase(a.DSN(survivor), "store"), "INSERT INTO orders DEFAULT VALUES RETURNING id")
	if err != nil || next <= lostValue {
		t.Fatalf("order %d follows the lost order %d: %v", next, lostValue, err)
	}
	a.Backup(true)
	_, id, _ := strings.Cut(a.ctl("backup", "status", "-o", "json"), `"cluster_id": "`)
	if id = id[:16]; id == former {
		t.Fatal("the recovered cluster has the old id")
	}
	a.restore("recovered", "--database", "store", "--latest", "--cluster-id", id)
	a.wantTrue("recovered", fmt.Sprintf("SELECT count(*) = 3021 AND max(id) = %d FROM orders", next))
}
