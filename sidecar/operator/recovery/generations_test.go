package recovery

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/operator/recovery/merge"
)

// simulatedReplica has a real identity, and the membership that it heard of last.
type simulatedReplica struct {
	id    *cluster.Identity
	knows paxosgroup.Membership
	away  bool
}

// generations is a cluster whose members come, go and stay away, and which is recovered several times.
type generations struct {
	rng     *rand.Rand
	all     []*simulatedReplica // of every generation
	members []*simulatedReplica // of the newest one
	now     paxosgroup.Membership
	givenUp map[*simulatedReplica]bool // of the replicas of former generations: whether the plan knew them
}

// change makes a new membership, which the members that are away do not hear of.
func (g *generations) change() {
	g.now.Epoch, g.now.Members = g.now.Epoch+1, nil
	for _, r := range g.members {
		g.now.Members = append(g.now.Members, paxosgroup.Member{ID: r.id.ReplicaID, Region: r.id.Region, Kind: paxosgroup.Voter})
	}
	for _, r := range g.members {
		if !r.away {
			r.knows = g.now
		}
	}
}

func (g *generations) join(through *cluster.Identity) {
	r := &simulatedReplica{id: &cluster.Identity{ClusterID: through.ClusterID, Region: fmt.Sprint("r", len(g.all)), ReplicaID: g.now.NextID, Predecessors: through.AllPredecessors()}}
	g.now.NextID++
	g.all, g.members = append(g.all, r), append(g.members, r)
	g.change()
}

// recoverAt goes on with one survivor, which may be out of date.
func (g *generations) recoverAt(survivor *simulatedReplica) error {
	id := survivor.id
	members := paxosgroup.Membership{Epoch: survivor.knows.Epoch + 1, NextID: survivor.knows.NextID,
		Members: []paxosgroup.Member{{ID: id.ReplicaID, Region: id.Region, Kind: paxosgroup.Voter}}}
	for _, r := range g.members {
		if r != survivor {
			_, g.givenUp[r] = survivor.knows.Member(r.id.ReplicaID)
		}
	}
	next, err := nextIdentity(id, false, &decision{ClusterID: id.ClusterID + 1, Plan: &merge.Plan{}, Members: members, KnownBelow: survivor.knows.NextID}, nil)
	survivor.id, survivor.knows, survivor.away = next, members, false
	g.members, g.now = []*simulatedReplica{survivor}, members
	return err
}

// A member that a recovery left out retires if and only if the plan knew it, whichever member of a later generation it asks.
func TestWhoRetiresAfterSeveralRecoveries(t *testing.T) {
	seen := map[string]int{}
	for seed := range uint64(300) {
		g := &generations{rng: rand.New(rand.NewPCG(seed, 0)), now: paxosgroup.Membership{NextID: 1}, givenUp: map[*simulatedReplica]bool{}}
		g.join(&cluster.Identity{ClusterID: 1})
		for range 40 {
			i := g.rng.IntN(len(g.members))
			switch r, step := g.members[i], g.rng.IntN(10); {
			case step < 4:
				g.join(r.id)
			case step < 6:
				r.away = !r.away
				g.change()
			case step < 9 && len(g.members) > 1:
				g.members = slices.Delete(g.members, i, i+1)
				g.change()
			case step == 9:
				if err := g.recoverAt(r); err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
			}
		}
		for returning, known := range g.givenUp {
			for _, asked := range g.members {
				former, succeeded := asked.id.Predecessor(returning.id.ClusterID)
				if retires := succeeded && former.Retires(returning.id.ReplicaID); retires != known {
					t.Fatalf("seed %d: %s asks %s, and retires: %v; the plan knew it: %v", seed, returning.id.Region, asked.id.Region, retires, known)
				}
				seen[fmt.Sprintf("known %v, asks a survivor %v", known, asked.id.Recovered != nil)]++
			}
		}
	}
	if len(seen) != 4 {
		t.Errorf("the runs had only %v", slices.Sorted(maps.Keys(seen)))
	}
}
