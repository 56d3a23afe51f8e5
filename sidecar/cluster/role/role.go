package role

import (
	"fmt"

	"quorate/paxosgroup"
)

// Inputs is everything that Next decides by. Two values can be compared to find out whether
// there is anything new to decide.
type Inputs struct {
	// From the consensus group.
	Elected bool              // this replica leads the group,
	Ballot  paxosgroup.Ballot // with this ballot

	// From the log.
	Term    paxosgroup.Ballot // the current effective term
	OwnTerm bool              // this incarnation of the database opened it
	Lineage bool              // see Lineage
	MayOpen bool              // the log orders commits: it is main's, or its shard is apart and not closed

	// From capture.
	Proposing  paxosgroup.Ballot // the term in which captured commits are proposed; zero: none
	Restarting bool              // the stream is about to start over, and to propose again
	Unproposed bool              // some captured commits were not proposed
	Unresolved int               // captured commits that are neither effective nor undone

	// From the database.
	Open        bool // the fence is open
	Settled     bool // no local transaction is left that could still commit or be divergent
	Blocked     bool // clients are kept out because of this shard
	Synchronous bool // COMMIT was seen to wait for the sidecar
	Conflict    bool // replay has stopped at an entry that does not fit
	Divergent   bool // the database must be repaired or replaced
}

// Action is what the region does next about the shard.
type Action uint8

// The actions.
const (
	Wait       Action = iota // until the inputs change
	Quarantine               // close the database for a repair
	Admit                    // admit clients again, once all commits are known to be effective
	Lead                     // keep taking writes; main's leader also folds closed shards
	Resume                   // continue in a new term of this region, proposing again what was not chosen
	Diverge                  // mark the database divergent: another region took over before its commits were effective
	Settle                   // close the fence, and find out whether all local commits are effective
	Promote                  // open the database for writes, after another region's term or for the first time
)

var actionNames = [...]string{"wait", "quarantine", "admit", "lead", "resume", "diverge", "settle", "promote"}

func (a Action) String() string {
	if int(a) < len(actionNames) {
		return actionNames[a]
	}
	return fmt.Sprintf("action %d", uint8(a))
}

// Next returns the action for the inputs.
func Next(in Inputs) Action {
	leads := in.Elected && in.Term == in.Ballot && in.OwnTerm
	proposing := in.Proposing == in.Ballot && !in.Unproposed || in.Restarting
	writable := leads && proposing && in.Open
	switch {
	case in.Divergent:
		return Quarantine
	case in.Blocked && (in.Settled && in.Unresolved == 0 || writable):
		return Admit
	case writable:
		return Lead
	case leads && in.Lineage && in.MayOpen:
		return Resume
	case !in.Lineage && in.Unresolved > 0:
		return Diverge
	case (!in.Lineage || !in.MayOpen && !proposing) && (!in.Settled || in.Open):
		return Settle
	case !in.Lineage && in.Elected && in.MayOpen: // its opening entry may not be chosen yet
		return Promote
	}
	return Wait
}

// Electable reports whether the database could lead the shard.
func Electable(in Inputs) bool {
	return !in.Divergent && !in.Conflict && in.Synchronous && (in.Settled || in.Lineage)
}

// Lineage reports whether no other region's opening has become effective since the fence was
// opened. Then local commits may still become effective, in a new term of this region. opened
// is the term of the last promotion, and foreign the last term of another incarnation.
func Lineage(opened, foreign paxosgroup.Ballot) bool {
	return !opened.IsZero() && foreign.Less(opened)
}
