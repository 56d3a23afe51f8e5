package upgrade

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
)

// Release 0.7 logs a transaction id near 2^64 for a write in a database that was idle for 2^31 transactions. No server can
// reach that id, so no region can take over. After the upgrade each can.
func TestUpgradeAfterAnImpossibleTransactionID(t *testing.T) {
	ctx, r := found(t, release07)
	leader := r.Leader()
	r.awaitLevel(leader, r.from.level)
	idle := r.InFurther("archive")
	idle.Exec(leader, "CREATE TABLE notes (id int PRIMARY KEY)")
	idle.AwaitEqual()
	r.PassHalfAnEpoch()
	idle.Exec(leader, "INSERT INTO notes VALUES (1)")
	idle.AwaitEqual()
	r.Eventually(time.Minute, "a follower that cannot reach the logged id", func(ctx context.Context) error {
		if health := r.Region(r.Others(leader)[0]).Health; !strings.Contains(health, "transaction id") {
			return errors.New(health)
		}
		return nil
	})

	r.upgradeCold(ctx)
	idle.Exec(r.Leader(), "INSERT INTO notes VALUES (2)")
	next := r.Others(r.Leader())[0]
	r.HandOver(next)
	idle.Exec(next, "INSERT INTO notes VALUES (3)")
	idle.AwaitEqual()
	var rows int
	if err := idle.Connect(next).QueryRow(ctx, "SELECT count(*) FROM notes").Scan(&rows); err != nil || rows != 3 {
		t.Errorf("%s has %d rows of 3: %v", next, rows, err)
	}
}
