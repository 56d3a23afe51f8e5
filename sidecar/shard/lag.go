package shard

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/replay"
	"quorate/sidecar/cluster"
	"quorate/sidecar/shard/pacing"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// slotTimes remembers approximately when slots were chosen. The longer ago that is, the fewer of them it remembers.
type slotTimes struct {
	slots []paxosgroup.Slot
	times []time.Time
}

const (
	slotTimesMax = 4096
	// A time may be too early by its age divided by slotTimesPrecision. A year then takes less than a third of slotTimesMax.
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

// thin merges neighbouring records whose times are close, relative to their age.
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

// dataAge returns the age of the oldest entry that this region's database lacks, whether or not its log has the entry. The caller holds mu.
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

// standsAfter is how long a follower's replay may stand still and still count for the lag, unless its region says that it is at work.
const standsAfter = 5 * time.Second

// catchUpShare sets how fast a database must make up for a standstill before writers are slowed for it: the
// excused lag shrinks by the elapsed time divided by catchUpShare.
const catchUpShare = 4

// pacer tells a leader how far behind the databases are that it needs.
type pacer struct {
	seen   map[paxosgroup.ReplicaID]progress
	looked time.Time
}

type progress struct {
	applied paxosgroup.Slot
	moved   time.Time     // when replay was last seen to get that far; zero: not yet
	excused time.Duration // the part of its lag that is left from standstills
	catchUp pacing.CatchUp
}

// lag returns the lag of the slowest database in the fastest majority, which includes the leader's own: see
// pacing.CatchUp. A database that is behind and does not move is left out if its region is down, stopped, being
// re-seeded or held by an image, because slower writes would not help. A database that follows counts, however
// long a batch takes. Also left out is a database whose sidecar has just started: it reports slot 0 until it knows
// its database, and then the database's position. Nor does a database count while its replay waits for a lock or
// runs one long command, and the lag from that counts only if replay is slow to make up for it. behind returns how
// long ago the slot after the given one was chosen.
func (p *pacer) lag(st paxosgroup.Status, others followers, now time.Time, behind func(applied paxosgroup.Slot) time.Duration) time.Duration {
	if p.seen == nil {
		p.seen = make(map[paxosgroup.ReplicaID]progress)
	}
	passed := min(now.Sub(p.looked), standsAfter) // since the last look, unless the region did not lead then
	p.looked = now
	var lags []time.Duration
	for _, peer := range st.Peers {
		if m, ok := st.Membership.Member(peer.ID); !ok || m.Kind != paxosgroup.Voter {
			continue
		}
		was := p.seen[peer.ID]
		if peer.Applied != was.applied {
			moved := now
			if was.applied == 0 || peer.Applied < was.applied {
				moved = time.Time{}
			}
			if !moved.IsZero() { // replay has had work since it last moved, or since the next slot was chosen
				was.catchUp.Applied(now, uint64(peer.Applied-was.applied), min(now.Sub(was.moved), behind(was.applied)))
			}
			was.applied, was.moved = peer.Applied, moved
		}
		lag, still := behind(peer.Applied), others.standsStill(peer.ID)
		if still {
			was.catchUp.Interrupt()
			was.excused = min(was.excused+passed, lag)
		} else {
			was.excused = min(max(was.excused-passed/catchUpShare, 0), lag)
		}
		p.seen[peer.ID] = was
		if lag == 0 || !still && (now.Sub(was.moved) < standsAfter || peer.Applied != 0 && others.replaying(peer.ID)) {
			lags = append(lags, was.catchUp.Lag(now, uint64(st.Chosen-min(st.Chosen, peer.Applied)), lag)-was.excused)
		}
	}
	needed := cluster.DatabasesOf(st.Membership) / 2 // beside the leader's own
	if needed == 0 || len(lags) == 0 {
		return 0
	}
	slices.Sort(lags)
	return lags[min(needed, len(lags))-1]
}

// slowed returns a warning if replay is behind, and otherwise "". The warning names the disk or the table that
// slows replay, if one does, and fix says how to investigate. The caller holds mu.
func (s *Shard) slowed(lag time.Duration) (text, fix string) {
	if lag <= s.cfg.Replay.MaxLag || s.session == nil {
		return "", ""
	}
	if s.unreceived(s.view.learned) > lag/2 {
		return fmt.Sprintf("replay is %v behind, because the log has not arrived from the other regions yet", lag.Round(time.Second)), health.FollowStatus
	}
	table, part := s.session.replays.Slowest()
	text, fix = pacing.Advice(lag, pacing.Causes{Table: table, TablePart: part, DiskPart: s.session.replays.DiskPart()})
	return text, cmp.Or(fix, health.FollowStatus)
}

// heldUp names the session whose lock has held up replay for longer than the given time, and says how to end it.
// It returns "" if there is no such session. Shorter waits are normal: they end by themselves.
func heldUp(b *replay.Blocker, longer time.Duration) (text, fix string) {
	if b == nil {
		return "", ""
	}
	waited := time.Since(b.Since)
	if waited <= longer {
		return "", ""
	}
	return fmt.Sprintf("replay has waited %v for a lock of session %d of user %s (application %q, %s)", waited.Round(time.Second), b.PID, b.User,
			b.Application, b.State),
		fmt.Sprintf("SELECT pg_terminate_backend(%d);", b.PID)
}

// LagMeter measures how far replay in other regions is behind the logs that this region leads. The
// zero value is ready for use.
type LagMeter struct{ shards map[*Shard]*pacer }

// Measure returns the lag of the slowest shard.
func (m *LagMeter) Measure(set *Set, now time.Time) (lag time.Duration) {
	if m.shards == nil {
		m.shards = make(map[*Shard]*pacer)
	}
	for _, s := range set.All() {
		st := s.group.Status()
		if m.shards[s] == nil {
			m.shards[s] = &pacer{}
		}
		s.mu.Lock()
		if st.Role == paxosgroup.Leader && s.role.state == admin.StateLeading {
			lag = max(lag, m.shards[s].lag(st, s.followers(st), now,
				func(applied paxosgroup.Slot) time.Duration { return s.view.chosenAt.lag(applied, s.view.learned, now) }))
		}
		s.mu.Unlock()
	}
	return lag
}
