package region

import (
	"context"
	"slices"
	"time"

	"quorate/replication/preflight"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/health"
	"quorate/tick"
)

// guardEvery is how often the other databases of the server are looked at. The watchdog sees
// within watchInterval that there is another one.
const guardEvery = 10 * time.Second

// guardSkippedMax is how long the looks are skipped while all is well and the WAL shows no change of any database's
// catalogs. Each costs the server a new process for every database. The look after this time is a minute after the last.
const guardSkippedMax = time.Minute - guardEvery/2

// guardOtherDatabases keeps tables out of the server's other databases. What it finds there never ends the
// session: the region goes on, and HEALTH tells.
// See docs/decisions/schema-changes.md#roles-and-other-databases.
func (c *connection) guardOtherDatabases(ctx context.Context) error {
	looking := pgserver.PeriodicCheck{What: "guard the other databases", Log: c.log}
	due := c.server.Catalogs.DueWithin(guardSkippedMax)
	for templates := true; ; {
		found, err := c.databases.Guard(ctx, templates)
		if ctx.Err() != nil {
			return nil
		}
		if err != nil {
			_ = looking.Failed(err) // without a bound it only logs
		} else {
			looking.Succeeded()
			c.region.noteDatabases(found)
			templates = false // the next CREATE DATABASE of a script would wait for a session with its template
		}
		for again := false; !again; {
			select {
			case <-ctx.Done():
				return nil
			case <-tick.After(guardEvery):
				again = due() || err != nil || len(found) > 0
			case <-c.listChanged:
				again = true
			}
		}
	}
}

// noteDatabases reports what is wrong with other databases, and logs what is new.
func (r *Region) noteDatabases(found []preflight.Problem) {
	problems := make([]health.Problem, len(found))
	for i, p := range found {
		problems[i] = health.Of(p.Text, p.SQL())
	}
	before := r.health.Set(health.OtherDatabases, problems...)
	for i, p := range found {
		if !slices.Contains(before, problems[i]) {
			r.log.Warn("another database of the server needs attention", "problem", p.String())
		}
	}
}
