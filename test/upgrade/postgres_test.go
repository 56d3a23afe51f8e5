package upgrade

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/pgversion"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/admin"
	"quorate/test/checkout"
	"quorate/test/cluster"
	"quorate/test/skip"
)

// newerPostgres returns the directory of the programs of PostgreSQL 17, or 18 if the machine has
// 17 itself.
func newerPostgres(ctx context.Context, t *testing.T) (bin string, major int) {
	t.Helper()
	postgrestest.SkipIfShort(t)
	installed, err := postgres.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	version, err := exec.CommandContext(ctx, filepath.Join(installed, "postgres"), "--version").Output()
	if err != nil {
		t.Fatal(err)
	}
	major = max(17, pgversion.Major(strings.TrimPrefix(string(version), "postgres (PostgreSQL) "))+1)
	if major > 18 {
		skip.Because(t, skip.OtherVersion, "none is known that is newer than %s", version)
	}
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	fetch := exec.CommandContext(ctx, filepath.Join(root, "test", "versions", "fetch.sh"), fmt.Sprint(major))
	var complaint strings.Builder
	fetch.Stderr = &complaint
	dir, err := fetch.Output()
	if fetch.ProcessState.ExitCode() == 3 {
		skip.Because(t, skip.NoProgram, "%s", &complaint)
	} else if err != nil {
		t.Fatalf("install PostgreSQL %d: %v\n%s", major, err, &complaint)
	}
	return strings.TrimSpace(string(dir)), major
}

