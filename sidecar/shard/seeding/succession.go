package seeding

import (
	"time"

	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// turnEvery is how long a voter leaves the seeding to each voter before it. That is enough for
// replaystop.UrgentPause and the retries of a refused entry.
const turnEvery = 30 * time.Second

// goneAfter is how long a voter that does not answer keeps its turn. A busy one misses single questions.
const goneAfter = 5 * time.Second

// Succession decides which stopped voter is seeded without delay while no region could take over from
// the leader. That is the first by name. The next one steps in if the first does not begin, for whatever
// reason. The zero value is ready for use.
type Succession struct {
	covered time.Time // when another voter was last seen to be able to lead, or to be seeded
}

// Urgent reports whether a failover depends on the seeding of a voter. It must be called regularly.
func (s *Succession) Urgent(v admin.ClusterStatus, voter, leader string, now time.Time) bool {
	if s.covered.IsZero() {
		s.covered = now
	}
	var wait time.Duration
	for _, r := range v.Regions {
		switch {
		case r.Name == voter || r.Name == leader || r.Kind != config.KindVoter || gone(r, now) || r.Problems.Has(health.Unseedable):
		case r.CouldLead() || r.State == admin.StateSeeding || r.State == admin.StateDemoting && r.Healthy: // most demotions need no repair
			s.covered = now
			return false
		case r.Name < voter:
			wait += turnEvery
		}
	}
	return now.Sub(s.covered) >= wait
}

// gone reports whether a region has not answered for goneAfter, or for a time that is not known.
func gone(r admin.RegionStatus, now time.Time) bool {
	return !r.Reachable && now.Sub(r.SilentSince).Abs() >= goneAfter
}
