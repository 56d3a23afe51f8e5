package succession

import (
	"math/bits"

	"quorate/paxosgroup"
)

// Region is what is known of a voter with a database.
type Region struct {
	Name      string
	ID        paxosgroup.ReplicaID
	Applied   paxosgroup.Slot
	Preferred bool // it is the shard's preferred leader
	Handicaps Handicaps
}

// Handicaps is a set of reasons for which a region should not lead. Each one outweighs all those above it in the
// list together, so a smaller set is a better one.
type Handicaps uint16

// The handicaps, from the lightest to the heaviest.
const (
	Resting Handicaps = 1 << iota // it gave way for a stall not long ago
	Slow                          // one of its proofs was late not long ago
	Behind                        // it has a backlog to apply before it can take writes
	AtRisk                        // its server has a fault that may stop it later, or that keeps clients out
	Newer                         // it runs a newer major version, whose statements may stop the replay of other regions
	Drained                       // an operator has taken it out of service
	Unable                        // it has said that it cannot lead now
	Differs                       // the comparison has found that its database differs from the leader's
	Silent                        // it does not answer
)

// predicates complete a sentence that begins with a region's name, in the order of the handicaps.
var predicates = [...]string{
	"gave way for a stall not long ago", "is slow", "is behind", "has a server at risk", "runs a newer major version", "is drained",
	"cannot lead now", "differs from the leader", "does not answer",
}

// String completes a sentence that begins with a region's name. It names only the heaviest handicap.
func (h Handicaps) String() string {
	if h == 0 {
		return "has no handicap"
	}
	return predicates[bits.Len16(uint16(h))-1]
}

// If returns h if the condition holds, and otherwise no handicap.
func (h Handicaps) If(condition bool) Handicaps {
	if condition {
		return h
	}
	return 0
}

// Turn returns when a region with these handicaps campaigns in an election.
func (h Handicaps) Turn() paxosgroup.Turn {
	switch {
	case h&Differs != 0:
		return paxosgroup.TurnLast
	case h&(AtRisk|Newer|Drained) != 0:
		return paxosgroup.TurnLate
	}
	return paxosgroup.TurnFirst
}

// LosesPreference reports whether the other regions stop treating a region with these handicaps as the preferred leader.
func (h Handicaps) LosesPreference() bool { return h&(Newer|Drained|Differs) != 0 }
