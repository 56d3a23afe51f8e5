package console

import (
	"sync"
	"time"

	"quorate/sidecar/status/admin"
)

// eventsMax bounds Events. The oldest one goes.
const eventsMax = 12

type event struct {
	Time time.Time `json:"time"`
	Text string    `json:"text"`
}

// Events are the latest changes of leader, and of the regions that answer, since the sidecar started. The zero value has none.
type Events struct {
	mu     sync.Mutex
	leader string
	silent map[string]bool
	latest []event
}

// Observe notes how a status differs from the one before.
func (e *Events) Observe(v admin.ClusterStatus, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	add := func(text string) { e.latest = append(e.latest, event{now, text}) }
	silent := map[string]bool{}
	for _, r := range v.Regions {
		switch silent[r.Name] = !r.SilentSince.IsZero(); {
		case silent[r.Name] && !e.silent[r.Name]:
			add(r.Name + " does not answer")
		case !silent[r.Name] && e.silent[r.Name]:
			add(r.Name + " answers")
		}
	}
	switch v.Leader {
	case e.leader:
	case "":
		add(e.leader + " no longer leads, and no other region does")
	default:
		add(v.Leader + " leads")
	}
	e.leader, e.silent, e.latest = v.Leader, silent, e.latest[max(0, len(e.latest)-eventsMax):]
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
