package console

import (
	"sync"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// eventsMax bounds Events. The oldest one goes.
const eventsMax = 12

type event struct {
	Time time.Time `json:"time"`
	Text string    `json:"text"`
}

// Events are the latest changes of leader, of the regions that answer, and of their databases' service, since the
// sidecar started. The zero value has none.
type Events struct {
	mu      sync.Mutex
	leader  string
	regions map[string]outages
	latest  []event
}

// outages is what the events have told of a region.
type outages struct{ silent, outOfService bool }

// Observe notes how a status differs from the one before.
func (e *Events) Observe(v admin.ClusterStatus, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	add := func(text string) { e.latest = append(e.latest, event{now, text}) }
	regions := map[string]outages{}
	for _, r := range v.Regions {
		was := e.regions[r.Name]
		is := outages{silent: !r.SilentSince.IsZero(), outOfService: was.outOfService}
		if r.Reachable {
			is.outOfService = r.HasDatabase() && r.Problems.Has(health.OutOfService)
		}
		switch {
		case is.silent && !was.silent:
			e.latest = append(e.latest, event{r.SilentSince, r.Name + " does not answer"})
		case !is.silent && was.silent:
			add(r.Name + " answers")
		}
		switch {
		case is.outOfService && !was.outOfService:
			add("the database of " + r.Name + " is out of service")
		case !is.outOfService && was.outOfService:
			add("the database of " + r.Name + " is back")
		}
		regions[r.Name] = is
	}
	switch v.Leader {
	case e.leader:
	case "":
		add(e.leader + " no longer leads, and no other region does")
	default:
		add(v.Leader + " leads")
	}
	e.leader, e.regions, e.latest = v.Leader, regions, e.latest[max(0, len(e.latest)-eventsMax):]
}

// list returns the events, the newest last. e may be nil.
func (e *Events) list() []event {
	if e == nil {
		return []event{}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return append([]event{}, e.latest...)
}
