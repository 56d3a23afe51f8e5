package peer

import (
	"slices"
	"sync"
	"sync/atomic"

	"quorate/paxosgroup"
)

// Doubt is what a replica has about its own disk from each start on, until peers have
// met it and know nothing of it that its disk lacks: as many as could elect a leader
// and choose an entry with it. So it asks for no more than the group needs to go on
// with it. (Why it cannot ask for more, and what that leaves, is argued in
// docs/decisions/consensus.md#a-replica-proves-that-its-disk-was-not-set-back.)
//
// While it lasts, the replica asks, and learns what is chosen, and says nothing that
// anybody could count: no vote, acceptance or grant of a lease. Safe for concurrent
// use.
type Doubt struct {
	over atomic.Bool

	mu  sync.Mutex
	met map[paxosgroup.ReplicaID]bool
}

// NewDoubt returns the doubt of a replica that has just started.
func NewDoubt(self paxosgroup.ReplicaID) *Doubt {
	return &Doubt{met: map[paxosgroup.ReplicaID]bool{self: true}}
}

// Confirm records that a peer has confirmed this start of the replica.
func (d *Doubt) Confirm(by paxosgroup.ReplicaID) {
	if d.over.Load() {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.met[by] = true
}

// Settle ends the doubt if enough members of m have confirmed the replica, of each side
// if m is joint, and reports whether it is over.
func (d *Doubt) Settle(m paxosgroup.Membership) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	met := func(id paxosgroup.ReplicaID) bool { return d.met[id] }
	if m.Voters() > 0 && m.HasPhase1(met) && m.HasPhase2(met) {
		d.over.Store(true)
	}
	return d.over.Load()
}

// Over reports whether the doubt has ended.
func (d *Doubt) Over() bool { return d.over.Load() }

// Pass returns the messages that may be sent now. It does not change msgs.
func (d *Doubt) Pass(msgs []paxosgroup.Message) []paxosgroup.Message {
	if d.over.Load() {
		return msgs
	}
	passed := slices.DeleteFunc(slices.Clone(msgs), counts)
	for i := range passed {
		// Missing entries must not come in Accepts. Without answers, the leader's window for these stays closed.
		if passed[i].Kind == paxosgroup.MsgFetch {
			passed[i].Granted = false
		}
	}
	return passed
}

// counts reports whether a message could count towards a quorum, a lease or a
// leadership. Announcing a chosen entry is always allowed, because it stays chosen.
func counts(m paxosgroup.Message) bool {
	switch m.Kind {
	case paxosgroup.MsgPreVote, paxosgroup.MsgFetch, paxosgroup.MsgReadIndex, paxosgroup.MsgLearn, paxosgroup.MsgNeedSnapshot:
		return false
	}
	return true
}
