package cluster

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"
)

// imagesBesideUpkeep takes a backup, and seeds a region, while a job drops, empties and refreshes tables
// far more often than an image takes.
func imagesBesideUpkeep(t *testing.T, r restoring) {
	leader := r.Leader()
	r.Exec(leader, "CREATE TABLE events (hour int) PARTITION BY LIST (hour)", "CREATE TABLE events_0 PARTITION OF events FOR VALUES IN (0)",
		"CREATE TABLE queue (job int)", "CREATE MATERIALIZED VIEW hours AS TABLE events")
	ctx, cancel := context.WithCancel(t.Context())
	var job sync.WaitGroup
	stop := func() { cancel(); job.Wait() }
	defer stop()
	conn := r.Connect(leader)
	job.Go(func() {
		for hour := 1; ctx.Err() == nil; hour++ {
			_, err := conn.Exec(t.Context(), fmt.Sprintf(`DROP TABLE events_%d; CREATE TABLE events_%[2]d PARTITION OF events FOR VALUES IN (%[2]d);
				INSERT INTO events VALUES (%[2]d); TRUNCATE queue; INSERT INTO queue VALUES (%[2]d); REFRESH MATERIALIZED VIEW hours`, hour-1, hour))
			if err != nil {
				t.Errorf("upkeep: %v", err)
				return
			}
			time.Sleep(200 * time.Millisecond)
		}
	})
	r.Backup(true)
	wiped := r.Others(leader)[0]
	r.Do("wipe "+wiped, func(ctx context.Context) error { return r.Wipe(ctx, wiped) })
	r.StartAgain(wiped)
	r.Eventually(2*time.Minute, "a database in "+wiped, func(context.Context) error {
		if state := r.Region(wiped).State; state != "following" {
			return fmt.Errorf("it is %s", state)
		}
		return nil
	})
	stop()
	r.AwaitEqual()
	r.Backup(false)
	r.restore("upkeep", "--latest")
	r.wantState("upkeep", r.state(leader))
	r.Exec(leader, "DROP TABLE events, queue CASCADE")
	r.Backup(true) // so that later restores need not replay the job
}
