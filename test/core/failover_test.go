package core

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/test/awkward"
	"quorate/test/cluster"
)

// TestFailover loses two leaders, each with a commit that no majority has acknowledged.
func TestFailover(t *testing.T) {
	c := start(t, failoverLease, cluster.Options{})
	c.LoadAwkward(c.gateway(c.Names[1]), awkward.Few)
	c.session(c.gateway(c.Names[1]), "CREATE TABLE note (id int PRIMARY KEY, body text)", "INSERT INTO note VALUES (1, 'first'), (2, 'first')")
	killLeader(c)
	c.session(c.gateway(c.Leader()), awkward.Upkeep)
	cutOffLeader(c)
	c.session(c.gateway(c.Leader()), awkward.Upkeep)
	c.paxosctl("verify")
	c.finish()
	c.compareRegions()
}

// killLeader kills the leader's sidecar and server while a COMMIT waits. Roles log in afterwards,
// whichever leader has created them.
func killLeader(c *testCluster) {
	old := c.Leader()
	others := c.Others(old)
	c.createRole(others[0], "early")

	// While both other sidecars are suspended, no commit is chosen and no other region is elected.
	writer := c.session(c.gateway(old), "BEGIN", "INSERT INTO note VALUES (3, 'in flight')")
	id := valueIn[string](c, writer, "SELECT quorate.transaction_id()")
	answer := c.commitThatWaits(old, writer, func(ctx context.Context) error {
		return errors.Join(c.Pause(ctx, others[0], sandbox.Sidecar), c.Pause(ctx, others[1], sandbox.Sidecar))
	})
	c.KillNow(old, sandbox.Both)
	if err := <-answer; err == nil {
		c.t.Error("a COMMIT succeeded that no second region had")
	}
	for _, region := range others {
		c.Do("resume "+region, func(ctx context.Context) error { return c.Resume(ctx, region, sandbox.Sidecar) })
	}

	next := c.Leader(others...)
	c.awaitCommits()
	c.checkLogin(next, "early")
	c.createRole(others[1], "late")
	c.StartAgain(old)
	for _, region := range c.Others(next) {
		c.awaitFollowing(region)
	}
	for _, region := range c.Names {
		for _, role := range []string{"early", "late"} {
			c.checkLogin(region, role)
		}
	}
	c.checkOutcome(id, "SELECT EXISTS (SELECT FROM note WHERE id = 3)")
}

// cutOffLeader cuts the leader off with a commit that only its own server has, and has the next
// leader write the same rows. The first region must then be repaired row by row.
func cutOffLeader(c *testCluster) {
	old := c.Leader()
	incarnation := c.incarnation(old)
	writer := c.session(c.gateway(old), "BEGIN", "UPDATE note SET body = 'divergent' WHERE id = 1", "DELETE FROM note WHERE id = 2",
		"INSERT INTO note VALUES (4, 'divergent'), (5, 'divergent')", awkward.Rows)
	answer := c.commitThatWaits(old, writer, func(ctx context.Context) error { return c.Partition(ctx, old) })

	next := c.Leader(c.Others(old)...)
	c.session(c.gateway(next), "INSERT INTO note VALUES (4, 'chosen')", "UPDATE note SET body = 'chosen' WHERE id = 2")
	c.awaitCommits()
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	c.awaitFollowing(old)

	if err := <-answer; err == nil {
		c.t.Error("a COMMIT succeeded in a region that was cut off")
	}
	const want = "1 first, 2 chosen, 4 chosen"
	if got := value[string](c, c.DSN(old), "SELECT string_agg(id || ' ' || body, ', ' ORDER BY id) FROM note WHERE id <> 3"); got != want {
		c.t.Errorf("%s holds %q, want %q", old, got, want)
	}
	if c.incarnation(old) != incarnation {
		c.t.Errorf("%s has taken a new copy instead of being repaired", old)
	}
	if discarded := c.discarded(old); !strings.Contains(discarded, "'divergent'") {
		c.t.Errorf("%s has not saved the commit that it has undone, but:\n%s", old, discarded)
	}
}

