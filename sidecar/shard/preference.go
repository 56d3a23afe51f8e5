package shard

import (
	"context"

	"quorate/paxosgroup"
)

// Preferred is the region that should lead the shard. The caller does not hold mu.
func (s *Shard) Preferred() string {
	if s.IsMain() {
		return s.cfg.Current().PreferredLeader
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.placed.Leader
}

// preference returns who should lead the shard's group now. A drained region should not, nor one with a newer
// major version of PostgreSQL than another voter, nor one whose server is at risk.
func (s *Shard) preference() paxosgroup.Preference {
	now := s.cfg.Current()
	last := func(region string) bool { return now.Record().Drained(region) || s.set.Profiles().Newer(region) }
	p := paxosgroup.Preference{Region: s.Preferred(), HandBack: now.LeaderHandBack || !s.IsMain(), Last: last(s.cfg.Region) || s.set.risk.is()}
	if last(p.Region) {
		p.Region = ""
	}
	return p
}

// followPreference keeps the group's preference at what the cluster record, main's log, the profiles and the checks of the server say, until ctx ends.
func (s *Shard) followPreference(ctx context.Context) error {
	var told *paxosgroup.Preference
	for {
		_, _, placed := s.set.route(s.name)
		changed, profiled, checked := s.cfg.Changed(), s.set.Profiles().Changed(), s.set.risk.changed()
		if p := s.preference(); told == nil || p != *told {
			s.group.SetPreference(p)
			told = &p
		}
		select {
		case <-changed:
		case <-placed:
		case <-profiled:
		case <-checked:
		case <-ctx.Done():
			return nil
		}
	}
}
