package cluster

import (
	"testing"
	"time"

	"quorate/test/skip"
)

// in returns the cluster with its failures reported to t, for subtests that share it.
func (c *Cluster) in(t testing.TB) *Cluster {
	d := *c
	d.t, d.subtest = t, true
	return &d
}

// scenario runs one scenario on a shared cluster. If one fails, the cluster may be in a
// state in which the next ones would prove nothing, so these are skipped.
func (c *Cluster) scenario(t *testing.T, name string, run func(t *testing.T, c *Cluster)) {
	t.Helper()
	if t.Failed() {
		t.Run(name, func(t *testing.T) { skip.Because(t, skip.EarlierFailure, "it shares its cluster with this scenario") })
		return
	}
	t.Run(name, func(t *testing.T) {
		begun := time.Now()
		run(t, c.in(t))
		t.Logf("took %v", time.Since(begun).Round(time.Millisecond))
	})
}

// other returns a region that is not among those given.
func (c *Cluster) other(not ...string) string { return c.without(not...)[0] }

func (c *Cluster) without(not ...string) []string {
	var rest []string
next:
	for _, name := range c.Names {
		for _, n := range not {
			if n == name {
				continue next
			}
		}
		rest = append(rest, name)
	}
	return rest
}