// commitThatWaits injects a fault that takes the leader's majority away, and commits the writer's open
// transaction. It returns when the leader's server has committed and waits for its sidecar. The channel
// receives the answer to the COMMIT.
func (c *testCluster) commitThatWaits(leader string, writer *pgx.Conn, fault func(context.Context) error) <-chan error {
	c.t.Helper()
	pid := valueIn[int](c, writer, "SELECT pid FROM pg_stat_activity WHERE backend_xid = pg_current_xact_id()::xid")
	observer := c.session(strings.TrimSuffix(c.DSN(leader), "/app") + "/postgres")
	defer observer.Close(context.Background())
	c.Do("take the majority away", fault)

	answer, ended := make(chan error, 1), make(chan struct{})
	c.t.Cleanup(func() { <-ended }) // before the writer is closed
	go func() {
		defer close(ended)
		ctx, cancel := context.WithTimeout(c.t.Context(), 2*patience)
		defer cancel()
		_, err := writer.Exec(ctx, "COMMIT")
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			c.t.Error("the COMMIT got no answer")
		}
		answer <- err
	}()
	c.Eventually(patience, "a COMMIT that waits in "+leader, func(context.Context) error {
		select {
		case err := <-answer:
			c.t.Fatalf("the COMMIT did not wait for a majority: %v", err)
		default:
		}
		const waitsFor = "SELECT coalesce(max(wait_event), 'nothing') FROM pg_stat_activity WHERE pid = $1"
		if event := valueIn[string](c, observer, waitsFor, pid); event != "SyncRep" {
			return fmt.Errorf("it waits for %s", event)
		}
		return nil
	})
	return answer
}

// checkOutcome checks a transaction whose client got no answer: every region has its rows if
// quorate.outcome calls it committed, and no region otherwise.
func (c *testCluster) checkOutcome(id, hasRows string) {
	c.t.Helper()
	outcome := valueIn[string](c, c.session(c.DSN(c.Leader())), "SELECT quorate.outcome($1)", id)
	if outcome != "committed" && outcome != "never" {
		c.t.Fatalf("the outcome of the commit in flight is %q", outcome)
	}
	for _, region := range c.Names {
		c.Eventually(patience, "the outcome of the commit in flight in "+region, func(context.Context) error {
			if has := value[bool](c, c.DSN(region), hasRows); has != (outcome == "committed") {
				return fmt.Errorf("it is %q, and %s is %t", outcome, hasRows, has)
			}
			return nil
		})
	}
	c.t.Logf("the outcome of the commit in flight is %q", outcome)
}

// discarded returns the transactions that a region has saved when it undid them.
func (c *testCluster) discarded(region string) string {
	c.t.Helper()
	files, err := filepath.Glob(filepath.Join(c.Region(region).DataDirs["sidecar"], "discarded", "*"))
	if err != nil {
		c.t.Fatal(err)
	}
	var all []byte
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			c.t.Fatal(err)
		}
		all = append(all, text...)
	}
	return string(all)
}

func passwordOf(role string) string { return "secret-of-" + role }

// createRole creates a role with a password through a region's gateway.
func (c *testCluster) createRole(region, role string) {
	c.t.Helper()
	c.session(c.gateway(region), fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%s'", role, passwordOf(role)))
}

// checkLogin checks that a region's gateway lets a role in with its password, and with no other.
func (c *testCluster) checkLogin(region, role string) {
	c.t.Helper()
	dsn, err := url.Parse(c.gateway(region))
	if err != nil {
		c.t.Fatal(err)
	}
	dsn.User = url.UserPassword(role, passwordOf(role))
	if user := value[string](c, dsn.String(), "SELECT current_user"); user != role {
		c.t.Errorf("%s logs in as %s in %s", role, user, region)
	}
	dsn.User = url.UserPassword(role, "wrong")
	c.Do("log in with a wrong password in "+region, func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, dsn.String())
		if err == nil {
			return errors.Join(errors.New("it succeeds"), conn.Close(ctx))
		}
		if refusal, ok := errors.AsType[*pgconn.PgError](err); ok && refusal.Code == "28P01" {
			return nil
		}
		return err
	})
}
