package cluster

import (
	"regexp"
	"testing"
)

// TestComputedRewritesAreComparedAtOnce lets followers compute rewrites. They must be compared without waiting for the
// next day's pass, in the first database and in a further one.
func TestComputedRewritesAreComparedAtOnce(t *testing.T) {
	const compute = "SET quorate.compute_rewrites = on"
	c := Start(t, Options{Regions: 3, SteadyLeader: true})
	leader := c.Leader()
	both := []*Cluster{c, c.InFurther("shop")}
	for _, in := range both {
		in.Exec(leader, "CREATE TABLE codes (id int PRIMARY KEY, code text); INSERT INTO codes VALUES (1, 'a')",
			"CREATE FUNCTION local(text) RETURNS text IMMUTABLE RETURN $1 || current_setting('port')")
	}
	// This also ends the pause after a sidecar's start, so that the day's pass is over before the regions differ.
	c.Exec(leader, compute, "ALTER TABLE codes ALTER code TYPE text USING upper(code)")
	c.awaitOutput("comparison: everything was last found equal on", "status")

	for i, rows := range []string{"rows of public.codes in ", "rows of public.codes (database shop) in "} {
		both[i].Exec(leader, compute, "ALTER TABLE codes ALTER code TYPE text USING local(code)")
		c.awaitOutput(regexp.QuoteMeta("the regions differ: "+rows), "status")
	}
}
