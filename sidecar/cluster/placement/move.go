package placement

import "fmt"

// Step is one thing that a leader does to move a shard between logs.
type Step uint8

// The steps.
const (
	AwaitNextWriter  Step = iota + 1 // until the region that writes next is near the end of the log that the shard leaves
	CheckCrossing                    // fail if a constraint or a default joins the shard with another
	CloseGate                        // and wait for the transactions that have passed it, or end them
	Drain                            // until all commits so far are effective and confirmed
	ReleaseSequences                 // stop handing out values, and wait for the last mark
	AdvanceSequences                 // past their marks and stored values, as in a promotion
	Propose                          // the entry that moves the shard, and wait until it is effective
)

var stepNames = [...]string{"", "await the next writer", "check for crossings", "close the gate", "drain", "release sequences", "advance sequences", "propose"}

func (s Step) String() string {
	if s > 0 && int(s) < len(stepNames) {
		return stepNames[s]
	}
	return fmt.Sprintf("step %d", uint8(s))
}

// Move lists the steps with which a leader takes a shard out of its log, or into it.
type Move []Step

// Prepare is the move that precedes any pause of the shard's writes. Main's leader makes it
// before Unfold if unfold is set, and otherwise before it asks for Close.
func (r *Record) Prepare(unfold bool) Move {
	if unfold && !r.Apart || !unfold && r.MayOpen() {
		return Move{AwaitNextWriter}
	}
	return nil
}

// Unfold is the move of main's leader that ends with the entry Apart. The first check spares
// writers a pause. Only the second is final, because the transactions that the gate waited for
// may have changed the schema.
func Unfold() Move {
	return Move{CheckCrossing, CloseGate, CheckCrossing, Drain, ReleaseSequences, Propose}
}

// Close is the move of the shard's leader that ends with the entry Closed.
func Close() Move { return Move{CloseGate, Drain, ReleaseSequences, Propose} }

// Fold is the move of main's leader that ends with the entry Folded, once MayFold holds.
func Fold() Move { return Move{AdvanceSequences, Propose} }

// Recovery is what a leader owes after a move has failed.
type Recovery uint8

// The recoveries.
const (
	Nothing Recovery = iota // the gate is as it was
	Reopen                  // open the gate again, if the term still lasts
	Resign                  // the entry may still become effective: the gate stays closed until a later term has judged it
)

// Run calls do for each step until one fails, and then says how to recover.
func (m Move) Run(do func(Step) error) (Recovery, error) {
	recovery := Nothing
	for _, step := range m {
		switch {
		case step == CloseGate:
			recovery = Reopen
		case step == Propose && recovery == Reopen:
			recovery = Resign
		}
		if err := do(step); err != nil {
			return recovery, err
		}
	}
	return Nothing, nil
}
