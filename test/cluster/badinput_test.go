package cluster

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sys/unix"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
	"quorate/test/skip"
)

// Invalid settings end the program before it changes anything, and it reports all of
// them at once.
func TestBadSettings(t *testing.T) {
	run := func(t *testing.T, file string) (code int, said string) {
		t.Helper()
		var stderr strings.Builder
		cmd := exec.Command(Daemon(t), "run", "--config", file)
		cmd.Stderr = &stderr
		err := cmd.Run()
		if exit, ok := errors.AsType[*exec.ExitError](err); err != nil && !ok {
			t.Fatal(err)
		} else if ok {
			return exit.ExitCode(), stderr.String()
		}
		return 0, stderr.String()
	}
	for name, tc := range map[string]struct {
		spoil func(s *site)
		want  []string
	}{
		"missing": {
			func(s *site) { delete(s.config, "cluster"); delete(s.config, "postgres") },
			[]string{"cluster", "postgres.dsn"},
		},
		"misspelt": {
			func(s *site) { s.config["prefered_leader"] = "r1" },
			[]string{"prefered_leader", "did you mean preferred_leader?"},
		},
		"unlisted region": {
			func(s *site) { s.config["region"] = "r9" },
			[]string{"r9", "regions"},
		},
		"lease shorter than its heartbeats": {
			func(s *site) { s.config["consensus"] = map[string]any{"lease_duration": "150ms"} },
			[]string{"consensus.lease_duration"},
		},
		"PostgreSQL's own database": {
			func(s *site) {
				s.config["postgres"] = map[string]any{"dsn": "postgres://postgres@127.0.0.1:5432/postgres"}
			},
			[]string{"postgres.dsn"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, "demo", "r1", nil)
			tc.spoil(s)
			s.write()
			code, said := run(t, s.file())
			if code != 2 {
				t.Errorf("exit code %d, want 2", code)
			}
			mustHold(t, "stderr", said, tc.want...)
			for _, dir := range []string{s.dataDir(), s.logDir()} {
				if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
					t.Errorf("%s was made, though the settings are refused (%v)", dir, err)
				}
			}
		})
	}
	t.Run("no such file", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "region.yaml")
		code, said := run(t, file)
		if code != 2 {
			t.Errorf("exit code %d, want 2", code)
		}
		mustHold(t, "stderr", said, file)
	})
}

