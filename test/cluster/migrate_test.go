package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// startWithShard starts three regions: r1 leads main, and r2 shard eu with a table eu.orders.
// writes checks that every region says so, and writes there.
func startWithShard(t *testing.T) (c *Cluster, writes func(t *testing.T)) {
	c = Start(t, Options{Regions: 3})
	if c.Leader() != "r1" {
		c.HandOver("r1")
	}
	for range 2 { // the second time it is there
		if out, err := c.Paxosctl("dev", "up", "--shard", "eu:r2"); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	if out, result, code := c.migrate(t, "psql", "-qX", "-c", "CREATE TABLE eu.orders (id int PRIMARY KEY)"); code != 0 {
		t.Fatalf("exit code %d, %+v, %s", code, result, out)
	}
	orders := 0
	writes = func(t *testing.T) {
		t.Helper()
		orders++
		for region, want := range map[string]int{"r1": http.StatusServiceUnavailable, "r2": http.StatusOK} {
			c.Eventually(time.Minute, region+" says that r2 takes orders", func(ctx context.Context) error {
				code, body := leaderPage(ctx, t, c, region, "eu")
				if code != want || body != "r2" {
					return fmt.Errorf("/leader?shard=eu: %d %s", code, body)
				}
				return nil
			})
		}
		c.Exec("r2", fmt.Sprintf("INSERT INTO eu.orders VALUES (%d)", orders))
		if out, err := c.Paxosctl("leader", "--shard", "eu"); err != nil || out != "r2" {
			t.Errorf("leader: %v, %s", err, out)
		}
	}
	writes(t)
	return c, writes
}

// TestMigrateShard changes the schema of a shard that is led elsewhere than main: with
// statements that work, with one that fails, and while the region that leads main is killed.
// Each time the shard must have a log of its own again, and its region take writes.
func TestMigrateShard(t *testing.T) {
	c, writes := startWithShard(t)
	t.Run("done", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "change.sql")
		if err := os.WriteFile(file, []byte("BEGIN; ALTER TABLE eu.orders ADD COLUMN note text; CREATE TABLE eu.notes (id int PRIMARY KEY); COMMIT; SELECT region FROM quorate.status WHERE shard = 'main'"), 0o644); err != nil {
			t.Fatal(err)
		}
		out, result, code := c.migrate(t, "psql", "-qAtX", "-v", "ON_ERROR_STOP=1", "-f", file)
		if code != 0 || out != "r1\n" || result.FoldPauseMS == nil || result.UnfoldPauseMS == nil {
			t.Errorf("exit code %d, %+v, %s", code, result, out)
		}
		writes(t)
	})
	t.Run("failed", func(t *testing.T) {
		if out, result, code := c.migrate(t, "psql", "-qAtX", "-c", "ALTER TABLE eu.none ADD COLUMN note text"); code != 1 || result.UnfoldPauseMS == nil {
			t.Errorf("exit code %d, %+v, %s", code, result, out)
		}
		writes(t)
	})
	t.Run("the region that leads main is killed", func(t *testing.T) {
		kill := filepath.Join(Binaries(t), "paxosctl") + " dev kill r1 --dir " + c.Dir
		out, result, code := c.migrate(t, "sh", "-c", "(sleep 1; "+kill+") & psql -qAtX -c 'SELECT pg_sleep(60)'")
		if code != 2 || result.UnfoldPauseMS == nil {
			t.Errorf("exit code %d, %+v, %s", code, result, out)
		}
		c.StartAgain("r1")
		writes(t)
	})
	// The log of the shard is read like main's.
	entries, err := c.Paxosctl("log", "read", "--shard", "eu", "-o", "json")
	if err != nil {
		t.Fatalf("%v: %s", err, entries)
	}
	var last struct {
		Slot   int
		Tables []struct{ Table string }
	}
	for line := range strings.Lines(entries) {
		if strings.Contains(line, `"kind":"transaction"`) {
			if err := json.Unmarshal([]byte(line), &last); err != nil {
				t.Fatal(err)
			}
		}
	}
	if len(last.Tables) != 1 || last.Tables[0].Table != "eu.orders" {
		t.Errorf("the last order is not in the log of eu:\n%s", entries)
	}
	out, err := c.Paxosctl("trace", "--shard", "eu", fmt.Sprint(last.Slot))
	if err != nil || !strings.Contains(out, "transaction of region r2") || !strings.Contains(out, "COMMIT returned") {
		t.Errorf("%v: %s", err, out)
	}
	c.AwaitEqual()
}

type migrated struct {
	FoldPauseMS   *float64 `json:"fold_pause_ms"`
	UnfoldPauseMS *float64 `json:"unfold_pause_ms"`
	Error         string   `json:"error"`
}

// migrate runs a command while shard eu is folded.
func (c *Cluster) migrate(t *testing.T, command ...string) (stdout string, result migrated, code int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(Binaries(t), "paxosctl"), append([]string{"shard", "migrate", "eu", "-o", "json", "--dir", c.Dir, "--"}, command...)...)
	var out, said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &said
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); err != nil && !ok {
		t.Fatal(err)
	} else if ok {
		code = exit.ExitCode()
	}
	lines := strings.Split(strings.TrimSpace(said.String()), "\n")
	if err := json.Unmarshal([]byte(lines[len(lines)-1]), &result); err != nil {
		t.Fatalf("the last line of stderr is no JSON: %s", said.String())
	}
	return out.String(), result, code
}

// leaderPage asks a region whether it takes the writes of a shard.
func leaderPage(ctx context.Context, t *testing.T, c *Cluster, region, shard string) (code int, body string) {
	t.Helper()
	r, err := c.desc.Region(region)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.Address("probes")+"/leader?shard="+shard, nil)
	if err != nil {
		t.Fatal(err)
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		return 0, err.Error()
	}
	return res.StatusCode, strings.TrimSpace(string(b))
}
