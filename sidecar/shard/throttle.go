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

// standsAfter is how long replay may stand still and count, unless its region says that it is at work.
const standsAfter = 5 * time.Second

// catchUpShare is how fast a database must make up for a standstill before writers are slowed for
// it: by the time that passes, divided by this.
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

// lag returns the lag of the slowest database in the fastest majority, which includes
// the leader's own: see pacing.CatchUp. A database that is behind and does not move is left out if its region
// is down, stopped, being re-seeded or held by an image, because slower writes would not help. One that
// follows counts, however long a batch takes. Also left out is one whose sidecar
// has just started: it reports slot 0 until it knows its database, and then where that
// stands. Nor does a database count while its replay waits for a lock or runs one long
// command, and the lag from that counts only if replay is slow to make up for it.
// behind returns how long ago the slot after the given one was chosen.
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

// slowed says that replay is behind, names the disk or the table that keeps it there if one does, and says
// how to look at it; "": it is not behind. The caller holds mu.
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

// heldUp names the session whose lock has held up replay for longer than the given time, and
// how to end it; "": none has. Shorter waits are normal: they end by themselves.
func heldUp(b *replay.Blocker, longer time.Duration) (text, fix string) {
	if b == nil {
		return "", ""
	}
	waited := time.Since(b.Since)
	if waited <= longer {
		return "", ""
	}
	return fmt.Sprintf("replay has waited %v for a lock of session %d of user %s (application %q, %s)", waited.Round(time.Second), b.PID, b.User, b.Application, b.State),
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
			lag = max(lag, m.shards[s].lag(st, s.followers(st), now, func(applied paxosgroup.Slot) time.Duration { return s.view.chosenAt.lag(applied, s.view.learned, now) }))
		}
		s.mu.Unlock()
	}
	return lag
}
