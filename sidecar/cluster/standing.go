package cluster

import (
	"time"

	"quorate/sidecar/status/admin"
)

// ownStanding says why this region, which knows no leader, is outside the cluster; empty if nothing says that it is.
func (r *Regions) ownStanding() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ownStandingLocked()
}

func (r *Regions) ownStandingLocked() string {
	led := time.Since(r.lead.at) <= leadingFor
	switch record := r.cfg.Record(); {
	case r.stale:
		return admin.StandingStale
	case record != nil && !record.Stays(r.cfg.Region), led && r.lead.removed:
		return admin.StandingRemoved
	case !led && r.unlisted != "":
		return admin.StandingRefused
	}
	return ""
}

// HasLeft reports whether this region, which knows no leader, was removed or replaced. The refusal of a region that
// is itself out of date does not count while another region answers.
func (r *Regions) HasLeft() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch r.ownStandingLocked() {
	case admin.StandingRemoved:
		return true
	case admin.StandingRefused:
		for name, s := range r.now {
			if s.Reachable && name != r.cfg.Region {
				return false
			}
		}
		return true
	}
	return false
}

func (r *Regions) setStale(stale bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stale = stale
}

// addStandings says of each region why it takes no part, where that is known.
func (r *Regions) addStandings(regions []admin.RegionStatus) {
	record := r.cfg.Record()
	for i := range regions {
		s := &regions[i]
		switch recorded := record.Region(s.Name); {
		case s.Standing != "":
		case s.Name == r.cfg.Region && s.Leader == "":
			s.Standing = r.ownStanding()
		case !s.Reachable && recorded != nil && recorded.Invitation != nil:
			s.Standing = admin.StandingInvited
		}
	}
}