// One sidecar meets every kind of server that does not meet the requirements. Each time
// it reports how to correct the server, and takes part as soon as that is done, with
// the rows that existed before.
func TestBadServer(t *testing.T) {
	t.Parallel() // it mostly waits
	server := newServer(t, map[string]string{"wal_level": "replica"})
	admin, app := server.DSN("postgres"), server.DSN("app")
	runOn(t, app, "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1), (2)", "CREATE ROLE sidecar LOGIN REPLICATION",
		// Functions that clients create to intercept calls do not affect the sidecar.
		"CREATE SCHEMA trap",
		"CREATE FUNCTION trap.current_setting(text) RETURNS text LANGUAGE plpgsql AS $$BEGIN RAISE EXCEPTION 'fell into the trap'; END$$",
		"GRANT USAGE ON SCHEMA trap TO public",
		"ALTER DATABASE app SET search_path = trap, pg_catalog, public")
	s := newSite(t, "demo", "r1", server)
	s.config["postgres"] = map[string]any{"dsn": strings.Replace(app, "postgres@", "sidecar@", 1)}
	s.start()
	check := func(words ...string) {
		t.Helper()
		out, err := exec.Command(Daemon(t), "check", "--config", s.file()).CombinedOutput()
		if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 3 {
			t.Errorf("check ended with %v, want exit code 3", err)
		}
		mustHold(t, "check", string(out), words...)
	}
	refused := func(words ...string) {
		t.Helper()
		s.awaitComplaint(words...)
		check(words...)
		if strings.Contains(s.said(), "cluster created") {
			t.Fatal("a cluster was made on a server that cannot carry it")
		}
	}

	refused("not a superuser", "ALTER ROLE")
	// A new cluster takes the other databases of its server, but not one whose name makes it local.
	runOn(t, admin, "ALTER ROLE sidecar SUPERUSER", "CREATE DATABASE quorate_shop")
	runOn(t, server.DSN("quorate_shop"), "CREATE TABLE orders (id int)")

	// The sidecar reports all problems at once.
	refused("wal_level is replica", "remove wal_level from the server's command line, and restart the server", "database quorate_shop", "move its tables")
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := server.Stop(ctx, syscall.SIGINT); err != nil {
		t.Fatal(err)
	}
	s.awaitComplaint("connect to PostgreSQL")
	server.Settings["wal_level"] = "logical"
	if _, err := server.Start(ctx); err != nil {
		t.Fatal(err)
	}

	refused("database quorate_shop on this server holds tables", "move its tables")
	runOn(t, admin, "DROP DATABASE quorate_shop")

	s.awaitWritable()
	s.run("INSERT INTO t VALUES (3)")
	s.rows(1, 2, 3)
	if strings.Contains(s.said(), "trap") {
		t.Errorf("the sidecar ran what a client had made:\n%s", s.said())
	}
	mustHold(t, "its metrics", s.metrics(), "quorate_writable 1", "quorate_healthy 1", "quorate_applied_slot ", "quorate_chosen_slot ", "quorate_replay_lag_seconds 0")
	out, err := exec.Command(filepath.Join(Binaries(t), "paxosctl"), "version", "-o", "json", "--addr", s.admin).CombinedOutput()
	if err != nil || !strings.Contains(string(out), `"protocol": 1`) || !strings.Contains(string(out), `"postgres": "1`) {
		t.Errorf("paxosctl version: %v: %s", err, out)
	}

	// Somebody wants to use a local database later: he is told, and the region goes on.
	s.awaitGuard()
	runOn(t, admin, "CREATE DATABASE quorate_shop")
	mustRefuse(t, server.DSN("quorate_shop"), "CREATE TABLE orders (id int)", "public.orders would not be replicated: database quorate_shop is local to this server")
	s.run("INSERT INTO t VALUES (4)")
	runOn(t, admin, "DROP DATABASE quorate_shop")

	// The role loses its privileges: told at the next start at the latest. Somebody makes two
	// databases meanwhile, which do not keep the region from coming back: it replicates one, and closes the local one.
	runOn(t, app, "ALTER ROLE sidecar NOSUPERUSER")
	s.kill()
	const local = "?options=-csynchronous_commit%3Dlocal"
	for _, name := range []string{"meanwhile", "quorate_meanwhile"} {
		runOn(t, admin+local, "CREATE DATABASE "+name+" TEMPLATE template0")
		runOn(t, server.DSN(name)+local, "CREATE TABLE orders (id int PRIMARY KEY)")
	}
	s.start()
	s.awaitComplaint("not a superuser", "ALTER ROLE")
	runOn(t, admin+local, "ALTER ROLE sidecar SUPERUSER")
	s.awaitWritable()
	s.await("tells of the local database", func(st standing) bool {
		return holds(st.Health, []string{"database quorate_meanwhile", "closed to writes"})
	})
	s.run("INSERT INTO t VALUES (5)")
	s.awaitLogged("database created", "meanwhile")
	runOn(t, server.DSN("meanwhile"), "INSERT INTO orders VALUES (1)")
	s.rows(1, 2, 3, 4, 5)
}

// leaderAndFollower returns two regions, of which the first leads, with a row in table t. Each server
// has the local databases, which are empty, from before the cluster.
func leaderAndFollower(t *testing.T, local ...string) (r1, r2 *site) {
	t.Helper()
	r1, r2 = newSite(t, "demo", "r1", newServer(t, nil)), newSite(t, "demo", "r2", newServer(t, nil))
	for _, name := range local {
		runOn(t, r1.server.DSN("postgres"), "CREATE DATABASE "+name)
		runOn(t, r2.server.DSN("postgres"), "CREATE DATABASE "+name)
	}
	together(r1, r2)
	firstLeads(r1, r2)
	r2.start()
	r1.start()
	lead(t, r1, r1, r2)
	r1.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	return r1, r2
}

