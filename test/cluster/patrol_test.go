package cluster

import (
	"regexp"
	"strings"
	"syscall"
	"testing"

	"quorate/deploy/sandbox"
	"quorate/test/skip"
)

// TestRegionsCompareThemselves changes a follower without the log. The sidecars must say so unasked, also after a
// change of leader, and until the rows and the grants are equal again.
func TestRegionsCompareThemselves(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"verify.every": "2s"}})
	leader := c.Leader()
	wrong, next := c.others(leader)[0], c.others(leader)[1]
	c.Exec(leader, "CREATE TABLE stock (id int PRIMARY KEY, n int NOT NULL)", "INSERT INTO stock SELECT g, 0 FROM generate_series(1, 3000) g")
	c.AwaitEqual()
	if _, err := c.Connect(leader).Exec(t.Context(), "CREATE UNIQUE INDEX CONCURRENTLY failed ON stock (n)"); err == nil {
		t.Fatal("the index was built")
	}
	c.awaitOutput("comparison: everything was last found equal on", "status")

	c.behindReplay(wrong, "UPDATE stock SET n = 1 WHERE id = 2000", "GRANT SELECT ON stock TO PUBLIC")
	c.Exec(leader, "CREATE TABLE other ()") // each change has the definitions compared
	rows := "the regions differ: rows of public.stock in " + wrong + " are not those in "
	grants := "the regions differ: the definitions of relation public.stock in " + wrong + " are not those in "
	c.awaitOutput(regexp.QuoteMeta(grants), "status")
	c.awaitOutput(regexp.QuoteMeta(rows)+".*\n  fix: paxosctl verify .*public.stock", "doctor")
	region, err := c.desc.Region(leader)
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(MetricsAt(t, region.Address("probes")), "\nquorate_regions_differ 1\n") {
		t.Error("quorate_regions_differ is not 1")
	}

	c.HandOver(next)
	c.awaitHealth(next, "leading", rows, true)
	c.Exec(next, "GRANT SELECT ON stock TO PUBLIC")
	c.ctl("verify", "public.stock", "--repair")
	c.awaitHealth(next, "leading", "the regions differ", false)
	c.awaitHealth(wrong, "following", "the regions differ", false)
}

// TestRegionThatDiffersLeadsLast changes the preferred region without the log. That region must neither win the next election
// nor follow a leader that stops, and a transfer to it must warn.
func TestRegionThatDiffersLeadsLast(t *testing.T) {
	// The others are ahead in an election by two thirds of the lease.
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"verify.every": "2s", "consensus.lease_duration": "6s"}})
	const wrong, warning = "r1", "warning: the database of r1 differs from the leader's"
	if out := c.HandOver("r2"); strings.Contains(out, "warning") {
		t.Errorf("a transfer to an equal region prints:\n%s", out)
	}
	c.Exec("r2", "CREATE TABLE stock (id int PRIMARY KEY, n int NOT NULL)", "INSERT INTO stock VALUES (1, 0)")
	c.AwaitEqual()
	c.behindReplay(wrong, "UPDATE stock SET n = 1")
	c.awaitHealth(wrong, "following", "the regions differ", true)

	c.KillNow("r2", sandbox.Sidecar)
	if leader := c.Leader(wrong, "r3"); leader != "r3" {
		t.Fatalf("%s is elected", leader)
	}
	c.StartAgain("r2")
	c.awaitHealth("r2", "following", "the regions differ", false)
	if err := syscall.Kill(c.Region("r3").SidecarPID, syscall.SIGTERM); err != nil {
		t.Fatalf("end the sidecar: %v", err)
	}
	if leader := c.Leader(wrong, "r2"); leader != "r2" {
		t.Fatalf("a sidecar that stops hands over to %s", leader)
	}
	if out := c.HandOver(wrong); !strings.Contains(out, warning) || !strings.Contains(out, "rows of public.stock") {
		t.Errorf("the transfer prints no warning that names the table:\n%s", out)
	}
}
