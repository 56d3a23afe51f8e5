package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"context"

	"quorate/test/eventually"
)

// testTrace follows one commit through all regions, however it is named.
func testTrace(t *testing.T, c *Cluster) {
	leader := c.Leader()
	conn := c.Connect(leader)
	var xid uint64
	if err := conn.QueryRow(t.Context(), "INSERT INTO t VALUES (4711) RETURNING pg_current_xact_id()::text::bigint").Scan(&xid); err != nil {
		t.Fatal(err)
	}
	type told struct {
		Slot   uint64
		Region string
		EndLSN string `json:"end_lsn"`
		Events []struct {
			Region, Event string
			AfterMS       float64 `json:"after_ms"`
		}
	}
	trace := func(args ...string) (v told, err error) {
		out, err := c.Paxosctl(append([]string{"trace", "-o", "json"}, args...)...)
		if err != nil {
			return v, fmt.Errorf("%w: %s", err, out)
		}
		return v, json.Unmarshal([]byte(out), &v)
	}
	var first told
	eventually.NoError(t, 30*time.Second, "the way of a commit through all regions", func(context.Context) (err error) {
		if first, err = trace("--xid", fmt.Sprint(xid)); err != nil {
			return err
		}
		count := map[string]int{}
		for _, e := range first.Events {
			count[e.Event]++
		}
		for event, regions := range map[string]int{"received": 1, "captured": 1, "proposed": 1, "flushed": 3, "chosen": 1, "confirmed": 1, "applied": 2} {
			if count[event] != regions {
				err = errors.Join(err, fmt.Errorf("%d regions report %s, want %d", count[event], event, regions))
			}
		}
		return err
	})
	if first.Region != leader {
		t.Errorf("it committed in %s, told is %s", leader, first.Region)
	}
	for _, name := range []string{fmt.Sprint(first.Slot), first.EndLSN} {
		if again, err := trace(name); err != nil || again.Slot != first.Slot || len(again.Events) != len(first.Events) {
			t.Errorf("%s: %+v, %v", name, again, err)
		}
	}
	if out, err := c.Paxosctl("trace", fmt.Sprint(first.Slot+1000)); err == nil || !strings.Contains(out, "is not chosen yet") {
		t.Errorf("a slot of the future: %v, %s", err, out)
	}
}
