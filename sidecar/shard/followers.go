package shard

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// followers are the other regions with a database, as they last answered.
type followers []admin.RegionStatus

// followers returns the last answers of the other regions with a database. It sends no request.
func (s *Shard) followers(st paxosgroup.Status) followers {
	if s.others == nil {
		return nil
	}
	return slices.DeleteFunc(s.others.Latest(admin.RegionStatus{}, st.Membership).Regions, func(r admin.RegionStatus) bool {
		return r.Name == "" || !r.HasDatabase()
	})
}

func replays(r admin.RegionStatus) bool { return r.Reachable && r.State == admin.StateFollowing }

// replaying reports whether a replica is at work on the log, however slowly.
func (f followers) replaying(id paxosgroup.ReplicaID) bool {
	return slices.ContainsFunc(f, func(r admin.RegionStatus) bool {
		return r.ReplicaID == id && replays(r) && !r.Problems.Has(health.ReplayHeld)
	})
}

// standsStill reports whether the replay of a replica would gain nothing from fewer commits.
func (f followers) standsStill(id paxosgroup.ReplicaID) bool {
	return slices.ContainsFunc(f, func(r admin.RegionStatus) bool { return r.ReplicaID == id && replays(r) && r.StandsStill })
}

// stranded returns the leader's alarm if no other database follows and re-seeding fails. Otherwise text is empty.
func (f followers) stranded() (text, fix string) {
	var failing []string
	tooOld := false
	for _, r := range f {
		if replays(r) {
			return "", ""
		}
		if r.Reachable && r.Problems.Has(health.Unseedable) {
			failing, tooOld = append(failing, r.Name), r.Problems.Has(health.ServerTooOld)
		}
	}
	if failing == nil {
		return "", ""
	}
	return fmt.Sprintf(
		"no other region can take over: no database follows, and re-seeding fails in %s. Keep this region running, and read the error in their HEALTH: %s",
		strings.Join(failing, ", "), seeding.WayOutOf(tooOld)), health.ShowStatus
}

// needSpare reports whether no other region could take over, and a voter that has had a database waits for a repair or a copy.
func (f followers) needSpare() bool {
	mending := func(r admin.RegionStatus) bool {
		return r.Reachable && r.Kind == config.KindVoter && (r.State == admin.StateRepairing || r.State == admin.StateSeeding) &&
			(r.Incarnation != 0 || r.Problems.Has(health.Divergent))
	}
	return slices.ContainsFunc(f, mending) && !slices.ContainsFunc(f, func(r admin.RegionStatus) bool { return r.CouldLead() || r.Leads() })
}

// NeedsSpare reports whether the cluster has lost its redundancy, and gets it back when this region sends rows or an image.
func (s *Shard) NeedsSpare() bool { return s.followers(s.group.Status()).needSpare() }

// behind names the followers whose replay lags by more than the limit. It returns "" if none does, or if the
// others make a majority with the leader.
func (f followers) behind(limit time.Duration) string {
	var names []string
	current := 0
	for _, r := range f {
		if r.Reachable && r.Lag > limit {
			names = append(names, r.Name)
		} else if r.Reachable {
			current++
		}
	}
	if names == nil || current >= (len(f)+1)/2 {
		return ""
	}
	return fmt.Sprintf("replay in %s is more than %v behind", strings.Join(names, ", "), limit)
}

// slowFailover returns a warning if each region that could take over would first have much to replay. It returns
// "" if one of them is nearly up to date, or if none could take over.
func (f followers) slowFailover() string {
	var lags []string
	for _, r := range f {
		if !r.CouldLead() {
			continue
		}
		if r.CouldTakeOver() {
			return ""
		}
		lags = append(lags, fmt.Sprintf("%s %v", r.Name, r.Lag.Round(time.Second)))
	}
	if lags == nil {
		return ""
	}
	return fmt.Sprintf("a failover would have to wait for replay: every region that could take over is more than %v behind (%s)", admin.TakeOverLagMax,
		strings.Join(lags, ", "))
}

// NoFollowerSeedable is the value of the metric: 1 while this region leads and has the alarm of followers.stranded.
func (s *Shard) NoFollowerSeedable() float64 {
	st := s.group.Status()
	if text, _ := s.followers(st).stranded(); text != "" && st.Role == paxosgroup.Leader {
		return 1
	}
	return 0
}

// AppliedInAll returns the position up to which all of remote_apply_regions have applied what this region wrote in
// any shard, and the region that is furthest behind. With several logs nobody waits: replay of one log in this
// region may need a lock that a COMMIT holds, while the replay for which that COMMIT waits needs such a lock in
// the other region. The caller holds mu.
func (set *Set) AppliedInAll(shards []*Shard, statuses []paxosgroup.Status) (to entry.LSN, behind string) {
	to = math.MaxUint64
	if set.severalLogs() {
		return to, ""
	}
	for i, s := range shards {
		if at, slowest := s.appliedElsewhere(statuses[i]); at < to {
			to, behind = at, slowest
		}
	}
	return to, behind
}

// severalLogs reports whether a secondary shard has a log of its own. The caller holds mu.
func (set *Set) severalLogs() bool { return slices.ContainsFunc(set.known[1:], (*Shard).Apart) }

// appliedElsewhere returns the position up to which all of remote_apply_regions have
// applied this database's commits, and the region that is furthest behind. The caller
// holds mu.
func (s *Shard) appliedElsewhere(st paxosgroup.Status) (to entry.LSN, behind string) {
	if s.role.settled {
		return math.MaxUint64, "" // no session waits: a region that no longer leads has terminated all that did
	}
	lowest := paxosgroup.Slot(math.MaxUint64)
	for _, region := range s.cfg.Current().RemoteApplyRegions {
		if region == s.cfg.Region {
			continue
		}
		applied := paxosgroup.Slot(0) // also while this region does not lead, and hears nothing from the others
		for _, p := range st.Peers {
			if m, ok := st.Membership.Member(p.ID); ok && m.Region == region {
				applied = max(applied, p.Applied)
			}
		}
		if applied < lowest {
			lowest, behind = applied, region
		}
	}
	if lowest < s.view.ground.Slot {
		return 0, behind // the commits in between are no longer known
	}
	return s.account.Own.Within(lowest), behind
}
