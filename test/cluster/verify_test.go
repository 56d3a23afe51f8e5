package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// verified is a line of paxosctl verify -o json.
type verified struct {
	Table   string
	Regions []struct {
		Region      string
		Equal       bool
		Repaired    int
		Differences []struct {
			Key  []string
			What string
		}
	}
}

// verify runs paxosctl verify and returns its exit code and its result for each table.
func (c *Cluster) verify(args ...string) (int, map[string]verified) {
	c.t.Helper()
	cmd := exec.Command(filepath.Join(Binaries(c.t), "paxosctl"), append([]string{"verify", "-o", "json", "--dir", c.Dir}, args...)...)
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); err != nil && !ok {
		c.t.Fatal(err)
	} else if ok && len(out) == 0 {
		c.t.Fatalf("paxosctl verify: %s", exit.Stderr)
	}
	tables := map[string]verified{}
	for d := json.NewDecoder(strings.NewReader(string(out))); ; {
		var v verified
		if err := d.Decode(&v); errors.Is(err, io.EOF) {
			return cmd.ProcessState.ExitCode(), tables
		} else if err != nil {
			c.t.Fatalf("%v in %s", err, out)
		}
		tables[v.Table] = v
	}
}

// TestVerify compares regions during writes, finds rows in one of them that were
// changed without the log, and replaces them by the leader's.
func TestVerify(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE stock (id int PRIMARY KEY, n int NOT NULL, label text)",
		"INSERT INTO stock SELECT g, 0, repeat('x', g % 50) FROM generate_series(1, 25000) g", "CREATE TABLE note (t text)",
		"ALTER TABLE note ADD CONSTRAINT known CHECK (t BETWEEN 'a' AND 'z' AND t <> '')")

	// Writers continue throughout: each range is compared at one slot, so they cause no
	// differences.
	stop, written := make(chan struct{}), make(chan error, 1)
	writer := c.Connect(leader)
	go func() {
		for i := 0; ; i++ {
			select {
			case <-stop: // not in the middle of a COMMIT: to cancel its wait shows in HEALTH
				written <- nil
				return
			default:
			}
			// It spares rows 7 and 12000, which are damaged below: replay would stop at a missing row.
			if _, err := writer.Exec(t.Context(), "UPDATE stock SET n = n + 1 WHERE id % 5000 = $1", 100+i%1000); err != nil {
				written <- err
				return
			}
		}
	}()
	code, tables := c.verify()
	if code != 0 || len(tables) < 3 {
		t.Errorf("equal regions under load: exit code %d, %v", code, tables)
	}

	other := c.others(leader)[0]
	asked, err := c.desc.Region(other)
	if err != nil {
		t.Fatal(err)
	}
	if code, tables = c.verify("--addr", asked.Address("admin")); code != 0 || len(tables) < 3 {
		t.Errorf("asked in region %s: exit code %d, %v", other, code, tables)
	}
	c.behindReplay(other, "UPDATE stock SET label = 'changed' WHERE id = 7", "DELETE FROM stock WHERE id = 12000", "INSERT INTO stock VALUES (99999, 1, 'only here')",
		"ALTER TABLE note DROP CONSTRAINT known, ADD CONSTRAINT known CHECK (t >= 'a' AND t <= 'z' AND t <> '')") // as seeding would restore it
	code, tables = c.verify("public.stock")
	found := map[string]string{}
	for _, r := range tables["public.stock"].Regions {
		if r.Equal != (r.Region != other) {
			t.Errorf("region %s is reported as equal: %v", r.Region, r.Equal)
		}
		for _, d := range r.Differences {
			found[r.Region+" "+strings.Join(d.Key, ",")] = d.What
		}
	}
	want := map[string]string{other + " 7": "different", other + " 12000": "missing", other + " 99999": "extra"}
	if code != 7 || fmt.Sprint(found) != fmt.Sprint(want) {
		t.Errorf("exit code %d, differences %v, want 7 and %v", code, found, want)
	}
	if code, tables = c.verify("public.stock", "--repair"); code != 0 {
		t.Errorf("repair: exit code %d, %v", code, tables)
	}
	if code, tables = c.verify(); code != 0 || !strings.Contains(fmt.Sprint(tables["schema"]), "public.note.known") {
		t.Errorf("after the repair, with a constraint that is respelled: exit code %d, %v", code, tables)
	}
	close(stop)
	if err := <-written; err != nil {
		t.Errorf("the writer: %v", err)
	}
	c.AwaitEqual()
	// The messages of a comparison do not wait for a majority, which must not be
	// mistaken for a client's COMMIT that did not wait.
	if health := c.replica(leader).Health; strings.Contains(health, "a COMMIT returned") {
		t.Errorf("health after a comparison: %s", health)
	}
}

// others lists the regions but one.
func (c *Cluster) others(region string) []string {
	return slices.DeleteFunc([]string{"r1", "r2", "r3"}, func(r string) bool { return r == region })
}

// behindReplay changes a follower's rows as a faulty replay would: with a replication
// origin of the test, so that neither the fence nor capture sees a local transaction.
func (c *Cluster) behindReplay(region string, statements ...string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	conn := c.Connect(region)
	must(c.t, conn, asOperator)
	for _, sql := range []string{"SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_create('quorate_0000000000000001_test')", "SELECT set_config('quorate.sidecar', 'on', false), pg_replication_origin_session_setup('quorate_0000000000000001_test')", "SET session_replication_role = replica"} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			c.t.Fatal(err)
		}
	}
	err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		for _, sql := range append([]string{"SET LOCAL synchronous_commit = local"}, statements...) {
			if _, err := tx.Exec(ctx, sql); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		c.t.Fatal(err)
	}
}
