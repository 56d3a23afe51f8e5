package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
)

// TestNoFollowerCanBeSeeded: an index that only the writer's session can compute, hidden from the
// check of the statement, stops all followers and every copy. The leader raises the alarm, and
// the way out that it names works.
func TestNoFollowerCanBeSeeded(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	c.AllowStop(c.Others(leader)...)
	c.AllowCopy(c.Others(leader)...)
	c.Exec(leader, "SET app.salt = 'pepper'", "CREATE TABLE member (id int PRIMARY KEY)",
		`CREATE FUNCTION salted(id int) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
			DECLARE salt text; BEGIN EXECUTE 'SELECT current_' || 'setting(''app.salt'')' INTO salt; RETURN id || salt; END $$`,
		"CREATE INDEX member_salted ON member (salted(id))", "INSERT INTO member VALUES (1)")
	const alarm = "no other region can take over"
	c.Eventually(2*time.Minute, "the leader's alarm", func(context.Context) error {
		if health := c.replica(leader).Health; !strings.HasPrefix(health, alarm) || !strings.Contains(health, "drop or correct") {
			return errors.New(health)
		}
		return nil
	})
	if !c.replica(leader).Healthy {
		t.Error("the only region that works is not ready")
	}
	c.Eventually(time.Minute, "doctor to fail with the alarm and the index", func(context.Context) error {
		if out, err := c.Paxosctl("doctor"); err == nil || !strings.Contains(out, alarm) || !strings.Contains(out, "member_salted") {
			return fmt.Errorf("%v: %s", err, out)
		}
		return nil
	})
	c.Exec(leader, "DROP INDEX member_salted")
	c.AwaitEqual()
	c.Eventually(time.Minute, "the alarm to end", func(context.Context) error {
		if health := c.replica(leader).Health; strings.Contains(health, alarm) {
			return errors.New(health)
		}
		return nil
	})
}
