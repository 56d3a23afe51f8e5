package cluster

import (
	"regexp"
	"strings"
	"testing"
)

// TestRegionsCompareThemselves changes a follower without the log. The sidecars must say so unasked, also after a
// change of leader, and until the rows and the grants are equal again.
func TestRegionsCompareThemselves(t *testing.T) {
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
