package pgroles

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/health"
)

const (
	// strayTold is how long HEALTH mentions what was set back.
	strayTold = 10 * time.Minute
	// strayNamed is how many objects it names.
	strayNamed = 3
)

var showRecentLog = fixes.ShowRecentLog.Text("10")

// Report adds the problems with roles and settings to HEALTH. The caller holds the monitor.
func (c *Carried) Report(p *health.Report) {
	leader := cmp.Or(c.main.TermRegion(), "LEADER")
	p.Add(health.StrayRoles, health.Of(c.stray.describe(leader), "psql -h HOST -c 'COMMAND'   # HOST: the server of region "+leader))
	p.Add(health.StrayRoles, health.Of(c.doubted.String(), showRecentLog))
	p.Add(health.RolesNotApplied, health.Of(c.describeProblems(), showRecentLog))
}

// NotApplied names one of the leader's roles and settings that this region could not apply; empty if there is none.
func (c *Carried) NotApplied() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.problems) == 0 || c.main.Writable() {
		return ""
	}
	return c.problems[0].What
}

// describeProblems says what could not be applied; it is empty if everything was.
func (c *Carried) describeProblems() string {
	if len(c.problems) == 0 {
		return ""
	}
	more := ""
	if n := len(c.problems) - 1; n > 0 {
		more = fmt.Sprintf(", and %d more", n)
	}
	return fmt.Sprintf("some roles or settings differ from the leader's, retrying: %s%s", c.problems[0], more)
}

// strayGlobals are roles and settings that were changed in this region alone.
type strayGlobals struct {
	objects []string
	seen    time.Time
}

// describe names them, and the region that leads main at present.
func (s *strayGlobals) describe(leader string) string {
	if len(s.objects) == 0 || time.Since(s.seen) > strayTold {
		return ""
	}
	return fmt.Sprintf("roles or settings were changed in this region alone, and are set back to the leader's: %s. Run such commands in region %s, which leads main",
		someOf(s.objects), leader)
}

// add adds what was seen now.
func (s *strayGlobals) add(objects []string) {
	if time.Since(s.seen) > strayTold {
		s.objects = nil
	}
	s.objects = append(slices.DeleteFunc(s.objects, func(o string) bool { return slices.Contains(objects, o) }), objects...)
	s.seen = time.Now()
}

// doubtedRoles are roles that the leader lacks, and that stay only because roles.json could not be read.
type doubtedRoles struct {
	names []string
	seen  time.Time
}

func (d *doubtedRoles) String() string {
	if len(d.names) == 0 || time.Since(d.seen) > strayTold {
		return ""
	}
	return "roles.json was unreadable, so these roles, which the leader lacks, now count as this server's own: " + someOf(d.names) +
		". Drop those that were created here by mistake"
}

// someOf names the first objects, and counts the others.
func someOf(objects []string) string {
	if n := len(objects) - strayNamed; n > 0 {
		return fmt.Sprintf("%s, and %d more", strings.Join(objects[:strayNamed], ", "), n)
	}
	return strings.Join(objects, ", ")
}
