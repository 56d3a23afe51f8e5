package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/test/skip"
)

// TestServersThatDiffer: HEALTH names what a failover would show, and stale indexes keep a region from leading.
func TestServersThatDiffer(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"postgres.intended_differences": "[bytea_output, superuser_password]"}})
	c.HandOver("r1")
	c.scenario(t, "settings and the password", settingsAreNamed)
	c.scenario(t, "changed collations", staleIndexesDoNotLead)
}

const allOK = `(?m)^r1 .* ok\nr2 .* ok\nr3 .* ok$`

// fixOf returns the fix of the first finding of paxosctl doctor about a region that has a text.
func (c *Cluster) fixOf(region, text string) (fix string) {
	c.t.Helper()
	c.Eventually(time.Minute, "a finding on "+text, func(context.Context) error {
		out, _ := c.Paxosctl("doctor", "-o", "json") // findings are a failure
		var told struct {
			Findings []struct{ Region, Problem, Fix string }
		}
		if err := json.NewDecoder(strings.NewReader(out)).Decode(&told); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		for _, f := range told.Findings {
			if f.Region == region && strings.Contains(f.Problem, text) {
				fix = f.Fix
				return nil
			}
		}
		return fmt.Errorf("there is none: %s", out)
	})
	return fix
}

func settingsAreNamed(t *testing.T, c *Cluster) {
	c.Exec("r1", "ALTER SYSTEM SET timezone = 'Europe/Berlin'", "ALTER SYSTEM SET bytea_output = escape", "SELECT pg_reload_conf()",
		"ALTER ROLE postgres PASSWORD 'rotated'")
	for _, region := range c.Others("r1") {
		c.awaitOutput(`(?m)^`+region+` .* ok, but settings differ from those of the leader r1: TimeZone is 'UTC' here and 'Europe/Berlin' there: set `, "status")
		c.Exec(region, strings.Split(c.fixOf(region, "TimeZone"), "; ")...)
	}
	c.awaitOutput(allOK, "status")
	const verifier = "SELECT rolpassword FROM pg_authid WHERE oid = 10"
	if c.AwaitEqual(); query[string](c, "r2", verifier) == query[string](c, "r1", verifier) {
		t.Error("a region that intends to differ has got the leader's password")
	}
}

func staleIndexesDoNotLead(t *testing.T, c *Cluster) {
	// An upgrade of ICU leaves the same in the catalogs: in template0 too, from which a copy is made.
	const upgrade = "UPDATE pg_collation SET collversion = '57.1' WHERE collname = 'de-x-icu'"
	var icu bool
	if err := c.Connect("r1").QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_collation WHERE collname = 'de-x-icu')").Scan(&icu); err != nil {
		t.Fatal(err)
	}
	if !icu {
		skip.Because(t, skip.NoServerOption, "ICU")
	}
	c.Exec("r1", `CREATE TABLE words (word text COLLATE "de-x-icu" PRIMARY KEY)`, "INSERT INTO words VALUES ('Apfel'), ('apfel')")
	c.AwaitEqual()
	upgraded := func(regions ...string) {
		for _, region := range regions {
			c.Exec(region, upgrade)
		}
		for _, region := range regions {
			c.Do("stop "+region, func(ctx context.Context) error { return c.StopPostgres(ctx, region, syscall.SIGINT) })
		}
		for _, region := range regions {
			c.StartAgain(region)
			c.awaitOutput(`(?m)^`+region+` .*this region is not elected and gives no copy until indexes are rebuilt: .*public.words_pkey`, "status")
		}
	}
	rebuild := func(region string) {
		// The sandbox's default collation has no version. The added command writes pg_database as a refresh of it would.
		c.runFix(strings.Replace(c.fixOf(region, "words_pkey"), " -c 'REINDEX",
			" -c 'BEGIN READ WRITE; ALTER DATABASE app IS_TEMPLATE false; COMMIT' -c 'REINDEX", 1))
	}

	// The preferred region neither takes a transfer nor wins the election.
	c.HandOver("r2")
	upgraded("r1")
	c.Eventually(2*time.Minute, "only its indexes keep r1 from leading", func(ctx context.Context) error {
		leader, err := c.views(ctx, admin.MainShard).ofLeader()
		if err != nil {
			return err
		}
		if r := stateIn(leader, "r1"); !r.Reachable || !r.Healthy || r.State != admin.StateFollowing || r.Unfit != admin.UnfitIndexes {
			return fmt.Errorf("%s sees it as %s: %s", leader.Region, r.State, r.Health)
		}
		return nil
	})
	c.refusedWith(t, "its indexes rest on a changed collation", "leader", "transfer", "--to", "r1")
	c.KillNow("r2", sandbox.Sidecar)
	if leader := c.Leader("r1", "r3"); leader != "r3" {
		t.Fatalf("%s leads", leader)
	}
	c.StartAgain("r2")
	c.AwaitEqual()

	// With stale indexes everywhere no region leads, and none gives a copy.
	upgraded("r2", "r3")
	c.awaitOutput(`no region can lead, so that writes wait: r1 has indexes that rest on a changed collation, r2 has .*, r3 `, "status")
	const writable = "SET default_transaction_read_only = off"
	runOn(t, c.maintenanceDSN("r2"), writable, "ALTER DATABASE template0 ALLOW_CONNECTIONS true")
	runOn(t, strings.Replace(c.maintenanceDSN("r2"), "/postgres?", "/template0?", 1), writable, upgrade)
	runOn(t, c.maintenanceDSN("r2"), writable, "ALTER DATABASE template0 ALLOW_CONNECTIONS false")
	c.AllowCopy("r2")
	c.loseSlot("r2")
	c.StartAgain("r2")
	c.awaitOutput(`(?m)^r2 .*seeding from region r. failed, retrying: .*this region gives no copy`, "status")

	// The former leader can rebuild without a leader. The indexes of a copy are sound, and a follower rebuilds its own.
	rebuild("r3")
	if leader := c.Leader(); leader != "r3" {
		t.Fatalf("%s leads", leader)
	}
	c.Exec("r3", "INSERT INTO words VALUES ('Äpfel')")
	rebuild("r1")
	c.awaitOutput(allOK, "status")
	c.HandOver("r1")
	c.AwaitEqual()
}
