package cluster

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/status/admin"
)

// TestShardCommands runs several commands for one shard at a time, of which one is killed, and
// commands that cannot be carried out: these must say what to do.
func TestShardCommands(t *testing.T) {
	postgrestest.SkipIfShort(t)
	c, writes := startWithShard(t)
	t.Run("two at once", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "steps")
		run := func() int {
			_, result, code := c.migrate(t, "sh", "-c", "echo begins >>"+file+"; sleep 2; until [ -e "+file+".refused ]; do sleep 0.1; done; echo ends >>"+file)
			if code != 0 || result.FoldPauseMS == nil || result.UnfoldPauseMS == nil {
				t.Errorf("exit code %d, %+v", code, result)
			}
			return code
		}
		var both sync.WaitGroup
		both.Go(func() { run() })
		c.Eventually(time.Minute, "the first one runs", func(context.Context) error { _, err := os.Stat(file); return err })
		both.Go(func() { run() })
		for _, step := range []string{"fold", "unfold"} {
			if out, err := c.Paxosctl("shard", step, "eu"); err == nil || !strings.Contains(out, "has been migrating it for") {
				t.Errorf("%s during a migration: %v, %s", step, err, out)
			}
		}
		if err := os.WriteFile(file+".refused", nil, 0o644); err != nil {
			t.Error(err)
		}
		both.Wait()
		if steps, err := os.ReadFile(file); string(steps) != "begins\nends\nbegins\nends\n" {
			t.Errorf("%s%v", steps, err)
		}
		writes(t)
	})
	t.Run("two folds at once", func(t *testing.T) {
		var said [2]string
		var both sync.WaitGroup
		for i := range said {
			both.Go(func() { said[i], _ = c.Paxosctl("shard", "fold", "eu") })
		}
		both.Wait()
		if all := said[0] + said[1]; !strings.Contains(all, "shard eu is folded;") || !strings.Contains(all, "shard eu is folded already") {
			t.Errorf("%q", said)
		}
		if out, err := c.Paxosctl("shard", "unfold", "eu"); err != nil {
			t.Errorf("%v: %s", err, out)
		}
	})
	t.Run("killed with SIGKILL", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "begun")
		cmd := exec.Command(filepath.Join(Binaries(t), "paxosctl"), "shard", "migrate", "eu", "--dir", c.Dir, "--", "sh", "-c", "touch "+file+"; sleep 1")
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		c.Eventually(time.Minute, "the migration runs", func(context.Context) error { _, err := os.Stat(file); return err })
		if err := cmd.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		_ = cmd.Wait() // killed
		begun := time.Now()
		if out, result, code := c.migrate(t, "true"); code != 0 || result.FoldPauseMS != nil {
			t.Errorf("exit code %d, %+v, %s", code, result, out)
		}
		measured(t, "the wait of the next migration", time.Since(begun), admin.ClaimLasts+5*time.Second)
		if out, err := c.Paxosctl("shard", "unfold", "eu"); err != nil {
			t.Errorf("%v: %s", err, out)
		}
		writes(t)
	})
	t.Run("what is wrong is said", func(t *testing.T) {
		c.Exec(c.Leader(), `CREATE SCHEMA "Far ""East"""`, `CREATE TABLE "Far ""East"""."a table" (id int PRIMARY KEY)`, "CREATE SCHEMA asia", "CREATE TABLE asia.orders (id int PRIMARY KEY REFERENCES \"Far \"\"East\"\"\".\"a table\")")
		for _, tc := range []struct{ args, says string }{
			{"create far|--schema|Far \"East\"|--leader|r3", "foreign key orders_id_fkey joins asia.orders (shard main) and \"Far \"\"East\"\"\".\"a table\" (shard far). Drop that, or keep both in one shard\nOnce that is solved, run: paxosctl shard unfold --dir=" + c.Dir + " far"},
			{"create far|--schema|asia|--leader|r3", "there is a shard far already"},
			{"create Far|--schema|asia|--leader|r3", "a letter first"},
			{"create main|--schema|asia|--leader|r3", "choose another name"},
			{"create asia|--schema|asia|--leader|r9", "choose one of r1, r2, r3"},
			{"create asia|--schema|eu|--leader|r3", "belongs to shard eu already"},
			{"create asia|--schema|none|--leader|r3", "create it first"},
			{"create asia|--schema|asia", "--schema and --leader are needed"},
			{"fold asia", "paxosctl shard list --dir=" + c.Dir + " names them"}, {"unfold main", "main always has a log of its own"}, {"fold far", "is folded already"}, {"unfold eu", "has a log of its own already"},
		} {
			step, rest, _ := strings.Cut(tc.args, " ")
			if out, err := c.Paxosctl(append([]string{"shard", step}, strings.Split(rest, "|")...)...); err == nil || !strings.Contains(out, tc.says) {
				t.Errorf("%s: %v, %s; want %q", tc.args, err, out, tc.says)
			}
		}
		c.Exec(c.Leader(), "DROP TABLE asia.orders")
		if out, err := c.Paxosctl("shard", "unfold", "far"); err != nil {
			t.Errorf("%v: %s", err, out)
		}
		c.awaitAnswer(t, "r3", "SELECT quorate.gate('far')", "far") // another region may lead it first
		c.Exec("r3", `INSERT INTO "Far ""East"""."a table" VALUES (1)`)
		c.KillNow("r3", sandbox.Both)
		if out, err := c.Paxosctl("shard", "create", "asia", "--schema", "asia", "--leader", "r3"); err != nil || !strings.Contains(out, "shard asia has a log of its own") {
			t.Errorf("create a shard while a region is down: %v, %s", err, out)
		}
		if out, err := c.Paxosctl("shard", "fold", "far"); err != nil {
			t.Errorf("fold the shard of a region that is down: %v, %s", err, out)
		}
		c.StartAgain("r3")
	})
}
