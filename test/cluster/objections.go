package cluster

// Objections returns what would fail the test if it ended now: a panic of a sidecar, or a stop of replay or a new copy
// that the test has not allowed. A test that runs many cases on one cluster learns from it which case was the cause.
func (c *Cluster) Objections() error { return c.guard.check() }
