package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"
)

// stops waits until replay has stopped in a region, and returns the slot and the output
// of paxosctl replay list.
func (c *Cluster) stops(region string) (slot uint64, listed string) {
	c.t.Helper()
	c.Eventually(30*time.Second, "replay to stand still in "+region, func(context.Context) error {
		var stops []struct {
			Region string
			Slot   uint64
			Ended  *time.Time
		}
		if err := json.Unmarshal([]byte(c.ctl("replay", "list", "-o", "json")), &stops); err != nil {
			return err
		}
		for _, s := range stops {
			if s.Region == region && s.Ended == nil {
				slot = s.Slot
				return nil
			}
		}
		return errors.New("it goes on")
	})
	return slot, c.ctl("replay", "list")
}

// With automatic re-seeding switched off, an operator sees what differs, and has three
// ways out.
func mendedByHand(t *testing.T, c *Cluster) {
	leader := c.Leader()
	region := c.other(leader)
	c.Exec(leader, "CREATE TABLE stock (id int PRIMARY KEY, n int)", "INSERT INTO stock SELECT n, n FROM generate_series(1, 9) n")
	c.AwaitEqual()

	c.AllowStop(region)
	c.byHand(region, "DELETE FROM stock WHERE id = 3")
	c.Exec(leader, "UPDATE stock SET n = 30 WHERE id = 3", "UPDATE stock SET n = 40 WHERE id IN (3, 4)")
	c.stops(region)
	// The region says what it does about it when it looks next.
	c.Eventually(30*time.Second, "a list that says it all", func(context.Context) error {
		listed := c.ctl("replay", "list")
		for _, want := range []string{"STOPPED HERE", "stock", "(id)=(3)", "expected   to update 1 row(s)", "found      0", "replay.heal is off"} {
			if !strings.Contains(listed, want) {
				return fmt.Errorf("it does not say %q:\n%s", want, listed)
			}
		}
		return nil
	})
	c.ctl("replay", "repair", "--region", region)
	c.AwaitEqual()

	c.AllowStop(region)
	c.byHand(region, "CREATE TABLE sideline (made_by text)")
	c.Exec(leader, "CREATE TABLE sideline (id int PRIMARY KEY)", "INSERT INTO stock VALUES (10, 10)")
	slot, _ := c.stops(region)
	skip := []string{"replay", "skip", "--region", region, "--slot", strconv.FormatUint(slot, 10)}
	if out, err := c.Paxosctl(skip...); err == nil || !strings.Contains(out, "--accept-difference") {
		t.Errorf("to skip an entry without saying that the regions may differ: %v: %s", err, out)
	}
	c.ctl(append(skip, "--accept-difference")...)
	c.Eventually(30*time.Second, "replay to go on behind the entry", func(context.Context) error {
		if n := query[int](c, region, "SELECT count(*) FROM stock"); n != 10 {
			return errors.New("the next one has not arrived")
		}
		return nil
	})
	if out := c.ctl("status"); !strings.Contains(out, "an operator skipped it") {
		t.Errorf("status does not show that the region may differ: %s", out)
	}

	c.AllowCopy(region)
	c.ctl("replay", "seed", "--region", region)
	c.Eventually(2*time.Minute, "the image to take the database's place", func(ctx context.Context) error {
		if taken, err := queryIn[bool](ctx, c.DSN(region), "SELECT EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass('sideline') AND attname = 'id')"); err != nil || !taken {
			return fmt.Errorf("the region has its old database (%w)", err)
		}
		return nil
	})
	c.AwaitEqual()
	if out := c.ctl("status"); strings.Contains(out, "an operator skipped it") {
		t.Errorf("status shows a difference that is gone: %s", out)
	}
	c.Exec(leader, "DROP TABLE sideline, stock")
	c.AwaitEqual()
}
