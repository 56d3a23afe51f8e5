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

// preference returns who should win an election in the shard's group now.
func (tr *Transfers) preference() paxosgroup.Preference {
	s := tr.shard
	p := paxosgroup.Preference{Region: s.Preferred(), HandBack: s.cfg.Current().LeaderHandBack || !s.IsMain(), Turn: s.set.OwnHandicaps().Turn()}
	if s.set.handicapsByName(p.Region).LosesPreference() {
		p.Region = ""
	}
	return p
}

// followPreference keeps the group's preference at what the cluster record, main's log, the profiles, the comparison and the checks of the server say, until ctx ends.
func (tr *Transfers) followPreference(ctx context.Context) error {
	var told *paxosgroup.Preference
	for {
		_, _, placed := tr.shard.set.route(tr.shard.name)
		changed, profiled, checked := tr.shard.cfg.Changed(), tr.shard.set.Profiles().Changed(), tr.shard.set.risk.changed()
		if p := tr.preference(); told == nil || p != *told {
			tr.shard.group.SetPreference(p)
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