// The setting of the leader's server is changed so that commits could be lost. The region must
// hand leadership to one whose server meets the requirements, and may lead again when the setting
// is back.
func TestLeadersServerBecomesUnfit(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Parallel() // it mostly waits
	r1, r2 := leaderAndFollower(t)
	runOn(t, r1.server.DSN("postgres"), "ALTER SYSTEM SET full_page_writes = off", "SELECT pg_reload_conf()")
	r1.awaitComplaint("full_page_writes is off", "ALTER SYSTEM SET full_page_writes = on")
	r2.awaitWritable()
	r2.run("INSERT INTO t VALUES (2)")
	runOn(t, r1.server.DSN("postgres"), "ALTER SYSTEM RESET full_page_writes", "SELECT pg_reload_conf()")
	awaitSame(t, r1, r2)
	r1.rows(1, 2)
	stopsWithoutQuorum(t, r2, r1)
}

// Each server has the same local database. A script makes a table there that PostgreSQL does not
// report to the guard. No region stops: the table is closed to writes instead.
func TestSecondDatabaseOnTheLeadersServer(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Parallel() // it mostly waits
	r1, r2 := leaderAndFollower(t, "shop")
	for _, s := range []*site{r1, r2} {
		awaitGuardOf(t, s.server.DSN("shop"))
		runOn(t, s.server.DSN("shop"), "EXPLAIN ANALYZE CREATE TABLE orders AS SELECT 1 AS id")
	}
	for _, s := range []*site{r1, r2} {
		words := []string{"database shop on this server holds tables, which are closed to writes because it is local and not replicated"}
		s.await("tells of database shop", func(st standing) bool { return st.Healthy && holds(st.Health, words) })
		s.awaitLogged(append(words, "paxosctl database replicate")...)
		mustHold(t, "its metrics", s.metrics(), "quorate_unreplicated_databases 1")
		mustRefuse(t, s.server.DSN("shop"), "INSERT INTO orders VALUES (2)", "table public.orders is closed to writes")
		mustRefuse(t, s.server.DSN("shop"), "CREATE TABLE more (id int)", "public.more would not be replicated")
	}
	if st := r1.await("leads", func(st standing) bool { return true }); !st.Writable {
		t.Errorf("r1 has stopped because of a second database: %+v", st)
	}
	r1.run("INSERT INTO t VALUES (2)")
	awaitSame(t, r1, r2)
	r2.rows(1, 2)

	// Without a quorum the guard still comes to a new local database.
	r2.kill()
	runOn(t, r1.server.DSN("postgres")+"?synchronous_commit=local", "CREATE DATABASE quorate_late TEMPLATE template0")
	awaitGuardOf(t, r1.server.DSN("quorate_late"))
	runOn(t, r1.server.DSN("postgres")+"?synchronous_commit=local", "DROP DATABASE shop")
	r1.await("has forgotten database shop", func(st standing) bool { return !strings.Contains(st.Health, "shop") })
}

// awaitGuard waits until the sidecar has put the guard into the template of new databases.
func (s *site) awaitGuard() {
	s.t.Helper()
	awaitGuardOf(s.t, s.server.DSN("postgres"))
	awaitGuardOf(s.t, s.server.DSN("template1"))
}

func awaitGuardOf(t testing.TB, dsn string) {
	t.Helper()
	eventually.NoError(t, 30*time.Second, "the guard is in "+dsn, func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return err
		}
		defer conn.Close(context.WithoutCancel(ctx))
		return conn.QueryRow(ctx, "SELECT FROM pg_event_trigger WHERE evtname = 'quorate_guard'").Scan()
	})
}

// mustRefuse runs a statement that must fail with a message that contains words.
func mustRefuse(t testing.TB, dsn, statement, words string) {
	t.Helper()
	if failed, err := tryOn(t, dsn, asOperator, statement); failed != statement || !strings.Contains(err.Error(), words) {
		t.Errorf("%s: %v, want %q", statement, err, words)
	}
}

