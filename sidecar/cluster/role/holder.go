package role

import "fmt"

// Defect says in which way a database may differ from the log.
type Defect uint8

// The defects, from the mildest to the gravest. Their numbers are on disk.
const (
	NoDefect Defect = iota
	// Surplus: the database may have commits that cannot get into the log, and no client was told their outcome.
	Surplus
	// Void: the database has commits of which clients may have been told that they are lost.
	Void
	// Shortfall: the database may lack effective commits, for example because it was restored.
	Shortfall
)

// Standing is everything that FateOf decides by.
type Standing struct {
	Defect Defect

	// Of the logs that order commits, the database has opened the last effective term in some, or in all.
	// It is called their holder.
	HoldsSome, HoldsAll bool
	// Intact: the server was seen to have all effective commits of this database, and has run ever since.
	Intact bool
	// Unrivalled: each other region with a database has reported that this is defective or empty. One that is silent may
	// have a sound database, which can go on without an adoption.
	Unrivalled bool

	// What the other regions say only sets the time of a step. No promise depends on it.
	Successor bool // a region with a vote has a database that follows the log
	Source    bool // a region without a vote has one, and has applied the whole log
	Waited    bool // neither has been true for some time
}

// Fate is what becomes of a database.
type Fate uint8

// The fates.
const (
	Serve          Fate = iota
	Replace             // repair it or seed it, from another region
	AwaitSuccessor      // keep it closed and unchanged, until another database has opened a term
	Adopt               // make its content the cluster's, and seed all others from it
)

var fateNames = [...]string{"serve", "replace", "await a successor", "adopt"}

func (f Fate) String() string {
	if int(f) < len(fateNames) {
		return fateNames[f]
	}
	return fmt.Sprintf("fate %d", uint8(f))
}

// FateOf decides for every defect, whatever has caused it. Adopt counts only if it is decided again
// while a quorum is frozen, because another region may open a term until then.
func FateOf(s Standing) Fate {
	switch {
	case s.Defect == NoDefect:
		return Serve
	case !s.HoldsSome || s.Defect == Shortfall:
		return Replace
	case s.Successor:
		return AwaitSuccessor
	case s.Source:
		return Replace
	case s.Waited && s.Defect == Surplus && s.HoldsAll && s.Intact && s.Unrivalled:
		return Adopt
	}
	return AwaitSuccessor
}

// MayFollowAdoption reports whether the first term after an adoption may be opened. The adopted commits are in no
// log, and later ones depend on them. So they must be in more databases than the cluster may lose regions.
func MayFollowAdoption(copies, mayLose int) bool { return copies > mayLose }
