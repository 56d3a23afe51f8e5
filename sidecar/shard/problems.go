package shard

import (
	"fmt"
	"strings"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/health"
)

// showDisk shows how full the disks of the log are.
func (s *Shard) showDisk() string {
	return "df -h " + strings.Join(s.cfg.Log.Directories(), " ")
}

// leaderWithin is how long a sidecar that starts may need to hear of the leader.
const leaderWithin = 3 * time.Second

// leaderlessShown is how many shards without a leader are named.
const leaderlessShown = 3

// neverLed reports whether the shard has a log of its own in which no term was opened. A witness does
// not read terms, and leaves that to the other regions. The caller holds mu.
func (s *Shard) neverLed() bool {
	return !s.set.main.onlyLog() && s.Apart() && s.view.term.ballot.IsZero()
}

// problems returns everything that is wrong now. The caller holds mu.
func (s *Shard) problems(r *admin.RegionStatus, st paxosgroup.Status) *health.Report {
	p := s.set.health.Report(s.name, time.Now())
	p.Add(health.ReplayStopped, health.Of(s.stops.tellHalt(r), "paxosctl replay list"))
	if s.IsMain() {
		var leaderless []string
		for _, other := range s.set.known[1:] {
			if h := &other.stops.halt; h.Stop != nil {
				p.Add(health.ShardStopped, health.Of(fmt.Sprintf("shard %s: %s", other.name, strings.TrimSuffix(h.Stop.Problem+"; "+h.Aid, "; ")), "paxosctl replay list"))
			}
			if other.neverLed() {
				leaderless = append(leaderless, other.name)
			}
		}
		if n := len(leaderless); n > leaderlessShown {
			p.Add(health.ShardNeverLed, health.Of(fmt.Sprintf("shards %s and %s have no leader yet", strings.Join(leaderless[:leaderlessShown], ", "), diagnosis.Counted(n-leaderlessShown, "other")), health.ShowLog))
		} else {
			for _, name := range leaderless {
				p.Add(health.ShardNeverLed, health.Of(fmt.Sprintf("shard %s has no leader yet", name), health.ShowLog))
			}
		}
	}
	room := seeding.Mebibytes(float64(s.cfg.Log.SegmentBytes))
	switch full, low := s.space.reportedRoom(); {
	case full:
		p.Add(health.LogDiskFull, health.Of("the disk of "+s.cfg.Log.Where()+" is full: this region neither votes nor leads until "+room+" are free there; it then continues by itself", s.showDisk()))
	case low:
		p.Add(health.LogDiskFull, health.Of("the disk of "+s.cfg.Log.Where()+" has no room for the next file of the log: free "+room+", or this region soon neither votes nor leads", s.showDisk()))
	}
	switch {
	case r.Role == admin.RoleLeader && s.awaited(st.Chosen) != "": // it applies the log before it opens its term, so it has no lease yet
	case r.Role == admin.RoleLeader && r.Electing: // its first grants are on their way
	case r.Role == admin.RoleLeader && r.LeaseLeft == 0 && s.role.state != admin.StateDemoting: // a leader that is handing over has given up its lease already
		p.Add(health.NoLeader, health.Of("no quorum of regions answers: writes wait", health.ShowLog))
	case (r.Role == admin.RoleCandidate || r.Leader == "") && time.Since(s.set.begun) < leaderWithin:
		p.Add(health.NoLeader, health.Of("the sidecar has just started, and knows no leader yet", health.FollowStatus))
	case r.Role == admin.RoleCandidate || r.Leader == "":
		p.Add(health.NoLeader, health.Of(s.others.Leaderless(), health.ShowLog))
	}

	if s.IsMain() && r.State == admin.StateStarting && !s.onlyLog() {
		p.Add(health.Starting, health.Of("the region is starting, and cannot take over from the leader yet", health.FollowStatus))
	}
	if r.Drained {
		p.Add(health.Drained, health.Of("the region is drained", "paxosctl member undrain "+s.cfg.Region))
	}
	p.Add(health.Promoting, health.Of(s.awaited(st.Chosen), health.FollowStatus))
	if len(s.cfg.Current().RemoteApplyRegions) > 0 && s.set.severalLogs() {
		p.Add(health.RemoteApply, health.Of("remote_apply_regions has no effect beside shards: take it out of region.yaml in every region", "paxosctl cluster set remote_apply_regions= # if the cluster has a record"))
	}
	if s.role.held {
		p.Add(health.ReplayHeld, health.Of(heldForImage, health.FollowStatus))
	}
	if s.session != nil {
		p.Add(health.ReplayBlocked, health.Of(heldUp(s.session.replays.Blocker(), s.cfg.Replay.MaxLag)))
	}
	p.Add(health.ReplayLag, health.Of(s.slowed(r.Lag)))
	if keeper := s.others.Keeper(); keeper != nil {
		p.Add(health.Certificate, health.Of(keeper.Problem(time.Now()), fmt.Sprintf("paxosctl cert renew --ca-dir ca %s/%[1]s.crt", s.cfg.Region)))
	}
	if r.Role == admin.RoleLeader {
		others := s.followers(st)
		p.Add(health.NoFollowerLeft, health.Of(others.stranded()))
		p.Add(health.FollowersBehind, health.Of(others.slowFailover(), health.FollowStatus))
		p.Add(health.FollowersBehind, health.Of(others.behind(s.cfg.Replay.MaxLag), health.FollowStatus))
		_, changes := cluster.WantedMembership(s.cfg, st.Membership)
		joining := cluster.Joining(s.cfg, st.Membership)
		switch {
		case st.Membership.Record != "" && joining == "": // the leader follows a record by itself
		case len(changes) > 0 && joining != "":
			p.Add(health.Membership, health.Of("region "+joining+" gets its vote when it has caught up", health.FollowStatus))
		case len(changes) > 0:
			p.Add(health.Membership, health.Of("region.yaml differs from the cluster's membership; to apply it, run paxosctl member apply: "+strings.Join(changes, ", "), "paxosctl member apply --dry-run && paxosctl member apply"))
		}
	}
	return p
}
