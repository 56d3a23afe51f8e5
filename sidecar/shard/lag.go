package shard

import (
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/status/admin"
)

// slotTimes remembers approximately when slots were chosen. The longer ago that is, the fewer of them it remembers.
type slotTimes struct {
	slots []paxosgroup.Slot
	times []time.Time
}

const (
	slotTimesMax = 4096
	// A time may be too early by this part of its age. A year then takes less than a third of slotTimesMax.
	slotTimesPrecision = 32
)

func (t *slotTimes) add(slot paxosgroup.Slot, now time.Time) {
	if n := len(t.times); n > 0 && now.Sub(t.times[n-1]) < 100*time.Millisecond {
		t.slots[n-1] = slot // the older time gives the upper bound of the lag
		return
	}
	if len(t.slots) >= slotTimesMax {
		t.thin(now)
	}
	t.slots = append(t.slots, slot)
	t.times = append(t.times, now)
}

// thin joins neighbours that are close to each other for their age.
func (t *slotTimes) thin(now time.Time) {
	last := 0
	for i := 1; i < len(t.slots); i++ {
		if i+1 == len(t.slots) || t.times[i+1].Sub(t.times[last]) > now.Sub(t.times[i+1])/slotTimesPrecision {
			last++
			t.times[last] = t.times[i]
		}
		t.slots[last] = t.slots[i]
	}
	t.slots, t.times = t.slots[:last+1], t.times[:last+1]
}

// lag returns how long ago the slot after applied was chosen.
func (t *slotTimes) lag(applied, learned paxosgroup.Slot, now time.Time) time.Duration {
	if applied >= learned {
		return 0
	}
	if i := slices.IndexFunc(t.slots, func(s paxosgroup.Slot) bool { return s > applied }); i >= 0 {
		return now.Sub(t.times[i])
	}
	return 0
}

// unreceived returns the age of the oldest entry that this region's log lacks, if the leader has reported that the
// log is behind and it ends at the given slot; else 0.
func (s *Shard) unreceived(learned paxosgroup.Slot) time.Duration {
	if a := s.group.Status().Arrears; learned < a.Slot {
		return s.set.now().Sub(a.Since)
	}
	return 0
}

// dataAge returns the age of the oldest entry that this region's database lacks, whether or not its log has that. The caller holds mu.
func (s *Shard) dataAge(now time.Time) time.Duration {
	return max(s.view.chosenAt.lag(s.role.applied, s.view.learned, now), s.unreceived(s.view.learned))
}

// ownLag returns how far this region's database is behind: dataAge, or the time that replay needs if that is longer. The caller holds mu.
func (s *Shard) ownLag(standsStill bool, now time.Time) time.Duration {
	if standsStill || s.role.held {
		s.role.catchUp.Interrupt()
	}
	applied, learned := s.role.applied, s.view.learned
	return max(s.role.catchUp.Lag(now, uint64(learned-min(learned, applied)), s.view.chosenAt.lag(applied, learned, now)), s.unreceived(learned))
}

// caughtUp reports whether a database is good for reads. Under steady writes some chosen entry is nearly always waiting, even in
// the leader, so it cannot be asked to have applied them all. Readers care how old the data is, and not how long replay will need:
// two slow batches would otherwise take all followers from a load balancer at once. The entries that the sidecar has found in its log
// may have any age, so the database must have all of these.
func (v *logView) caughtUp(applied paxosgroup.Slot, age time.Duration) bool {
	return applied >= v.undated && age <= admin.CaughtUpWithin
}

// missedAge returns how old the commits may be that the database lacks since the region was out of touch. The caller holds mu.
func (s *Shard) missedAge() time.Duration {
	return s.contact.MissedAge(min(s.role.applied, s.view.learned))
}

// caughtUp reports whether the database is good for reads, as far as the shard's own log is concerned. The caller holds mu.
func (s *Shard) caughtUp(now time.Time) bool {
	age := s.missedAge()
	if s.group != nil { // A new shard does not take part in its group at once.
		age = max(age, s.dataAge(now))
	}
	return s.view.caughtUp(s.role.applied, age)
}

// othersCaughtUp reports whether the database is good for reads in every shard beside main that has a log of its own. The caller holds mu.
func (set *Set) othersCaughtUp(now time.Time) bool {
	return !slices.ContainsFunc(set.known[1:], func(s *Shard) bool { return s.Apart() && !s.caughtUp(now) })
}

// electionWithin is how long a region can be without a leader during an ordinary election.
func electionWithin(lease time.Duration) time.Duration { return max(2*lease, leaderWithin) }

// electing reports whether an ordinary election explains that no leader has a lease: the region has just lost its leader,
// or has just been elected. A sidecar that has just started may never have known a leader, so it has lost none.
func electing(st paxosgroup.Status, now paxosgroup.Instant, uptime, lease time.Duration) bool {
	if st.Role == paxosgroup.Leader {
		return st.LeaseUntil <= now && now.Sub(st.LeadsSince) <= lease
	}
	return st.LeaderLastKnown != 0 && now.Sub(st.LeaderLastKnown) <= electionWithin(lease) && uptime > electionWithin(lease)
}

// leaderlessLag returns the age of the oldest commit that a region without a leader may lack. Such a region cannot tell an
// idle cluster from one that goes on without it, so it must not report that it lacks nothing. An ordinary election
// takes little more than a lease, and does not count.
func leaderlessLag(st paxosgroup.Status, now paxosgroup.Instant, lease time.Duration) time.Duration {
	if since := now.Sub(st.LeaderLastKnown); st.LeaderLastKnown != 0 && since > electionWithin(lease) {
		return since
	}
	return 0
}

// answerAgeMax is how old another region's latest answer can be. That region may have younger entries by now.
const answerAgeMax = 3 * time.Second

// withArrears raises the lag of the regions that lack old entries of this region's log. A region that hears no leader
// does not know of these entries, and the last answer of a silent one stays as it was.
func (s *Shard) withArrears(status admin.ClusterStatus) admin.ClusterStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	for i := range status.Regions {
		if r := &status.Regions[i]; r.Applied != 0 && s.view.chosenAt.lag(r.Chosen, s.view.learned, now) > answerAgeMax {
			r.Lag = max(r.Lag, s.view.chosenAt.lag(r.Applied, s.view.learned, now))
		}
	}
	return status
}
