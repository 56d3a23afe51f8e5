package cluster

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestIndexBeyondTheBoundOfMemory: replay and a restore stop and name what to raise, and go on when it is raised.
// No region takes a new copy.
func TestIndexBeyondTheBoundOfMemory(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, Backup: true, SteadyLeader: true, Settings: map[string]string{"replay.index_memory_max": "99MiB"}})
	leader := c.Leader()
	c.Exec(leader, postgrestest.CreateNeedy, "CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1), (2)")
	c.Backup(true)
	c.AllowStop(c.Others(leader)...)
	c.Exec(leader, "SET maintenance_work_mem = '100MB'; CREATE INDEX t_needy ON t (needy(id, 100))")

	for _, region := range c.Others(leader) {
		c.Eventually(time.Minute, "a stop that names the setting", func(context.Context) error {
			if health := c.Region(region).Health; !strings.Contains(health, "raise replay.index_memory_max") {
				return fmt.Errorf("HEALTH of %s: %s", region, health)
			}
			return nil
		})
	}
	for _, region := range c.Others(leader) {
		file := c.Region(region).ConfigFile
		text, err := os.ReadFile(file)
		if err == nil {
			err = os.WriteFile(file, bytes.ReplaceAll(text, []byte("99MiB"), []byte("100MiB")), 0o644)
		}
		if err != nil {
			t.Fatal(err)
		}
		c.KillNow(region, sandbox.Sidecar)
		c.StartAgain(region)
		c.AwaitEqual(leader, region)
		if n := query[int](c, region, "SELECT count(*)::int FROM pg_indexes WHERE indexname = 't_needy'"); n != 1 {
			t.Errorf("%s lacks the index", region)
		}
	}

	c.Backup(false)
	into := Spare(t).DSN("restored")
	if out, err := c.Restore(into, "--latest", "--index-memory-max=99MiB"); err == nil || !strings.Contains(out, "raise --index-memory-max") {
		t.Fatalf("the restore with too low a bound: got %v, want an error that names the flag:\n%s", err, out)
	}
	if out, err := c.Restore(into, "--latest"); strings.Contains(out, "is left out") {
		t.Errorf("the restore misses something that the application never had:\n%s", out)
	} else if err != nil {
		t.Error(err)
	}
}
