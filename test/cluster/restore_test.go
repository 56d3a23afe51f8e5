package cluster

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres"
	"quorate/sidecar/shard/restore"
	"quorate/sidecar/status/admin"
)

// restoring is a cluster with backups, and a server to restore into.
type restoring struct {
	*Cluster
	spare *postgres.Server
}

// moment is a commit, and the state that it has left.
type moment struct {
	id    string
	after time.Time
	state State
}

// firstCommits follow the first image. The leader changes between large and second.
type firstCommits struct{ first, large, second moment }

// TestRestore runs quorate restore against the archive of a real cluster, with each kind of target.
func TestRestore(t *testing.T) {
	r, commits := startWithArchive(t)
	r.play(t, "targets", commits.restoresToTargets)
}

// TestRestoreAfterMistakes brings back rows and tables with quorate restore and quorate undo, also when something is in the way.
func TestRestoreAfterMistakes(t *testing.T) {
	r, _ := startWithArchive(t)
	r.play(t, "killed", resumesAfterKill)
	r.play(t, "unreachable", namesWhatIsReachable)
	r.play(t, "undo", undoesMassDelete)
	r.play(t, "left out", mindsWhatIsLeftOut)
	r.play(t, "refused", goesOnFromTheNextImage)
	r.play(t, "dropped table", bringsBackDroppedTable)
}

// TestRestoreOfAWholeCluster restores across shards and beside upkeep, rehearses a restore, and founds a new cluster from the archive.
func TestRestoreOfAWholeCluster(t *testing.T) {
	r, _ := startWithArchive(t)
	r.play(t, "shards", restoresAcrossFolds)
	r.play(t, "verify", verifiesByRestoring)
	r.play(t, "upkeep", imagesBesideUpkeep)
	r.play(t, "new cluster", foundsNewCluster)
}

// startWithArchive starts a cluster whose archive has an image, and after it a large transaction, a failover and schema changes.
func startWithArchive(t *testing.T) (r restoring, h firstCommits) {
	c := Start(t, Options{Regions: 3, Backup: true, Settings: map[string]string{"capture.fragment_bytes_max": "64KiB"}})
	r = restoring{c, Spare(t)}
	c.Exec(c.Leader(), "CREATE ROLE shop LOGIN PASSWORD 'old'", "CREATE SCHEMA eu",
		"CREATE TABLE customers (id serial PRIMARY KEY, name text UNIQUE)", "ALTER TABLE customers OWNER TO shop",
		"CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, customer int REFERENCES customers ON DELETE CASCADE, note text)",
		"CREATE TABLE eu.visits (id serial PRIMARY KEY, n int)", "CREATE TABLE keyless (n int)",
		"INSERT INTO customers (name) SELECT 'c' || n FROM generate_series(1, 100) n",
		"INSERT INTO orders (customer, note) SELECT 1 + n % 100, md5(n::text) FROM generate_series(1, 20000) n")
	c.AwaitEqual()
	c.Backup(true)

	old := r.Leader()
	h.first = r.commit(old, "INSERT INTO customers (name) VALUES ('first')", "INSERT INTO keyless VALUES (1), (1)", "CREATE TABLE doomed AS SELECT 1 AS n")
	h.large = r.commit(old, "UPDATE orders SET note = note || '!' WHERE id <= 5000")
	r.KillNow(old, sandbox.Sidecar)
	leader := r.Leader(r.without(old)...)
	r.StartAgain(old)
	h.second = r.commit(leader, "ALTER TABLE customers ADD since date DEFAULT now()", "INSERT INTO customers (name) VALUES ('second')")
	r.Exec(leader, "ALTER ROLE shop PASSWORD 'new'")
	r.commit(leader, "DROP TABLE doomed")
	r.Backup(false)
	fill(t, t.Context(), r.spare.DSN("postgres"), "CREATE ROLE shop NOLOGIN")
	return r, h
}

// play runs a scenario on the cluster and its spare server.
func (r restoring) play(t *testing.T, name string, f func(*testing.T, restoring)) {
	t.Helper()
	r.scenario(t, name, func(t *testing.T, c *Cluster) { f(t, restoring{c, r.spare}) })
}

