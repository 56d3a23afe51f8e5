package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// TestSynchronousCommit checks that remote_apply waits until the regions that are
// configured for it show the transaction, and for nothing else; that on does not wait
// for them; and that sessions which do not wait at all are reported.
func TestSynchronousCommit(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"remote_apply_regions": "[r1, r2]"}})
	if c.Leader() != "r1" {
		c.HandOver("r1")
	}
	c.Exec("r1", "CREATE TABLE t (id int PRIMARY KEY)")
	c.AwaitEqual()
	applying := c.Connect("r1")
	must(t, applying, "SET synchronous_commit = remote_apply")
	reader := map[string]*pgx.Conn{"r2": c.Connect("r2"), "r3": c.Connect("r3")}
	shows := func(region string, id int) (there bool) {
		if err := reader[region].QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM t WHERE id = $1)", id).Scan(&there); err != nil {
			t.Fatal(err)
		}
		return there
	}
	commit := func(id int) <-chan error {
		ended := make(chan error, 1)
		go func() {
			_, err := applying.Exec(context.Background(), fmt.Sprintf("INSERT INTO t VALUES (%d)", id))
			ended <- err
		}()
		return ended
	}
	returns := func(what string, ended <-chan error) {
		t.Helper()
		select {
		case err := <-ended:
			if err != nil {
				t.Fatalf("%s: %v", what, err)
			}
		case <-time.After(30 * time.Second):
			t.Fatalf("%s: it still waits", what)
		}
	}
	for id := range 20 {
		returns("a COMMIT that all regions apply", commit(id))
		if !shows("r2", id) {
			t.Fatalf("row %d is not in r2 yet", id)
		}
	}

	waitsForR2 := func(ended <-chan error) {
		t.Helper()
		c.Eventually(30*time.Second, "the reason is told", func(context.Context) error {
			if health := c.replica("r1").Health; !strings.Contains(health, "wait for region r2") {
				return fmt.Errorf("health of r1: %s", health)
			}
			return nil
		})
		select {
		case err := <-ended:
			t.Fatalf("COMMIT returned (%v), and r2 has not applied it", err)
		default:
		}
	}
	// A transaction that r2 cannot apply is committed, and returns to clients that do
	// not request remote_apply.
	for region, waits := range map[string]bool{"r3": false, "r2": true} {
		id := map[string]int{"r3": 100, "r2": 200}[region]
		lock, err := c.Connect(region).Begin(t.Context())
		if err == nil {
			_, err = lock.Exec(t.Context(), "LOCK t IN SHARE MODE")
		}
		if err != nil {
			t.Fatal(err)
		}
		ended := commit(id)
		c.Exec("r1", fmt.Sprintf("INSERT INTO t VALUES (%d)", id+1))
		if waits {
			waitsForR2(ended)
		} else {
			returns("a COMMIT that r3 cannot apply, which nobody asked for", ended)
			if shows(region, id) {
				t.Fatalf("%s applied what it could not", region)
			}
		}
		if err := lock.Rollback(t.Context()); err != nil {
			t.Fatal(err)
		}
		if waits {
			returns("a COMMIT once r2 could apply it", ended)
			if !shows("r2", id) {
				t.Fatal("the row is not in r2 yet")
			}
		}
	}

	// What publishes nothing is released as well, and a region that is down is waited for.
	must(t, applying, "CREATE TEMP TABLE own (id int)", "INSERT INTO own VALUES (1)")
	c.KillNow("r2", sandbox.Both)
	ended := commit(300)
	waitsForR2(ended)
	c.StartAgain("r2")
	returns("a COMMIT once r2 was back", ended)
	c.AwaitEqual()
	if health := c.replica("r1").Health; health != "ok" {
		t.Errorf("health of r1: %s", health)
	}

	// No other region has what a session that does not wait commits now.
	region, err := c.desc.Region("r1")
	if err != nil {
		t.Fatal(err)
	}
	const seen = "quorate_commits_not_waiting_seen_total "
	mustHold(t, "the metrics of r1", MetricsAt(t, region.Address("probes")), seen+"0")
	for _, other := range []string{"r2", "r3"} {
		c.Do("pause "+other, func(ctx context.Context) error { return c.Pause(ctx, other, sandbox.Sidecar) })
	}
	must(t, applying, "SET synchronous_commit = local", "INSERT INTO t VALUES (350)")
	c.Eventually(30*time.Second, "the COMMIT is seen", func(context.Context) error {
		if !strings.Contains(MetricsAt(t, region.Address("probes")), seen+"1") {
			return errors.New("it is not")
		}
		return nil
	})
	for _, other := range []string{"r2", "r3"} {
		c.Do("resume "+other, func(ctx context.Context) error { return c.Resume(ctx, other, sandbox.Sidecar) })
	}
	c.Eventually(30*time.Second, "it is told", func(ctx context.Context) error {
		if health := c.replica("r1").Health; !strings.Contains(health, "ago before a majority of regions had it") {
			return fmt.Errorf("health of r1: %s", health)
		}
		return nil
	})

	// Wherever the leader is.
	c.HandOver("r2")
	conn := c.Connect("r2")
	must(t, conn, "SET synchronous_commit = remote_apply", "INSERT INTO t VALUES (400)")
	c.AwaitEqual()
}
