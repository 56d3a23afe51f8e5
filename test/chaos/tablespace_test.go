package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
	"quorate/test/skip"
)

// The leader's WAL and data directory work, and the disk of one tablespace hangs. Later it takes no files.
func TestHangingTablespace(t *testing.T) {
	t.Parallel()
	postgrestest.SkipIfShort(t)
	if os.Getuid() != 0 {
		skip.Because(t, skip.NoRoot, "only root can mount and freeze a file system")
	}
	c := cluster.Start(t, cluster.Options{Regions: 3, OnDisk: true, Settings: map[string]string{"stall_timeout": "4500ms"}})
	old := c.Leader()
	var others []string
	for _, name := range c.Names {
		if name != old {
			others = append(others, name)
		}
	}
	data := c.Region(old).DataDirs["postgres"]
	dir := data + "-tablespace"
	var owner unix.Stat_t
	if err := errors.Join(unix.Stat(data, &owner), os.Mkdir(dir, 0o700), os.Chown(dir, int(owner.Uid), int(owner.Gid))); err != nil {
		t.Fatal(err)
	}
	disk := moveToVolume(t, dir)
	c.Exec(old, "CREATE TABLESPACE apart LOCATION '"+dir+"'", "CREATE TABLE t (id int PRIMARY KEY) TABLESPACE apart", "INSERT INTO t VALUES (1)")

	thaw, err := disk.freeze()
	if err != nil {
		t.Fatal(err)
	}
	says := func(stalled bool) func(context.Context) error {
		return func(context.Context) error {
			if r := c.Region(old); r.Healthy == stalled || strings.Contains(r.Health, "a tablespace of its PostgreSQL has completed no write") != stalled {
				return fmt.Errorf("%s says: %s", old, r.Health)
			}
			return nil
		}
	}
	c.Eventually(time.Minute, "HEALTH names the tablespace", says(true))
	c.Exec(c.Leader(others...), "INSERT INTO t VALUES (2)")
	if err := thaw(); err != nil {
		t.Fatal(err)
	}
	c.Eventually(time.Minute, "the region is well again", says(false))

	// To the server, this is the same as a file system that has become read-only.
	temporary, err := filepath.Glob(filepath.Join(dir, "PG_*", "pgsql_tmp"))
	if err != nil || len(temporary) != 1 {
		t.Fatalf("the tablespace's directories of temporary files are %q: %v", temporary, err)
	}
	// A file system that becomes read-only during an attempt keeps that attempt's file, which proves nothing about the next.
	var pid int
	if err := c.Connect(old).QueryRow(t.Context(), "SELECT pid FROM pg_stat_activity WHERE application_name = 'quorate storage'").Scan(&pid); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(temporary[0], fmt.Sprintf("pgsql_tmp%d.0", pid)), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, mode := range []os.FileMode{0o500, 0o700} {
		if err := os.Chmod(temporary[0], mode); err != nil {
			t.Fatal(err)
		}
		c.Eventually(time.Minute, fmt.Sprintf("HEALTH follows a tablespace with mode %o", mode), says(mode == 0o500))
	}
}
