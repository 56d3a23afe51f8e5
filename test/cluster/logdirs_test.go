package cluster

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/eventually"
)

// newSiteOnTwoDisks starts a region whose log has two directories, and returns them too.
func newSiteOnTwoDisks(t *testing.T) (s *site, dirs []string) {
	t.Helper()
	s = newSite(t, "demo", "r1", newServer(t, nil))
	dirs = []string{filepath.Join(s.dir, "disk1"), filepath.Join(s.dir, "disk2")}
	s.config["log"] = map[string]any{"dirs": dirs, "segment_bytes": 1 << 20}
	s.start()
	s.awaitWritable()
	return s, dirs
}

// TestLostLogDirectory starts a sidecar without one of two directories of log.dirs. If
// its group does not live in the missing one, the region continues; otherwise it does
// not vote. In neither case is an empty log created.
func TestLostLogDirectory(t *testing.T) {
	t.Parallel() // it mostly waits
	s, dirs := newSiteOnTwoDisks(t)
	s.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
	away := func(dir string) (back func()) {
		t.Helper()
		s.kill()
		if err := os.Rename(dir, dir+".away"); err != nil {
			t.Fatal(err)
		}
		if err := os.Mkdir(dir, 0o700); err != nil { // as if it were not mounted
			t.Fatal(err)
		}
		return func() {
			t.Helper()
			s.kill()
			if err := os.Remove(dir + "/LOCK"); err != nil && !os.IsNotExist(err) {
				t.Fatal(err)
			}
			if err := os.Remove(dir); err != nil {
				t.Fatalf("something was begun in a directory that was not mounted: %v", err)
			}
			if err := os.Rename(dir+".away", dir); err != nil {
				t.Fatal(err)
			}
		}
	}

	back := away(dirs[1])
	s.start()
	s.awaitWritable()
	s.awaitLogged("slot log directory lost", dirs[1])
	s.run("INSERT INTO t VALUES (2)")
	back()

	back = away(dirs[0])
	s.start()
	s.awaitEnd("log directory "+dirs[0]+" is lost", "mount it, or restore its files, and restart")
	back()

	s.start()
	s.awaitWritable()
	s.run("INSERT INTO t VALUES (3)")
	s.rows(1, 2, 3)
	s.kill()

	// The one in which no group lives may go for good.
	s.config["log"] = map[string]any{"dirs": dirs[:1], "segment_bytes": 1 << 20}
	s.start()
	s.awaitWritable()
	s.rows(1, 2, 3)
}

// TestLogDirectoryPutBack puts back one of two directories of log.dirs, in which a shard beside
// main has its log. What the replica has promised since is forgotten, so it must not vote
// again, although main's log and data_dir are as they were.
func TestLogDirectoryPutBack(t *testing.T) {
	t.Parallel() // it mostly waits
	s, dirs := newSiteOnTwoDisks(t)
	s.run("CREATE SCHEMA eu", "CREATE TABLE eu.orders (id int PRIMARY KEY)")
	if out, err := exec.Command(filepath.Join(Binaries(t), "paxosctl"), "shard", "create", "eu", "--schema", "eu", "--leader", "r1", "--addr", s.admin).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	s.run("INSERT INTO eu.orders VALUES (1)")
	s.kill()
	copied := filepath.Join(s.dir, "copy")
	if err := os.CopyFS(copied, os.DirFS(dirs[1])); err != nil {
		t.Fatal(err)
	}
	s.start()
	eventually.NoError(t, time.Minute, "the shard is led again", func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, s.server.DSN("app"))
		if err != nil {
			return err
		}
		defer conn.Close(context.WithoutCancel(ctx))
		_, err = conn.Exec(ctx, "INSERT INTO eu.orders VALUES (2)")
		return err
	})
	s.kill()
	s.start() // which records how much there is
	s.awaitWritable()
	s.kill()
	if err := os.Rename(dirs[1], dirs[1]+".newest"); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(copied, dirs[1]); err != nil {
		t.Fatal(err)
	}
	s.start()
	s.awaitEnd("disk was restored to an earlier state", "directory 2", "restore the latest content")
}
