package paxosgroup

import (
	"cmp"
	"slices"
)

// Successor is a voter with a database that a leader has heard from recently.
type Successor struct {
	ID      ReplicaID
	Region  string
	Applied Slot
}

// Ranking chooses who leads after a leader that resigns or leaves the membership. It gets the possible successors, those
// first that have applied most, and returns the one that is told to campaign, or 0 for none. It runs within a call of the
// replica, so it must neither block nor call the replica. Safety does not depend on its answer.
type Ranking func([]Successor) ReplicaID

// SetRanking leaves the choice of a successor to the caller, who knows more of the databases than their progress.
// Without a Ranking, the first of the possible successors is told.
func (r *Replica) SetRanking(rank Ranking) { r.cfg.ranking = rank }

// successors returns the possible ones. Of those that have applied the same, the one that holds most of the log comes first.
func (r *Replica) successors() (all []Successor) {
	peers := slices.Clone(r.peers)
	slices.SortStableFunc(peers, func(a, b *peer) int {
		return cmp.Or(cmp.Compare(b.applied, a.applied), cmp.Compare(max(b.acked, b.chosen), max(a.acked, a.chosen)))
	})
	for _, p := range peers {
		if m, _ := r.membership.Member(p.id); m.Kind == Voter && r.now < p.lastHeard.Add(r.cfg.LeaseDuration/2) {
			all = append(all, Successor{ID: p.id, Region: m.Region, Applied: p.applied})
		}
	}
	return all
}

// askRanking returns the successor of this leader; 0: there is none.
func (r *Replica) askRanking() ReplicaID {
	possible := r.successors()
	if len(possible) == 0 {
		return 0
	}
	if r.cfg.ranking == nil {
		return possible[0].ID
	}
	to := r.cfg.ranking(possible)
	if !slices.ContainsFunc(possible, func(s Successor) bool { return s.ID == to }) {
		return 0
	}
	return to
}
