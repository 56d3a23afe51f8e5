package console

import (
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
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

// An outage is one event, also if the region falls silent meanwhile, and silence has the time that the regions' table shows.
func TestEventsOfADatabase(t *testing.T) {
	var e Events
	since := time.Unix(60, 0)
	stopped := admin.RegionStatus{Name: "r1", Reachable: true, Problems: health.Kinds{health.OutOfService}}
	for _, r := range []admin.RegionStatus{stopped, stopped, {Name: "r1", SilentSince: since}, stopped, {Name: "r1", Reachable: true}} {
		e.Observe(admin.ClusterStatus{Regions: []admin.RegionStatus{r}}, since.Add(time.Second))
	}
	later := since.Add(time.Second)
	want := []event{{later, "the database of r1 is out of service"}, {since, "r1 does not answer"}, {later, "r1 answers"}, {later, "the database of r1 is back"}}
	if got := e.list(); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
