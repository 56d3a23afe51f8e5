package cluster

import (
	"context"
	"testing"
)

// A repair replays the marks of the next leader. The repaired region must not set its sequences back to
// its own older marks afterwards: it would repeat that leader's values when it leads again.
func TestRepairKeepsNewerMarks(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	former := c.Leader()
	draw := func(region string) (value int64) {
		if err := c.Connect(region).QueryRow(t.Context(), "INSERT INTO drawn VALUES (nextval('numbers')) RETURNING n").Scan(&value); err != nil {
			t.Fatal(err)
		}
		return value
	}
	c.Exec(former, "CREATE SEQUENCE numbers", "CREATE TABLE drawn (n bigint PRIMARY KEY)")
	draw(former)
	c.AwaitEqual()
	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, former) })
	c.Exec(former, "SET synchronous_commit = local", "INSERT INTO drawn VALUES (-1)")
	handedOut := draw(c.Leader(c.Others(former)...))
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	c.AwaitEqual()
	var last int64
	if err := c.Connect(former).QueryRow(t.Context(), "SELECT last_value FROM numbers").Scan(&last); err != nil || last < handedOut {
		t.Errorf("the repaired region's sequence is at %d, and the leader has handed out %d: %v", last, handedOut, err)
	}
}