// commit runs statements as one transaction, in a region that takes its writes.
func (r restoring) commit(region string, statements ...string) (m moment) {
	r.t.Helper()
	conn := r.Connect(region)
	defer conn.Close(context.Background())
	must(r.t, conn, append([]string{"BEGIN"}, statements...)...)
	r.Do("name the transaction", func(ctx context.Context) error {
		return conn.QueryRow(ctx, "SELECT quorate.transaction_id()").Scan(&m.id)
	})
	must(r.t, conn, "COMMIT")
	m.after, m.state = time.Now(), r.state(region)
	return m
}

func (r restoring) state(region string) (s State) {
	r.t.Helper()
	r.Do("read the state of "+region, func(ctx context.Context) (err error) {
		s, err = StateOf(ctx, r.DSN(region))
		return err
	})
	return s
}

func (r restoring) restore(database string, flags ...string) string {
	r.t.Helper()
	out, err := r.Restore(r.spare.DSN(database), flags...)
	if err != nil {
		r.t.Fatal(err)
	}
	return out
}

func (r restoring) wantState(database string, want State) {
	r.t.Helper()
	r.Do("compare database "+database, func(ctx context.Context) error { return want.Differences(ctx, r.spare.DSN(database), false) })
}

func (r restoring) wantTrue(database, sql string) {
	r.t.Helper()
	if is, err := queryIn[bool](r.t.Context(), r.spare.DSN(database), sql); err != nil || !is {
		r.t.Errorf("in %s: %s: %v, %v", database, sql, is, err)
	}
}

// wantRefusal returns the output of a restore that must end with an exit code and a text.
func (r restoring) wantRefusal(code int, text, into string, flags ...string) string {
	r.t.Helper()
	out, err := r.Restore(into, flags...)
	if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != code || !strings.Contains(out, text) {
		r.t.Fatalf("restore %v: %v; want exit code %d and %q", flags, err, code, text)
	}
	return out
}

func (r restoring) find(flags ...string) []restore.Commit {
	r.t.Helper()
	out, err := r.Paxosctl(append([]string{"backup", "find", "-o", "json"}, flags...)...)
	var found struct{ Commits []restore.Commit }
	if err == nil {
		err = json.Unmarshal([]byte(out), &found)
	}
	if err != nil {
		r.t.Fatalf("backup find %v: %v: %s", flags, err, out)
	}
	return found.Commits
}

func atTime(t time.Time) string { return "--time=" + t.Format(time.RFC3339Nano) }

func (h firstCommits) restoresToTargets(t *testing.T, r restoring) {
	leader := r.Leader()
	r.restore("before_drop", "--before", fmt.Sprint(r.find("--op", "ddl", "--table", "doomed", "--limit", "1")[0].Slot))
	r.wantState("before_drop", h.second.state)
	r.wantTrue("postgres", "SELECT NOT rolcanlogin AND rolpassword IS NULL FROM pg_authid WHERE rolname = 'shop'")
	r.wantTrue("before_drop", "INSERT INTO customers (name) VALUES ('new') RETURNING id > 102")

	r.restore("between_fragments", "--slot", fmt.Sprint(r.find("--op", "update", "--table", "ord*", "--min-rows", "5000")[0].Slot-1))
	r.wantState("between_fragments", h.first.state)

	r.restore("one_table", atTime(h.large.after), "--table", "orders")
	r.wantTrue("one_table", "SELECT count(*) = 20000 AND count(*) FILTER (WHERE note LIKE '%!') = 5000 AND NOT EXISTS (SELECT FROM customers) FROM orders")

	r.wantRefusal(1, "exists", r.spare.DSN("one_table"), "--latest")
	r.wantRefusal(1, "belongs to a region", r.DSN(leader)+"2", "--latest")
}

