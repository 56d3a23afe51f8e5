package console

import (
	"strings"
	"testing"
	"time"

	"quorate/sidecar/status/admin"
)

func TestEvents(t *testing.T) {
	var e Events
	observe := func(leader string, silentSince time.Time) {
		e.Observe(admin.ClusterStatus{Leader: leader, Regions: []admin.RegionStatus{{Name: "r1", SilentSince: silentSince}, {Name: "r2"}}}, time.Now())
	}
	observe("r1", time.Time{})
	observe("r1", time.Time{})
	observe("", time.Now())
	observe("r2", time.Now())
	observe("r2", time.Time{})
	var texts []string
	for _, x := range e.list() {
		texts = append(texts, x.Text)
	}
	if got := strings.Join(texts, "; "); got != "r1 leads; r1 does not answer; r1 no longer leads, and no other region does; r2 leads; r1 answers" {
		t.Errorf("got %s", got)
	}
	for range eventsMax {
		observe("r1", time.Time{})
		observe("r2", time.Time{})
	}
	if n := len(e.list()); n != eventsMax {
		t.Errorf("%d events are kept", n)
	}
}
