package shard

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// followers are the other regions with a database, as they last answered.
type followers []admin.RegionStatus

// followers asks nobody.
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

// stranded is the leader's alarm when no other database follows and copies of its own fail;
// "": that is not so.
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
	return fmt.Sprintf("no other region can take over: no database follows, and re-seeding fails in %s. Keep this region running, and read the error in their HEALTH: %s",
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

// behind names the followers whose replay lags by more than the limit; "": none does, or the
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

// slowFailover says that each region which could take over would first have much to replay; "": one
// would not, or none could take over.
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
	return fmt.Sprintf("a failover would have to wait for replay: every region that could take over is more than %v behind (%s)", admin.TakeOverLagMax, strings.Join(lags, ", "))
}

// NoFollowerSeedable is the value of the metric: 1 while this region leads and has that alarm.
func (s *Shard) NoFollowerSeedable() float64 {
	st := s.group.Status()
	if text, _ := s.followers(st).stranded(); text != "" && st.Role == paxosgroup.Leader {
		return 1
	}
	return 0
}
