package cluster

import (
	"context"
	"testing"

	"quorate/deploy/sandbox"
)

// Attach returns the cluster of a sandbox that another program runs, such as the
// paxosctl of another version. The test can query and compare its regions itself, and
// changes them through a sandbox.Client. As with Start, a stop of replay or a new copy fails the
// test unless it is allowed.
func Attach(t testing.TB, dir string) *Cluster {
	t.Helper()
	c := &Cluster{t: t, Dir: dir}
	var err error
	if c.client, err = sandbox.Connect(dir); err != nil {
		t.Fatal(err)
	}
	c.describe()
	c.watch()
	return c
}

// Status asks every region how it is.
func (c *Cluster) Status(ctx context.Context) sandbox.Status {
	if c.client == nil {
		return c.Supervisor.Status(ctx)
	}
	st, err := c.client.Status(ctx)
	if err != nil && ctx.Err() == nil {
		c.t.Errorf("ask the supervisor: %v", err)
	}
	return st
}