// mindsWhatIsLeftOut restores a large object of a role that the image does not name, across the renaming of a role,
// and one table whose new column got its value from another.
func mindsWhatIsLeftOut(t *testing.T, r restoring) {
	leader := r.Leader()
	r.Exec(leader, "CREATE ROLE clerk", "CREATE ROLE uploader", "CREATE TABLE tenants AS SELECT 7 AS id", "CREATE TABLE notes AS SELECT 1 AS n", "GRANT SELECT ON notes TO clerk",
		`CREATE FUNCTION first_tenant() RETURNS int STABLE LANGUAGE plpgsql AS
		 'DECLARE id int; BEGIN SELECT t.id INTO STRICT id FROM public.tenants t; RETURN id; EXCEPTION WHEN no_data_found THEN RETURN NULL; END'`)
	r.Backup(true)
	upload := r.commit(leader, "SET LOCAL ROLE uploader", "SELECT lo_from_bytea(4711, 'a file')", "RESET ROLE")
	r.Exec(leader, "ALTER ROLE clerk RENAME TO teller", "ALTER TABLE notes ADD tenant int DEFAULT first_tenant()")
	r.Backup(false)
	r.restore("uploaded", "--slot", upload.id)
	r.wantTrue("uploaded", "SELECT lomowner = 'uploader'::regrole AND lo_get(oid) = 'a file' FROM pg_largeobject_metadata WHERE oid = 4711")
	if out := r.restore("looked_up", "--latest", "--table", "notes"); !strings.Contains(out, `role "clerk" was renamed to "teller"`) {
		t.Errorf("no note about the grants of the renamed role in:\n%s", out)
	}
	r.wantTrue("looked_up", "SELECT tenant IS NOT DISTINCT FROM 7 FROM notes")

	// The server has the role's later name already, as that of a former region has.
	other := restoring{r.Cluster, Spare(t)}
	fill(t, t.Context(), other.spare.DSN("postgres"), "CREATE ROLE teller")
	other.restore("renamed", "--latest", "--roles", "--table", "tenants")
	other.wantTrue("renamed", "SELECT has_table_privilege('teller', 'notes', 'SELECT') AND to_regrole('clerk') IS NULL")
	r.Exec(leader, "DROP TABLE notes, tenants", "DROP FUNCTION first_tenant", "SELECT lo_unlink(4711)")
}

// goesOnFromTheNextImage follows the advice that a restore gives when the server refuses an entry.
func goesOnFromTheNextImage(t *testing.T, r restoring) {
	leader := r.Leader()
	r.Exec(leader, `CREATE FUNCTION picky() RETURNS int STABLE LANGUAGE sql AS $$ SELECT 1 / (current_database() !~ 'restore')::int $$`,
		"CREATE TABLE fussy AS SELECT 0 AS m", "SET quorate.compute_rewrites = on", "ALTER TABLE fussy ALTER m TYPE int USING picky()")
	r.Backup(false)
	r.wantRefusal(4, "choose a target after the next image", r.spare.DSN("refused"), "--latest")
	r.Backup(true)
	r.restore("refused", "--latest")
	r.wantTrue("refused", "SELECT m = 1 FROM fussy")
	r.Exec(leader, "DROP TABLE fussy", "DROP FUNCTION picky")
}

// bringsBackDroppedTable runs the manual's command. The log before the drop names the database, as dbt
// does, and the server has another database of that name.
func bringsBackDroppedTable(t *testing.T, r restoring) {
	leader := r.Leader()
	fill(t, t.Context(), r.spare.DSN("postgres"), "CREATE DATABASE app")
	r.Exec(leader, `CREATE TABLE "Sales" (id serial, year int, twice int GENERATED ALWAYS AS (2 * id) STORED, PRIMARY KEY (id, year)) PARTITION BY LIST (year)`,
		`CREATE TABLE app.public.sales_old PARTITION OF "Sales" FOR VALUES IN (2025) PARTITION BY HASH (id)`,
		"CREATE TABLE sales_old_0 PARTITION OF sales_old FOR VALUES WITH (MODULUS 1, REMAINDER 0)",
		`CREATE TABLE eu.sales_new PARTITION OF "Sales" DEFAULT`, `INSERT INTO "Sales" (year) SELECT 2025 + n % 2 FROM generate_series(1, 1000) n`,
		`CREATE TABLE items (id int DEFAULT nextval('app.public."Sales_id_seq"'), year int, CONSTRAINT sold FOREIGN KEY (id, year) REFERENCES "Sales")`,
		`CREATE VIEW "app"."public"."totals" AS SELECT count(*) FROM "app"."public"."Sales"`, "CREATE VIEW report AS TABLE totals", `DROP TABLE "Sales" CASCADE`)
	r.Backup(false)
	drop := r.find("--op", "ddl", "--table", "Sales", "--since", "1h", "--limit", "1")[0]
	out := r.restore("dropped", "--before", fmt.Sprint(drop.Slot), "--table", "Sales", "--copy-to", r.DSN(leader))
	_, lost, _ := strings.Cut(out, "has their definitions:\n")
	if want := "  constraint sold on table public.items\n  default value for column id of table public.items\n  view public.report\n  view public.totals\n"; lost != want {
		t.Errorf("what CASCADE took is not named as\n%sin:\n%s", want, out)
	}
	r.Exec(leader, `INSERT INTO "Sales" (year) VALUES (2025)`)
	if n := query[int](r.Cluster, leader, `SELECT count(DISTINCT twice) FROM "Sales"`); n != 1001 {
		t.Errorf("the cluster has %d rows", n)
	}
	r.wantTrue("app", "SELECT to_regclass('totals') IS NULL")
	r.AwaitEqual()
	r.Exec(leader, "DROP TABLE eu.sales_new") // its default would keep schema eu from becoming a shard
}

