package chaos

import (
	"context"
	"time"
)

// keepTemporaryTable keeps a session with a temporary table in a region until ctx ends. That session commits
// once more when it is terminated, and the region must come back all the same.
func (r *run) keepTemporaryTable(ctx context.Context, region string) {
	for c := (&client{run: r, region: region}); ctx.Err() == nil; sleep(ctx, time.Second) {
		conn, err := c.connectToMember(ctx)
		if err != nil {
			continue
		}
		if _, err := conn.Exec(ctx, "BEGIN READ WRITE; CREATE TEMP TABLE report (id serial PRIMARY KEY); COMMIT"); err == nil {
			r.count("sessions with a temporary table", 1)
			_ = conn.PgConn().WaitForNotification(ctx) // It returns when the session or the round ends.
		}
		conn.Close(ctx)
	}
}
