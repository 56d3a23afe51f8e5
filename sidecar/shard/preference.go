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
// major version of PostgreSQL than another voter, nor one whose database differs or whose server is at risk.
func (tr *Transfers) preference() paxosgroup.Preference {
	now := tr.shard.cfg.Current()
	last := func(region string) bool {
		return now.Record().Drained(region) || tr.shard.set.Profiles().Newer(region) || tr.shard.set.risk.differs(region)
	}
	p := paxosgroup.Preference{Region: tr.shard.Preferred(), HandBack: now.LeaderHandBack || !tr.shard.IsMain(), Last: last(tr.shard.cfg.Region) || tr.shard.set.risk.is()}
	if last(p.Region) {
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