func TestPortInUse(t *testing.T) {
	for _, setting := range []string{"peer", "admin"} {
		t.Run(setting, func(t *testing.T) {
			s := newSite(t, "demo", "r1", nil)
			address := s.config["listen"].(map[string]any)[setting].(string)
			other, err := net.Listen("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			s.start()
			s.awaitEnd("listen."+setting, address, "address already in use", "stop it, or give listen."+setting+" another")
			if err := other.Close(); err != nil {
				t.Fatal(err)
			}
			s.start()
			// It has its ports; the next thing that it lacks is its server.
			s.awaitComplaint("connect to PostgreSQL")
		})
	}
}

// A busy port of the change feed does not stop the region: commits continue, and the
// feed starts when its port is free.
func TestFeedPortInUse(t *testing.T) {
	t.Parallel() // it mostly waits
	s := newSite(t, "demo", "r1", newServer(t, nil))
	address := freeAddress(t)
	s.config["listen"].(map[string]any)["nats"] = address
	s.config["feed"] = map[string]any{"enabled": true}
	other, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	s.start()
	s.awaitWritable()
	s.awaitLogged("change feed stopped", address, "address already in use", "stop it, or give the server another (listen.nats")
	s.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	if err := other.Close(); err != nil {
		t.Fatal(err)
	}
	eventually.NoError(t, time.Minute, "the feed's server", func(context.Context) error {
		conn, err := net.DialTimeout("tcp", address, time.Second)
		if err == nil {
			conn.Close()
		}
		return err
	})
	s.run("INSERT INTO t VALUES (2)")
	s.rows(1, 2)
}

// If data_dir cannot be written, the sidecar cannot save an identity, so it does not
// take part.
func TestReadOnlyDataDir(t *testing.T) {
	t.Parallel() // it mostly waits
	needMounts(t)
	s := newSite(t, "demo", "r1", newServer(t, nil))
	s.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	if err := os.Mkdir(s.dataDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	mount(t, "tmpfs", s.dataDir(), "tmpfs", unix.MS_RDONLY, "")
	t.Cleanup(func() {
		s.kill()
		unmount(t, s.dataDir())
	})
	s.start()
	s.awaitEnd(s.dataDir(), "read-only file system", "data_dir must be writable")
	mount(t, "tmpfs", s.dataDir(), "tmpfs", unix.MS_REMOUNT, "")
	s.start()
	s.awaitWritable()
	s.run("INSERT INTO t VALUES (2)")
	s.rows(1, 2)
}

// A sidecar of another cluster runs at the address of a peer: while the cluster is
// created, and later.
func TestAnotherClustersSidecarAtAPeersAddress(t *testing.T) {
	t.Parallel() // it mostly waits
	r1, r2 := newSite(t, "demo", "r1", newServer(t, nil)), newSite(t, "demo", "r2", newServer(t, nil))
	together(r1, r2)
	firstLeads(r1, r2)
	stranger := newSite(t, "other", "r2", newServer(t, nil))
	stranger.start()
	stranger.awaitWritable()
	stranger.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (77)")

	right := r1.config["regions"]
	r1.config["regions"] = []map[string]string{{"name": "r1", "peer": r1.peer}, {"name": "r2", "peer": stranger.peer}}
	r2.start()
	r1.start()
	r1.awaitEnd("region r2 at "+stranger.peer, `belongs to cluster "other"`, `"demo"`, "correct the addresses")
	if strings.Contains(r1.said()+r2.said(), "cluster created") {
		t.Error("a cluster was made without one of its regions")
	}
	r1.config["regions"] = right
	r1.start()
	lead(t, r1, r1, r2)
	r1.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")

	// r2's host is given to the other cluster: its sidecar must not count as r2's.
	r2.kill()
	stranger.kill()
	stranger.config["listen"] = map[string]any{"peer": r2.peer, "admin": stranger.admin}
	stranger.peer = r2.peer
	together(stranger)
	stranger.start()
	stranger.awaitWritable()
	released := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		conn, err := pgx.Connect(ctx, r1.server.DSN("app"))
		if err == nil {
			_, err = conn.Exec(ctx, "INSERT INTO t VALUES (2)")
			conn.Close(ctx)
		}
		released <- err
	}()
	r1.await("no quorum", func(st standing) bool { // a leader says so for one lease, and then steps down
		return !st.Writable && !st.Healthy && (strings.Contains(st.Health, "no quorum of regions answers") || strings.Contains(st.Health, "no leader known"))
	})
	observer, err := pgx.Connect(context.Background(), r1.server.DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	defer observer.Close(context.Background())
	eventually.NoError(t, time.Minute, "the COMMIT waits", func(ctx context.Context) error {
		var waits bool
		err := observer.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE query LIKE 'INSERT INTO t VALUES (2)%' AND wait_event = 'SyncRep')").Scan(&waits)
		if err == nil && !waits {
			err = errors.New("it does not")
		}
		return err
	})
	// Meanwhile the foreign sidecar continues to answer at the address of r2.
	r1.awaitLogged("no connection to the sidecar of another region", r2.peer, "called, but this is replica 1 of cluster", "in the caller's configuration")
	stranger.awaitLogged("refused a connection from another sidecar")
	stranger.run("INSERT INTO t VALUES (78)")
	stranger.rows(77, 78)
	select {
	case err := <-released:
		t.Errorf("a COMMIT ended, though only another cluster's sidecar was there: %v", err)
		released <- err
	default:
	}
	stranger.kill()
	r2.start()
	if err := <-released; err != nil {
		t.Logf("the COMMIT that waited ended in doubt, as it may if r2 leads now: %v", err)
		leaderOf(t, r1, r2).run("INSERT INTO t VALUES (2) ON CONFLICT DO NOTHING")
	}
	leaderOf(t, r1, r2).run("INSERT INTO t VALUES (3)")
	awaitSame(t, r1, r2)
	r1.rows(1, 2, 3)
}

// segment returns the newest file of the site's log, its content, and the position of
// its last byte that is not zero.
func (s *site) segment() (path string, content []byte, end int) {
	s.t.Helper()
	files, err := filepath.Glob(filepath.Join(s.logDir(), "*.log"))
	if err != nil || len(files) == 0 {
		s.t.Fatalf("log of %s: %v, %v", s.name, files, err)
	}
	path = files[len(files)-1]
	if content, err = os.ReadFile(path); err != nil {
		s.t.Fatal(err)
	}
	for end = len(content); end > 0 && content[end-1] == 0; end-- {
	}
	return path, content, end
}

func writeFile(t testing.TB, path string, content []byte) {
	t.Helper()
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestDamagedLog(t *testing.T) {
	t.Parallel() // it mostly waits
	s := newSite(t, "demo", "r1", newServer(t, nil))
	s.start()
	s.awaitWritable()
	s.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)")

	t.Run("torn tail", func(t *testing.T) {
		s.kill()
		path, content, end := s.segment()
		// A write of several sectors, of which only the second reached the disk. No
		// client was told that it is durable.
		const sector = 512
		at := (end/sector + 2) * sector
		for i := range sector - 4 {
			content[at+i] = byte(i) | 1
		}
		// Its stamp, which says that it was written in this life of the file.
		number := make([]byte, 16)
		binary.LittleEndian.PutUint64(number, 1)
		binary.LittleEndian.PutUint64(number[8:], uint64(at/sector))
		crc := crc32.Update(1, crc32.MakeTable(crc32.Castagnoli), number)
		binary.LittleEndian.PutUint32(content[at+sector-4:], 1<<16|uint32(uint16(crc>>16)^uint16(crc)|1))
		writeFile(t, path, content)
		s.start()
		s.awaitWritable()
		mustHold(t, "the log", s.said(), "removed an incomplete write from the end of the log", path)
		s.run("INSERT INTO t VALUES (3)")
		s.rows(1, 2, 3)
	})
	t.Run("truncated", func(t *testing.T) {
		s.kill()
		path, content, end := s.segment()
		writeFile(t, path, content[:end/2])
		s.start()
		s.awaitDamaged(filepath.Base(path), s.logDir(), fmt.Sprintf("has %d bytes", end/2), "restore the undamaged file", "move both data_dir and log.dir away")
		writeFile(t, path, content)
		s.start()
		s.awaitWritable()
		s.run("INSERT INTO t VALUES (4)")
		s.rows(1, 2, 3, 4)
	})
	t.Run("flipped bit", func(t *testing.T) {
		s.kill()
		path, content, end := s.segment()
		content[end/2] ^= 0x10
		writeFile(t, path, content)
		s.start()
		s.awaitDamaged(filepath.Base(path)+" at offset", s.logDir(), "restore the undamaged file", "move both data_dir and log.dir away")
		_, after, _ := s.segment()
		if string(after) != string(content) {
			t.Error("the damaged file was written to")
		}
		content[end/2] ^= 0x10
		writeFile(t, path, content)
		s.start()
		s.awaitWritable()
		s.run("INSERT INTO t VALUES (5)")
		s.rows(1, 2, 3, 4, 5)
	})
	t.Run("flipped bit while it runs", func(t *testing.T) {
		// The last entry is chosen once more after a crash, and is then in memory.
		s.run("CREATE TABLE here_it_rots ()", "CREATE TABLE later ()", "CREATE TABLE latest ()")
		s.kill()
		s.start()
		s.awaitWritable()
		path, content, _ := s.segment()
		at := bytes.Index(content, []byte("here_it_rots"))
		file, err := os.OpenFile(path, os.O_RDWR, 0)
		if at < 0 || err != nil {
			t.Fatalf("the statement stands at %d: %v", at, err)
		}
		defer file.Close()
		if _, err := file.WriteAt([]byte("H"), int64(at)); err != nil {
			t.Fatal(err)
		}
		out, _ := exec.Command(filepath.Join(Binaries(t), "paxosctl"), "log", "read", "--from", "1", "--limit", "1000", "--addr", s.admin).CombinedOutput()
		t.Logf("paxosctl log read said %s", out)
		s.awaitDamaged(filepath.Base(path)+" at offset", "move both data_dir and log.dir away")
		if _, err := file.WriteAt([]byte("h"), int64(at)); err != nil {
			t.Fatal(err)
		}
		s.start()
		s.awaitWritable()
		s.rows(1, 2, 3, 4, 5)
	})
	t.Run("not mounted", func(t *testing.T) {
		s.kill()
		away := s.logDir() + ".away"
		if err := os.Rename(s.logDir(), away); err != nil {
			t.Fatal(err)
		}
		s.start()
		s.awaitEnd("the log in log.dir "+s.logDir()+" is lost", "must not vote again", "Bring the log back, or move data_dir "+s.dataDir()+" away")
		if err := errors.Join(os.RemoveAll(s.logDir()), os.Rename(away, s.logDir())); err != nil {
			t.Fatal(err)
		}
		s.start()
		s.awaitWritable()
		s.run("INSERT INTO t VALUES (6)")
		s.rows(1, 2, 3, 4, 5, 6)
	})
	t.Run("read-only", func(t *testing.T) {
		needMounts(t)
		s.kill()
		mount(t, s.logDir(), s.logDir(), "", unix.MS_BIND, "")
		mounted := true
		t.Cleanup(func() {
			if mounted {
				unmount(t, s.logDir())
			}
		})
		mount(t, s.logDir(), s.logDir(), "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY, "")
		s.start()
		s.awaitEnd("slot log in "+s.logDir()+" cannot be written", "mount it read-write", "read-only file system")
		unmount(t, s.logDir())
		mounted = false
		s.start()
		s.awaitWritable()
		s.run("INSERT INTO t VALUES (7)")
		s.rows(1, 2, 3, 4, 5, 6, 7)
	})
}

func needMounts(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		skip.Because(t, skip.NoRoot, "it mounts a disk that is full or read-only")
	}
}

func unmount(t testing.TB, target string) {
	t.Helper()
	if err := unix.Unmount(target, 0); err != nil {
		t.Errorf("unmount %s: %v", target, err)
	}
}

func mount(t testing.TB, source, target, kind string, flags uintptr, data string) {
	t.Helper()
	if err := unix.Mount(source, target, kind, flags, data); err != nil {
		t.Fatalf("mount %s: %v", target, err)
	}
}

// Three regions: the leader's disk is full twice, once in the middle of a large
// transaction; later a follower's log is damaged permanently. The others continue, and
// each region recovers, either by itself or by the remedy that it reported.
func TestFullDiskAndLostLogOfOneRegion(t *testing.T) {
	needMounts(t)
	t.Parallel() // it mostly waits
	var sites []*site
	for _, name := range []string{"r1", "r2", "r3"} {
		s := newSite(t, "demo", name, newServer(t, nil))
		sites = append(sites, s)
	}
	together(sites...)
	firstLeads(sites...)
	r1, r2, r3 := sites[0], sites[1], sites[2]
	if err := os.Mkdir(r1.logDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	mount(t, "tmpfs", r1.logDir(), "tmpfs", 0, "size=3m")
	t.Cleanup(func() {
		r1.kill()
		unmount(t, r1.logDir())
	})
	for _, s := range sites {
		s.start()
	}
	lead(t, r1, sites...)
	r1.run("CREATE TABLE t (id int PRIMARY KEY, filler text)")

	// Write until r1 accepts no more. While there is still room for commits in flight
	// it hands leadership over, so that no client is left waiting.
	acked := fillDisk(t, r1, 1, 1000)
	if acked < 10 {
		t.Errorf("%d rows were acknowledged before the disk was full; that is no test", acked)
	}
	leader := leaderOf(t, r2, r3)
	acked = holdsAll(t, leader, acked)
	if n := acked + 30; fillDisk(t, leader, acked+1, n) != n {
		t.Error("the others do not continue")
	} else {
		acked = n
	}
	r1.awaitFull()
	mount(t, "tmpfs", r1.logDir(), "tmpfs", unix.MS_REMOUNT, "size=10m")
	awaitSame(t, sites...)
	holdsAll(t, r1, acked)

	// A transaction that needs more than the whole disk. Its outcome is unknown while
	// there is no room, but no other client has to wait for it.
	transfer(t, leader, r1)
	doubt := make(chan error, 1)
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	conn, err := pgx.Connect(ctx, r1.server.DSN("app"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	go func() {
		_, err := conn.Exec(ctx, "INSERT INTO t SELECT 2000 + i, (SELECT string_agg(md5(i::text || n), '') FROM generate_series(1, 3000) n) FROM generate_series(1, 200) i")
		doubt <- err
	}()
	r1.awaitFull()
	leader = leaderOf(t, r2, r3)
	leader.run("INSERT INTO t VALUES (1000, 'while the disk of r1 is full')")
	acked = holdsAll(t, leader, acked)

	// Still full at the next start, and that breaks nothing.
	r1.kill()
	r1.start()
	eventually.NoError(t, time.Minute, "r1 reports that its disk is full", func(ctx context.Context) error {
		if !r1.runs() {
			r1.awaitEnd("no room on the disk of the slot log", "free some")
			return nil
		}
		st, err := r1.status(ctx)
		if err == nil && !strings.Contains(st.Health, "is full") {
			err = fmt.Errorf("it is %+v", st)
		}
		return err
	})
	mount(t, "tmpfs", r1.logDir(), "tmpfs", unix.MS_REMOUNT, "size=128m")
	if !r1.runs() {
		r1.start()
	}
	awaitSame(t, sites...)
	holdsAll(t, r1, acked)
	err = <-doubt
	var large int
	reader, cerr := pgx.Connect(ctx, leader.server.DSN("app"))
	if cerr != nil {
		t.Fatal(cerr)
	}
	defer reader.Close(context.WithoutCancel(ctx))
	if err := reader.QueryRow(ctx, "SELECT count(*) FROM t WHERE id > 2000").Scan(&large); err != nil {
		t.Fatal(err)
	}
	if t.Logf("the large transaction: %v; %d of its rows", err, large); large != 0 && large != 200 || err == nil && large == 0 {
		t.Errorf("the large transaction ended with %v and %d rows are there", err, large)
	}

	// r3's log is damaged, and no copy of the file exists.
	leader = leaderOf(t, sites...)
	lost := r3
	if leader == r3 {
		lost = r2
	}
	before := lost.await("answers", func(standing) bool { return true })
	lost.kill()
	path, content, end := lost.segment()
	content[end/2] ^= 1
	writeFile(t, path, content)
	lost.start()
	lost.awaitDamaged(filepath.Base(path), "move both data_dir and log.dir away")
	leader.run("INSERT INTO t VALUES (1001, 'while a log is damaged')")
	for _, dir := range []string{lost.dataDir(), lost.logDir()} {
		if err := os.Rename(dir, dir+".damaged"); err != nil {
			t.Fatal(err)
		}
	}
	lost.start()
	lost.awaitEnd("no identity in the running cluster", "drop it and create it empty")
	lost.copies = 1
	runOn(t, lost.server.DSN("postgres")+"?options=-csynchronous_commit%3Dlocal", "DROP DATABASE app", "CREATE DATABASE app")
	lost.start()
	after := lost.await("follows as a new replica", func(st standing) bool { return st.State == "following" && st.Healthy })
	if after.ReplicaID == before.ReplicaID {
		t.Errorf("%s came back as replica %d, whose memory is lost", lost.name, after.ReplicaID)
	}
	leader.run("INSERT INTO t VALUES (1002, 'all again')")
	awaitSame(t, sites...)
	holdsAll(t, lost, acked)
}

// fillDisk inserts rows of 96 KB with the ids from from to to until the region refuses
// one, and returns the id of the last accepted row. The only accepted reason is that
// the region does not take writes.
func fillDisk(t testing.TB, s *site, from, to int) int {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn, err := pgx.Connect(ctx, s.server.DSN("app"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	for id := from; id <= to; id++ {
		// The sites' log files are a 64th of the usual size. At full speed the last one would be full
		// before a region looks for room, which it does every 100 ms.
		time.Sleep(20 * time.Millisecond)
		_, err := conn.Exec(ctx, "INSERT INTO t SELECT $1::int, string_agg(md5($1::int::text || n), '') FROM generate_series(1, 3000) n", id)
		var pg *pgconn.PgError
		switch {
		case Refused(err) || errors.As(err, &pg) && pg.Code == "57P01": // ended by the sidecar
			t.Logf("row %d: %v", id, err)
			return id - 1
		case err != nil:
			t.Fatalf("row %d: %v", id, err)
		}
	}
	return to
}

// awaitDamaged waits until the site stands still because its log is damaged, checks what
// it says of that, and ends it.
func (s *site) awaitDamaged(words ...string) {
	s.t.Helper()
	st := s.await("stands still", func(st standing) bool { return st.State == "stopped" })
	mustHold(s.t, "the health of the damaged region", st.Health, append(words, "slot log is damaged")...)
	mustHold(s.t, "its metrics", s.metrics(), "quorate_log_damaged 1")
	s.kill()
}

// awaitFull waits until the site reports that its disk is full, and what to do.
func (s *site) awaitFull() {
	s.t.Helper()
	words := []string{"the disk of log.dir " + s.logDir() + " is full", "are free there", "continues by itself"}
	s.await("its disk is full", func(st standing) bool { return !st.Healthy && !st.Writable && holds(st.Health, words) })
	s.awaitLogged("log disk is full", "free some")
}

// holdsAll fails the test unless ids 1 to n exist. It returns the highest id below
// 1000, because the write whose outcome is unknown may exist too.
func holdsAll(t testing.TB, s *site, n int) int {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn, err := pgx.Connect(ctx, s.server.DSN("app"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	var count, highest int
	if err := conn.QueryRow(ctx, "SELECT count(*), max(id) FROM t WHERE id < 1000").Scan(&count, &highest); err != nil {
		t.Fatal(err)
	}
	if count != highest || count < n || count > n+1 {
		t.Errorf("%s holds %d rows up to id %d; %d were acknowledged", s.name, count, highest, n)
	}
	return count
}
