package sqlviews

import (
	"testing"
	"time"

	"quorate/replication/catalog"
)

// What changes while nothing happens does not count as a change of the state.
func TestLastingOf(t *testing.T) {
	now := time.Now()
	state := catalog.State{Shard: "eu", Applied: 5, LeaseLeftSeconds: 1.5, Regions: []catalog.RegionState{{Region: "r2", LastHeard: &now}}}
	before := lastingOf(state)
	later := now.Add(time.Second)
	state.LeaseLeftSeconds, state.Regions[0].LastHeard = 1.2, &later
	if lastingOf(state) != before || state.Regions[0].LastHeard == nil {
		t.Error("a state that lasts counts as changed, or was changed")
	}
	for name, change := range map[string]func(){
		"applied": func() { state.Applied++ }, "leader": func() { state.Leader = "r3" }, "a region": func() { state.Regions[0].Health = "does not answer" },
	} {
		before := lastingOf(state)
		if change(); lastingOf(state) == before {
			t.Errorf("%s: the change does not count", name)
		}
	}
	state.Regions[0].LastHeard, state.Regions[0].Health = nil, "does not answer: connection reset by 127.0.0.1:53478"
	down := lastingOf(state)
	state.Regions[0].Health = "does not answer: connection reset by 127.0.0.1:53510"
	if lastingOf(state) != down {
		t.Error("each attempt to reach a region that is down counts as a change")
	}
}
