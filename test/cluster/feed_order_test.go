package cluster

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/test/eventually"
)

// TestFeedInCommitOrder reads a table's changes from JetStream across a change of leader. Each
// committed row must be there once, in commit order.
func TestFeedInCommitOrder(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, Feed: true})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE t (id int PRIMARY KEY, v text)", "INSERT INTO t VALUES (0, 'first')")
	for i := 1; i <= 50; i++ {
		c.Exec(leader, fmt.Sprintf("INSERT INTO t SELECT n, 'x' FROM generate_series(%d, %d) n", 3*i-2, 3*i))
	}
	c.KillNow(leader, sandbox.Both)
	next := c.Leader(c.without(leader)...)
	for i := 51; i <= 60; i++ {
		c.Exec(next, fmt.Sprintf("INSERT INTO t SELECT n, 'x' FROM generate_series(%d, %d) n", 3*i-2, 3*i))
	}
	rolledBack := c.Connect(next)
	if _, err := rolledBack.Exec(context.Background(), "BEGIN; INSERT INTO t VALUES (1000, 'never'); ROLLBACK"); err != nil {
		t.Fatal(err)
	}
	js := c.jetStream(t, next)
	var got []string
	var slots []uint64
	eventually.NoError(t, 60*time.Second, "181 changes in the stream", func(ctx context.Context) error {
		got, slots = nil, nil
		messages, err := readFeed(ctx, js, "quorate_demo_main")
		if err != nil {
			return err
		}
		for _, m := range messages {
			if m.Table != "t" {
				continue
			}
			if m.Op != "insert" {
				return fmt.Errorf("slot %d has %q", m.Slot, m.Op)
			}
			got = append(got, m.New["id"])
			slots = append(slots, m.Slot)
		}
		if len(got) < 181 {
			return fmt.Errorf("there are %d", len(got))
		}
		return nil
	})
	for i := range got {
		if i >= 181 || got[i] != fmt.Sprint(i) {
			t.Fatalf("message %d is row %s; %d messages in all", i, got[i], len(got))
		}
	}
	if !slices.IsSorted(slots) {
		t.Errorf("slots are out of order: %v", slots)
	}
}