// resumesAfterKill kills a restore at each phase that it announces. An open transaction that creates
// a role of the log keeps it from ending meanwhile.
func resumesAfterKill(t *testing.T, r restoring) {
	leader := r.Leader()
	r.Exec(leader, "INSERT INTO keyless VALUES (2)", "CREATE ROLE gate", "GRANT SELECT ON keyless TO gate")
	want := r.commit(leader, "INSERT INTO keyless VALUES (3)")
	r.Backup(false)
	gate, err := pgx.Connect(t.Context(), r.spare.DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	defer gate.Close(context.Background())
	must(t, gate, "BEGIN", "CREATE ROLE gate")
	for _, phase := range []string{"image: schema", "image: data", "image: indexes", "log: "} {
		cmd := r.FromArchive(t.Context(), "restore", "--into", r.spare.DSN("killed"), "--slot", want.id)
		cmd.Env = append(os.Environ(), "TMPDIR="+t.TempDir())
		stderr, err := cmd.StderrPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		var said string
		for lines := bufio.NewScanner(stderr); !strings.Contains(said, phase) && !strings.Contains(said, "log: ") && lines.Scan(); {
			said += lines.Text() + "\n"
		}
		if phase == "log: " {
			r.Eventually(time.Minute, "replay at the lock", func(ctx context.Context) error {
				_, err := queryIn[int](ctx, r.spare.DSN("postgres"), "SELECT pid FROM pg_locks WHERE NOT granted AND locktype = 'transactionid'")
				return err
			})
		}
		cmd.Process.Kill()
		if cmd.Wait(); cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
			t.Fatalf("the restore has ended before %q: %s", phase, said)
		}
		r.wantTrue("postgres", "SELECT NOT EXISTS (SELECT FROM pg_database WHERE datname = 'killed')")
	}
	must(t, gate, "ROLLBACK")
	if out := r.restore("killed", "--slot", want.id); !strings.Contains(out, "resuming") || strings.Contains(out, "image: ") {
		t.Errorf("the image was loaded again:\n%s", out)
	}
	r.wantState("killed", want.state)
}

var nearest = regexp.MustCompile(`The nearest that can: (.*)`)

