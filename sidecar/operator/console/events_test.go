package console

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// sight is what r3 sees of the regions r1, r2 and r3, from a second on.
type sight struct {
	second       int
	leader       string
	silent       string // the regions that do not answer
	outOfService string // the regions whose databases are stopped
	leaderOfR2   string
}

// eventsOf has r3 look once a second for a minute, and returns its events, each with its second.
func eventsOf(sights []sight) (texts []string) {
	var e Events
	var current sight
	since := map[string]time.Time{}
	for second := range 60 {
		now := time.Unix(int64(second), 0)
		if len(sights) > 0 && sights[0].second == second {
			current, sights = sights[0], sights[1:]
		}
		v := admin.ClusterStatus{Region: "r3", Leader: current.leader}
		for _, name := range []string{"r1", "r2", "r3"} {
			r := admin.RegionStatus{Name: name, Reachable: !strings.Contains(current.silent, name)}
			if r.Reachable {
				delete(since, name)
			} else if since[name].IsZero() {
				since[name] = now
			}
			if r.SilentSince = since[name]; strings.Contains(current.outOfService, name) {
				r.Problems = health.Kinds{health.OutOfService}
			}
			v.Regions = append(v.Regions, r)
		}
		v.Regions[1].Leader = current.leaderOfR2
		e.Observe(v, now)
	}
	for _, x := range e.list() {
		texts = append(texts, fmt.Sprint(x.Time.Unix(), " ", x.Text))
	}
	return texts
}

func TestEvents(t *testing.T) {
	const lost, regained = " r3 has lost contact with the majority", " r3 has contact with the majority again"
	for _, tc := range []struct {
		name   string
		sights []sight // after r1 has led from second 0
		want   []string
	}{
		{"the leader is killed, and replaced at once",
			[]sight{{second: 10, leader: "r1", silent: "r1"}, {second: 11, silent: "r1"}, {second: 12, leader: "r2", silent: "r1"}, {second: 30, leader: "r2"}},
			[]string{"10 r1 does not answer", "12 r2 leads", "30 r1 answers"}},
		{"no region leads for a while",
			[]sight{{second: 10}, {second: 20, leader: "r1"}},
			[]string{"10 r1 no longer leads, and no other region does", "20 r1 leads"}},
		{"a region restarts quickly",
			[]sight{{second: 10, leader: "r1", silent: "r2"}, {second: 11, leader: "r1"}},
			[]string{"10 r2 does not answer", "11 r2 answers"}},
		{"this region is cut off, and misses and finds the others one by one",
			[]sight{{second: 10, leader: "r1", silent: "r1"}, {second: 11, silent: "r1"}, {second: 12, silent: "r1 r2"}, {second: 30, silent: "r1"}, {second: 35}, {second: 36, leader: "r1"}},
			[]string{"12" + lost, "30" + regained}},
		{"only the link to the leader is cut",
			[]sight{{second: 10, silent: "r1", leaderOfR2: "r1"}, {second: 30, leader: "r1"}},
			[]string{"10 r1 does not answer", "30 r1 answers"}},
		{"two regions fail in turn",
			[]sight{{second: 10, leader: "r1", silent: "r2"}, {second: 20, silent: "r1 r2"}, {second: 30, leader: "r1"}},
			[]string{"10 r2 does not answer", "20" + lost, "30" + regained, "30 r2 answers"}},
		{"two regions fail at once, and only one returns",
			[]sight{{second: 10, silent: "r1 r2"}, {second: 30, silent: "r1"}, {second: 32, leader: "r2", silent: "r1"}},
			[]string{"10" + lost, "30" + regained, "30 r1 does not answer", "32 r2 leads"}},
		{"a database's outage is one event, although its region falls silent meanwhile",
			[]sight{{second: 10, leader: "r1", outOfService: "r2"}, {second: 20, leader: "r1", silent: "r2"}, {second: 30, leader: "r1", outOfService: "r2"}, {second: 40, leader: "r1"}},
			[]string{"10 the database of r2 is out of service", "20 r2 does not answer", "30 r2 answers", "40 the database of r2 is back"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, want := eventsOf(append([]sight{{leader: "r1"}}, tc.sights...)), append([]string{"0 r1 leads"}, tc.want...)
			if !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestOldEventsAreDropped(t *testing.T) {
	var sights []sight
	for second := range 2 * eventsMax {
		sights = append(sights, sight{second: second, leader: []string{"r1", "r2"}[second%2]})
	}
	if got := eventsOf(sights); len(got) != eventsMax || got[0] != fmt.Sprint(eventsMax, " r1 leads") {
		t.Errorf("got %q", got)
	}
}
