package console

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

const (
	// eventsMax bounds Events. The oldest one goes.
	eventsMax = 12
	// lossWithin is the time in which a region that is cut off misses the leader and all other regions, one by one.
	lossWithin = 3 * time.Second
	// returnWithin is the time in which it connects to all of them again after the first ones have answered.
	returnWithin = 10 * time.Second
)

type event struct {
	Time time.Time `json:"time"`
	Text string    `json:"text"`
}

// Events are the latest changes of leader, of the regions that answer, and of their databases' service, since the
// sidecar started. The zero value has none.
//
// A region that reaches no majority cannot tell whether the others have failed or it is cut off itself. It records
// only that it has lost contact. So a missing region or leader becomes an event only after the majority has gone on
// answering for lossWithin. The event has the time at which the loss was first seen.
type Events struct {
	mu       sync.Mutex
	isolated bool      // this region reaches no majority
	rejoined time.Time // when it last ceased to be isolated
	leader   string    // the last one that an event has named
	vacancy  absence   // of a leader
	regions  map[string]outages
	latest   []event
}

// outages is what is known of a region's failures.
type outages struct {
	silence      absence
	outOfService bool
}

// absence is a time in which a region or the leader is missed. The zero value is none.
type absence struct {
	since    time.Time
	recorded bool // it has an event
}

// Observe notes how a status differs from the one before.
func (e *Events) Observe(v admin.ClusterStatus, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.observeContact(v, now)
	regions := map[string]outages{}
	for _, r := range v.Regions {
		regions[r.Name] = e.observeRegion(r, now)
	}
	e.regions = regions
	e.observeLeader(v, now)
	slices.SortStableFunc(e.latest, func(a, b event) int { return a.Time.Compare(b.Time) })
	e.latest = e.latest[max(0, len(e.latest)-eventsMax):]
}

func (e *Events) add(at time.Time, text string) { e.latest = append(e.latest, event{at, text}) }

func (e *Events) observeContact(v admin.ClusterStatus, now time.Time) {
	// A region that has not been asked yet is neither reachable nor silent.
	isolated := !isMajority(v.Regions, func(r admin.RegionStatus) bool { return r.SilentSince.IsZero() })
	switch {
	case isolated && !e.isolated:
		e.add(now, v.Region+" has lost contact with the majority")
	case !isolated && e.isolated:
		e.add(now, v.Region+" has contact with the majority again")
		e.rejoined = now
	}
	e.isolated = isolated
}

func (e *Events) observeRegion(r admin.RegionStatus, now time.Time) outages {
	o, silent := e.regions[r.Name], r.Name+" does not answer"
	if !r.SilentSince.IsZero() {
		o.silence.since = r.SilentSince
		e.recordIfLasting(&o.silence, silent, now)
	} else if ended := o.silence; !ended.since.IsZero() {
		if !ended.recorded && !e.isolated && ended.since.After(e.rejoined) {
			e.add(ended.since, silent)
			ended.recorded = true
		}
		if ended.recorded {
			e.add(now, r.Name+" answers")
		}
		o.silence = absence{}
	}
	if is := r.HasDatabase() && r.Problems.Has(health.OutOfService); r.Reachable && is != o.outOfService {
		if o.outOfService = is; is {
			e.add(now, "the database of "+r.Name+" is out of service")
		} else {
			e.add(now, "the database of "+r.Name+" is back")
		}
	}
	return o
}

func (e *Events) observeLeader(v admin.ClusterStatus, now time.Time) {
	switch {
	case v.Leader != "":
		if v.Leader != e.leader || e.vacancy.recorded {
			e.add(now, v.Leader+" leads")
		}
		e.leader, e.vacancy = v.Leader, absence{}
	case e.leader == "":
	case slices.ContainsFunc(v.Regions, func(r admin.RegionStatus) bool { return r.Reachable && r.Leader != "" }):
		// Another region still hears a leader.
	default:
		e.vacancy.since = cmp.Or(e.vacancy.since, now)
		e.recordIfLasting(&e.vacancy, e.leader+" no longer leads, and no other region does", now)
	}
}

// recordIfLasting gives an absence its event once this region's own isolation no longer explains it.
func (e *Events) recordIfLasting(a *absence, text string, now time.Time) {
	seen, doubt := a.since, lossWithin
	if !seen.After(e.rejoined) {
		seen, doubt = e.rejoined, returnWithin
	}
	if !a.recorded && !e.isolated && now.Sub(seen) >= doubt {
		e.add(seen, text)
		a.recorded = true
	}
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