func namesWhatIsReachable(t *testing.T, r restoring) {
	into := r.spare.DSN("reachable")
	r.wantRefusal(4, "holds all commits only up to", into, atTime(time.Now().Add(time.Hour)))
	r.wantRefusal(4, "the oldest usable image is later", into, atTime(time.Now().Add(-time.Hour)))
	r.wantRefusal(4, "the archive ends", into, "--slot", "1000000")

	good := r.commit(r.Leader(), "INSERT INTO keyless VALUES (4)")
	r.Backup(false)
	r.commit(r.Leader(), "INSERT INTO keyless VALUES (5)")
	r.Backup(false)
	slot := r.find("--limit", "1")[0].Slot
	log, err := r.Archive().Log(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range log.Objects {
		if p := o.Pieces[0]; p.After < slot && slot <= p.Last {
			defer flipLastByte(t, filepath.Join(r.BackupSource().From, o.Name))()
		}
	}
	out := r.wantRefusal(4, "damaged", into, "--latest")
	r.wantTrue("postgres", "SELECT NOT EXISTS (SELECT FROM pg_database WHERE datname ~ 'reachable|quorate')")
	r.restore("reachable", strings.Fields(nearest.FindStringSubmatch(out)[1])...)
	r.wantState("reachable", good.state)
}

func flipLastByte(t *testing.T, file string) (back func()) {
	flip := func() {
		content, err := os.ReadFile(file)
		if err == nil {
			content[len(content)-1] ^= 1
			err = errors.Join(os.Chmod(file, 0o600), os.WriteFile(file, content, 0o600))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	flip()
	return flip
}

// undo returns the file with the script for a commit.
func (r restoring) undo(args ...string) string {
	r.t.Helper()
	var said strings.Builder
	cmd := r.FromArchive(r.t.Context(), append([]string{"undo", "--scratch", r.spare.DSN("postgres")}, args...)...)
	cmd.Stderr = &said
	script, err := cmd.Output()
	file := filepath.Join(r.t.TempDir(), "undo.sql")
	if err = errors.Join(err, os.WriteFile(file, script, 0o600)); err != nil {
		r.t.Fatalf("undo %v: %v: %s", args, err, &said)
	}
	r.wantTrue("postgres", "SELECT NOT EXISTS (SELECT FROM pg_database WHERE datname ~ 'quorate')")
	return file
}

func undoesMassDelete(t *testing.T, r restoring) {
	leader := r.Leader()
	before := r.state(leader)
	r.commit(leader, "DELETE FROM customers WHERE id <= 60", "UPDATE customers SET name = upper(name) WHERE id = 61", "TRUNCATE keyless")
	r.Exec(leader, "UPDATE customers SET name = 'later' WHERE id = 61")
	r.Backup(false)
	found := r.find("--table", "public.orders", "--op", "delete", "--since", "1h")
	if len(found) != 1 || !strings.Contains(found[0].Changes(), "public.orders: 12000 deleted") {
		t.Fatalf("found %+v", found)
	}
	script := r.undo(fmt.Sprint(found[0].Slot))
	changed := r.state(leader)
	if out, err := r.Psql(leader, "-f", script); err == nil || !strings.Contains(out, "1 rows of public.customers have changed since") {
		t.Fatalf("an undo over a later update: %v: %s", err, out)
	}
	if err := compareStates(changed, r.state(leader)); err != nil {
		t.Fatalf("after an undo that has failed: %v", err)
	}
	r.Exec(leader, "UPDATE customers SET name = 'C61' WHERE id = 61")
	if out, err := r.Psql(leader, "-f", script); err != nil {
		t.Fatalf("undo: %v: %s", err, out)
	}
	if err := compareStates(before, r.state(leader)); err != nil {
		t.Fatalf("after the undo: %v", err)
	}
	r.AwaitEqual()

	ddl := r.find("--op", "ddl", "--limit", "1")[0]
	if out, err := r.FromArchive(t.Context(), "undo", fmt.Sprint(ddl.Slot), "--scratch", r.spare.DSN("postgres")).CombinedOutput(); err == nil || !strings.Contains(string(out), "it changes the schema") {
		t.Errorf("undo of %s: %v: %s", ddl.Changes(), err, out)
	}
}

func restoresAcrossFolds(t *testing.T, r restoring) {
	leader := r.Leader()
	other := r.other(leader)
	r.Exec(leader, "INSERT INTO eu.visits (n) VALUES (1), (2)")
	r.Command("shard", "create", "eu", "--schema", "eu", "--leader", other)
	r.Eventually(time.Minute, other+" leads eu", func(ctx context.Context) error {
		conn := r.Connect(other)
		defer conn.Close(ctx)
		_, err := conn.Exec(ctx, "UPDATE eu.visits SET n = id * 10")
		return err
	})
	r.Exec(leader, "INSERT INTO keyless VALUES (6)")
	r.Eventually(time.Minute, "main's row in "+other, func(ctx context.Context) error {
		_, err := queryIn[int](ctx, r.DSN(other), "SELECT n FROM keyless WHERE n = 6")
		return err
	})
	apart := r.commit(other, "INSERT INTO eu.visits (n) VALUES (3)")
	mistake := r.commit(other, "DELETE FROM eu.visits")
	r.Exec(leader, "INSERT INTO keyless VALUES (7)")
	r.Backup(false)
	if out, err := r.Psql(other, "-f", r.undo(mistake.id)); err != nil {
		t.Fatalf("undo in a shard: %v: %s", err, out)
	}
	r.Command("shard", "fold", "eu")
	folded := r.commit(r.Leader(), "UPDATE eu.visits SET n = n + 1", "ALTER TABLE eu.visits ADD note text")
	if n := query[int](r.Cluster, r.Leader(), "SELECT sum(n) FROM eu.visits"); n != 11+21+4 {
		t.Errorf("the sum after the undo is %d", n)
	}
	r.commit(r.Leader(), "DELETE FROM eu.visits WHERE n = 4")
	r.Backup(false)

	r.restore("apart", "--shard", "eu", "--before", fmt.Sprint(r.find("--shard", "eu", "--op", "delete")[0].Slot))
	r.wantState("apart", apart.state)
	r.restore("folded", atTime(folded.after))
	r.wantState("folded", folded.state)
}

func verifiesByRestoring(t *testing.T, r restoring) {
	if out, err := r.Paxosctl("verify"); err != nil {
		t.Fatalf("verify: %v: %s", err, out)
	}
	r.Backup(true)
	out, err := r.Paxosctl("backup", "verify", "--into", r.spare.DSN("postgres"))
	if err != nil || !strings.Contains(out, "rows are equal to the leader's") {
		t.Fatalf("backup verify --into: %v: %s", err, out)
	}
	if notes, _, err := r.Archive().Notes(t.Context()); err != nil || notes.Verified == nil || notes.Verified.Digests == 0 {
		t.Errorf("the note of the restore is %+v, %v", notes.Verified, err)
	}
	r.wantTrue("postgres", "SELECT NOT EXISTS (SELECT FROM pg_database WHERE datname ~ 'quorate')")
}

// foundsNewCluster takes the steps of docs/guides/backups.md, "A new cluster". The first region has lost its
// machine, so the restore has only the store; the others keep their servers.
func foundsNewCluster(t *testing.T, r restoring) {
	want := r.commit(r.Leader(), "INSERT INTO customers (name) VALUES ('last')")
	r.Backup(false)
	c, former := r.Cluster, r.Archive()
	for _, region := range c.Names {
		c.KillNow(region, sandbox.Sidecar)
	}
	c.Do("wipe r1", func(ctx context.Context) error { return c.Wipe(ctx, "r1") })
	c.AllowCopy(c.Others("r1")...)
	for _, region := range c.Others("r1") {
		if out, err := exec.Command(Daemon(t), "uninstall", "--config", c.Region(region).ConfigFile).CombinedOutput(); err != nil {
			t.Fatalf("uninstall in %s: %v: %s", region, err, out)
		}
		if err := os.RemoveAll(filepath.Join(c.Dir, region, "quorate")); err != nil {
			t.Fatal(err)
		}
		fill(t, t.Context(), c.maintenanceDSN(region), "DROP DATABASE app WITH (FORCE)", "CREATE DATABASE app")
	}
	first := &postgres.Server{BinDir: r.spare.BinDir, Dir: filepath.Join(c.desc.PostgresRoot, "r1", "postgres"), Port: c.desc.Regions[0].Ports["postgres"]}
	c.Do("initdb", first.Init)
	c.Do("start the first server", func(ctx context.Context) error {
		_, err := first.Start(ctx)
		return err
	})
	_, err := r.Restore(c.DSN("r1"), "--latest", "--roles")
	c.Do("stop the first server", func(ctx context.Context) error { return first.Stop(ctx, syscall.SIGINT) })
	if err != nil {
		t.Fatal(err)
	}
	for _, region := range c.Names {
		c.StartAgain(region)
	}
	c.AwaitEqual()
	c.Eventually(time.Minute, "the old state in a new region", func(ctx context.Context) error {
		got, err := StateOf(ctx, c.DSN("r3"))
		return errors.Join(err, compareStates(want.state, got))
	})
	c.Exec(c.Leader(), "INSERT INTO customers (name) VALUES ('new')", "INSERT INTO eu.visits (n) VALUES (0)", "DELETE FROM keyless")
	c.AwaitEqual()

	c.Backup(true)
	var status admin.BackupView
	if err := json.Unmarshal([]byte(c.ctl("backup", "status", "-o", "json")), &status); err != nil || len(status.Problems) > 0 || status.ClusterID == former.ClusterID() {
		t.Fatalf("the backups of the new cluster: %+v, %v", status, err)
	}
	want = r.commit(c.Leader(), "INSERT INTO customers (name) VALUES ('archived')")
	c.Backup(false)
	r.wantRefusal(1, "choose with --cluster-id", r.spare.DSN("successor"), "--latest")
	r.restore("successor", "--latest", "--cluster-id", status.ClusterID)
	r.wantState("successor", want.state)
	c.ctl("backup", "verify", "--cluster-id", former.ClusterID())
}
