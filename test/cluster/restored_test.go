package cluster

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres"
)

// TestBeginsWithARestoredDatabase makes new clusters of what was saved of an old one: a dump
// with schema quorate, as earlier versions gave, and a physical backup. Both hold the old cluster's state.
func TestBeginsWithARestoredDatabase(t *testing.T) {
	t.Parallel() // it mostly waits
	old := newSite(t, "demo", "r1", newServer(t, nil))
	old.start()
	old.awaitWritable()
	old.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)", "SELECT quorate.before_pg_upgrade()")
	for name, restore := range map[string]func(*testing.T, *postgres.Server){
		"dump": func(t *testing.T, to *postgres.Server) {
			file := filepath.Join(t.TempDir(), "dump")
			for _, args := range [][]string{
				{"pg_dump", "-Fc", "-f", file, old.server.DSN("app")},
				{"pg_restore", "--exit-on-error", "-d", to.DSN("app"), file},
			} {
				if out, err := exec.Command(filepath.Join(to.BinDir, args[0]), args[1:]...).CombinedOutput(); err != nil {
					t.Fatalf("%s: %v\n%s", args[0], err, out)
				}
			}
		},
		"backup": func(t *testing.T, to *postgres.Server) {
			restoreBackup(t, old.server, to)
			promote(t, to)
		},
	} {
		t.Run(name, func(t *testing.T) {
			next := newSite(t, "demo", "r2", newServer(t, nil))
			restore(t, next.server)
			next.write()
			told, err := exec.Command(Daemon(t), "check", "--config", next.file()).CombinedOutput()
			if err != nil {
				t.Errorf("quorate check: %v", err)
			}
			mustHold(t, "quorate check", string(told), "a new cluster can begin with this database")
			next.start()
			next.awaitWritable()
			next.run("INSERT INTO t VALUES (2)")
			next.rows(1, 2)
		})
	}
}

// restoreBackup replaces a server's directory by a backup of another, which it starts in recovery.
func restoreBackup(t *testing.T, from, to *postgres.Server) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := to.Stop(ctx, syscall.SIGQUIT)
	if err == nil {
		err = os.RemoveAll(to.DataDir())
	}
	if err == nil {
		err = to.InitFrom(ctx, from)
	}
	if err == nil {
		_, err = to.Start(ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func promote(t *testing.T, s *postgres.Server) {
	t.Helper()
	if err := s.Run(t.Context(), "pg_ctl", "promote", "-w", "-D", s.DataDir()); err != nil {
		t.Fatal(err)
	}
}

// TestBackupOfAnotherRegion restores a physical backup of the leader into another region's
// server: that is seeded again, as with a backup of its own.
func TestBackupOfAnotherRegion(t *testing.T) {
	t.Parallel() // it mostly waits
	a, b := leaderAndFollower(t)
	awaitSame(t, a, b)
	b.copies = 1
	restoreBackup(t, a.server, b.server)
	b.awaitComplaint("promote it")
	promote(t, b.server)
	b.awaitLogged("a backup of region r1 was restored into the server")
	a.run("INSERT INTO t VALUES (2)")
	awaitSame(t, a, b)
	b.rows(1, 2)
}