// The servers of a cluster are replaced by those of a newer major version, region by region and
// the leader last, as docs/guides/maintenance.md says, while clients write. In every mix of versions the
// regions are equal, also by what paxosctl verify compares, and hold each acknowledged commit.
func TestUpgradePostgres(t *testing.T) {
	bin, major := newerPostgres(t.Context(), t)
	programs := cluster.Binaries(t)
	ctx, cancel := context.WithTimeout(t.Context(), clusterWithin)
	defer cancel()
	// The directory of one version's programs would be wrong for the other.
	c := cluster.Start(t, cluster.Options{Regions: 3, Settings: map[string]string{"postgres.bin_dir": `""`}})
	paxosctl := func(args ...string) {
		t.Helper()
		if out, err := exec.CommandContext(ctx, filepath.Join(programs, "paxosctl"), append(args, "--dir", c.Dir)...).CombinedOutput(); err != nil {
			t.Fatalf("paxosctl %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
	c.Exec(c.Leader(), "CREATE EXTENSION citext", "CREATE EXTENSION hstore", "CREATE ROLE reader",
		"CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, customer citext NOT NULL, tags hstore)",
		"CREATE INDEX ON orders (customer)", "CREATE VIEW customers AS SELECT customer, count(*) FROM orders GROUP BY customer",
		"CREATE VIEW listed AS VALUES (1, 'a'), (2, 'b')", "CREATE DOMAIN known AS text NOT NULL", "GRANT SELECT ON orders TO reader")
	c.Exec(c.Leader(), "CREATE ROLE alice SUPERUSER; CREATE ROLE clerk; SET ROLE alice; GRANT reader TO clerk; RESET ROLE")
	cluster.AppenderSchema(c, c.Leader())
	writers := cluster.StartAppender(c, 2)
	defer writers.Stop()

	order := append(c.Others(c.Leader()), c.Leader())
	for _, region := range order {
		if region == c.Leader() {
			paxosctl("leader", "transfer", "--to", order[0])
		}
		c.AllowCopy(region)
		c.ReplaceServer(ctx, region, bin, func(server *postgres.Server, old string) error {
			writers.AwaitProgress(t, 20, time.Minute) // Writes do not wait for the server to return.
			return cluster.StartEmpty(ctx)(server, old)
		})
		awaitWell(c, region, admin.StateFollowing)
		writers.AwaitProgress(t, 100, time.Minute)
		c.Exec(c.Leader(), fmt.Sprintf("CREATE TABLE upgraded_%s (id int PRIMARY KEY, name text NOT NULL)", region),
			"INSERT INTO orders (customer, tags) SELECT 'New', hstore('n', n::text) FROM generate_series(1, 100) n")
		paxosctl("verify")
	}
	writers.Stop()
	c.AwaitEqual()
	writers.Check(t)
	t.Logf("the longest pause of writes: %v", writers.Gap())
	for _, region := range c.Names {
		if have := pgversion.Major(c.Connect(region).PgConn().ParameterStatus("server_version")); have != major {
			t.Errorf("%s has PostgreSQL %d, want %d", region, have, major)
		}
		var member bool
		if err := c.Connect(region).QueryRow(ctx, "SELECT pg_has_role('clerk', 'reader', 'USAGE')").Scan(&member); err != nil || !member {
			t.Errorf("%s has lost a membership: %v", region, err)
		}
	}

	// An old server still catches up from the log. The way back ends when it needs a copy, which only an old one could give.
	last := c.Others(c.Leader())[0]
	putBack(t, c, last)
	awaitWell(c, last, admin.StateFollowing)
	c.AwaitEqual()
	c.KillNow(last, sandbox.Sidecar)
	conn := c.Connect(last)
	c.Eventually(time.Minute, "the loss of its replication slot", func(ctx context.Context) error {
		_, err := conn.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
		return err
	})
	c.KillNow(last, sandbox.Postgres) // a follower whose server has run on would only get a new slot
	c.AllowCopy(last)
	c.StartAgain(last)
	c.Eventually(time.Minute, "HEALTH says that nothing can seed the old server", func(context.Context) error {
		if s := c.Region(last); s.State != admin.StateSeeding || !strings.Contains(s.Health, "upgrade this one first") {
			return fmt.Errorf("it is %s: %s", s.State, s.Health)
		}
		return nil
	})
}

// While major versions are mixed, the older one takes over, although the preferred region has the newer one. And
// that region can go back to its old server, as docs/guides/maintenance.md says.
func TestMixedPostgres(t *testing.T) {
	bin, major := newerPostgres(t.Context(), t)
	ctx, cancel := context.WithTimeout(t.Context(), clusterWithin)
	defer cancel()
	// The older regions are ahead in an election by two thirds of the lease.
	c := cluster.Start(t, cluster.Options{Regions: 3, Settings: map[string]string{"postgres.bin_dir": `""`, "consensus.lease_duration": "6s"}})
	c.HandOver("r2")
	c.Exec("r2", "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	c.AllowCopy("r1")
	c.ReplaceServer(ctx, "r1", bin, cluster.StartEmpty(ctx))
	awaitWell(c, "r1", admin.StateFollowing)
	c.AwaitEqual()

	c.KillNow("r2", sandbox.Sidecar)
	if leader := c.Leader("r1", "r3"); leader != "r3" {
		t.Fatalf("%s is elected", leader)
	}
	c.StartAgain("r2")
	awaitWell(c, "r2", admin.StateFollowing)
	c.Exec("r3", "INSERT INTO t VALUES (2)")
	c.AwaitEqual()
	if err := syscall.Kill(c.Region("r3").SidecarPID, syscall.SIGTERM); err != nil {
		t.Fatalf("end the sidecar: %v", err)
	}
	if leader := c.Leader("r1", "r2"); leader != "r2" {
		t.Fatalf("a sidecar that stops hands over to %s", leader)
	}
	c.Eventually(time.Minute, "the end of the sidecar", func(context.Context) error {
		if c.Region("r3").SidecarPID != 0 {
			return errors.New("it runs on")
		}
		return nil
	})
	c.StartAgain("r3")

	// A transfer to the newer version is allowed, and what is committed there comes back too.
	c.HandOver("r1")
	c.Exec("r1", "INSERT INTO t VALUES (3)")
	c.HandOver("r2")
	putBack(t, c, "r1")
	c.Exec("r2", "INSERT INTO t VALUES (4)")
	awaitWell(c, "r1", admin.StateFollowing)
	c.AwaitEqual()
	var rows int
	conn := c.Connect("r1")
	if err := conn.QueryRow(ctx, "SELECT count(*) FROM t").Scan(&rows); err != nil || rows != 4 {
		t.Errorf("%d rows, want 4: %v", rows, err)
	}
	if have := pgversion.Major(conn.PgConn().ParameterStatus("server_version")); have >= major {
		t.Errorf("r1 still has PostgreSQL %d", have)
	}
}

// putBack undoes ReplaceServer: the region gets its old server again.
func putBack(t *testing.T, c *cluster.Cluster, region string) {
	t.Helper()
	c.Do("stop the server of "+region, func(ctx context.Context) error { return c.StopPostgres(ctx, region, syscall.SIGINT) })
	data := c.Region(region).DataDirs["postgres"]
	if err := errors.Join(os.Rename(data, data+".new"), os.Rename(data+".old", data)); err != nil {
		t.Fatal(err)
	}
	c.StartAgain(region)
}

// The only database of a cluster is kept through pg_upgrade, and takes writes again.
func TestPgUpgradeOfTheOnlyDatabase(t *testing.T) {
	bin, major := newerPostgres(t.Context(), t)
	ctx, cancel := context.WithTimeout(t.Context(), clusterWithin)
	defer cancel()
	none := 0
	c := cluster.Start(t, cluster.Options{Regions: 3, Witnesses: []string{"r2", "r3"}, Durability: &none, Settings: map[string]string{"postgres.bin_dir": `""`}})
	c.Exec("r1", "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t SELECT generate_series(1, 1000)")
	if err := syscall.Kill(c.Region("r1").SidecarPID, syscall.SIGTERM); err != nil {
		t.Fatalf("end the sidecar: %v", err)
	}
	c.Eventually(time.Minute, "the end of the sidecar", func(context.Context) error {
		if c.Region("r1").SidecarPID != 0 {
			return errors.New("it runs on")
		}
		return nil
	})
	c.Exec("r1", "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots") // refused by pg_upgrade of 17 and newer
	// PostgreSQL 15.20 keeps this option on every column, and releases that appeared before it refuse to take it over.
	c.Exec("r1", "SET synchronous_commit = local", "UPDATE pg_attribute SET attoptions = NULL WHERE attoptions::text LIKE '{pg_attver=%}'")
	c.ReplaceServer(ctx, "r1", bin, func(server *postgres.Server, old string) error {
		installed, err := postgres.BinDir()
		if err == nil && major == 18 { // the first whose initdb turns them on
			err = server.Run(ctx, "pg_checksums", "--disable", "-D", server.DataDir())
		}
		if err != nil {
			return err
		}
		upgrade := func() error {
			return server.Run(ctx, "pg_upgrade", "--link", "-U", "postgres", "-b", installed, "-B", bin, "-d", old, "-D", server.DataDir())
		}
		if err := upgrade(); err == nil || !strings.Contains(err.Error(), "reg* data types") {
			return fmt.Errorf("pg_upgrade has not refused the hidden schema in its checks: %v", err)
		}
		if err := beforePgUpgrade(ctx, &postgres.Server{BinDir: installed, Dir: server.Dir, Port: server.Port}, old); err != nil {
			return err
		}
		if err := upgrade(); err != nil {
			return err
		}
		_, err = server.Start(ctx)
		return err
	})
	c.StartAgain("r1")
	awaitWell(c, "r1", admin.StateLeading)
	c.Exec("r1", "INSERT INTO t VALUES (1001)")
	var rows int
	if err := c.Connect("r1").QueryRow(ctx, "SELECT count(*) FROM t").Scan(&rows); err != nil || rows != 1001 {
		t.Errorf("%d rows, want 1001: %v", rows, err)
	}
	requireNothingOfQuorate(t, filepath.Join(bin, "pg_dump"), c.DSN("r1"))
}

// beforePgUpgrade starts the old server once more, for the step that the operator has forgotten.
func beforePgUpgrade(ctx context.Context, s *postgres.Server, data string) error {
	port := fmt.Sprint(s.Port)
	options := fmt.Sprintf("-p %s -k %s -c listen_addresses= -c wal_level=logical", port, s.Dir)
	if err := s.Run(ctx, "pg_ctl", "start", "-w", "-D", data, "-l", filepath.Join(s.Dir, "old.log"), "-o", options); err != nil {
		return err
	}
	return errors.Join(s.Run(ctx, "psql", "-h", s.Dir, "-p", port, "-U", "postgres", "-d", "app", "-c", "SELECT quorate.before_pg_upgrade()"),
		s.Run(context.WithoutCancel(ctx), "pg_ctl", "stop", "-w", "-D", data))
}

// A new server whose database will be replaced takes no writes: they would be acknowledged, and
// lost with it. Where no other region has a database, it stays like that, and HEALTH says why.
func TestEmptyServerTakesNoWrites(t *testing.T) {
	postgrestest.SkipIfShort(t)
	installed, err := postgres.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), clusterWithin)
	defer cancel()
	none := 0
	c := cluster.Start(t, cluster.Options{Regions: 3, Witnesses: []string{"r2", "r3"}, Durability: &none})
	c.Exec("r1", "CREATE TABLE t (id int PRIMARY KEY)")
	c.AllowCopy("r1") // It needs one, and gets none.
	c.ReplaceServer(ctx, "r1", installed, cluster.StartEmpty(ctx))
	c.Eventually(30*time.Second, "HEALTH says that nothing can seed r1", func(context.Context) error {
		if s := c.Region("r1"); s.State != admin.StateSeeding || !strings.Contains(s.Health, "no other region has a database: restore") {
			return fmt.Errorf("it is %s: %s", s.State, s.Health)
		}
		return nil
	})
	if conn, err := pgx.Connect(ctx, c.DSN("r1")); !pgserver.IsCode(err, "55000") {
		if err == nil {
			conn.Close(ctx)
		}
		t.Errorf("a client was not refused: %v", err)
	}
}

// awaitWell waits until a region is in a state, and nothing is wrong with it.
func awaitWell(c *cluster.Cluster, region, state string) {
	c.Eventually(2*time.Minute, region+" on the new server", func(context.Context) error {
		if s := c.Region(region); s.State != state || s.Health != "ok" {
			return fmt.Errorf("it is %s: %s", s.State, s.Health)
		}
		return nil
	})
}
