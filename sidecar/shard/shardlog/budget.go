package shardlog

import "slices"

// Budget is the sizes of a log at which holds yield.
type Budget struct {
	// Bytes is log.max_bytes, or less if the disk has no room for that. Above it the holds of other
	// regions and of consumers yield.
	Bytes int64
	// Brink is where the disk is about to be full. A hold that keeps more than that yields, if it can.
	Brink int64
}

// BudgetOf returns the budget of a log of some size, on a disk where it can grow by free bytes. disk is the
// size of that file system, or 0 if nothing is known of it.
//
// If another program has filled the disk, a small log could free little, and at a high price. So neither limit
// falls below half of log.max_bytes, or half of a disk that is smaller than that.
func BudgetOf(maxBytes, size, free, disk int64) Budget {
	if disk == 0 {
		return Budget{Bytes: maxBytes, Brink: 1 << 62}
	}
	room, least := size+free, min(maxBytes, disk)/2
	return Budget{Bytes: min(maxBytes, max(room/5*4, least)), Brink: max(room/10*9, least)}
}

// Means says what a region can do about its holds at present.
type Means struct {
	Reseed         bool // enough other databases have the entries, and its own is not getting anywhere
	EndTransaction bool
}

// Yield says which holds yield.
type Yield struct {
	Images      bool // those that keep more than the brink are begun again
	Database    bool // it is given up, with all that is kept for it, and seeded again
	Transaction bool // it is ended
}

// Yielding decides about a measured list. Files go in order, so that a hold yields in vain while another
// one keeps as much: then none does.
func (b Budget) Yielding(holds List, can Means) Yield {
	over := func(kinds ...Kind) bool {
		return slices.ContainsFunc(holds.Of(kinds...), func(h Hold) bool { return h.Bytes > b.Brink })
	}
	y := Yield{Images: over(Image, Seeding)}
	switch {
	case over(Copies, SlotRegistry):
		return Yield{}
	case over(Database):
		y.Database = true
	case over(Transaction): // recent commits and pieces may end with it
		y.Transaction = true
	case over(RecentCommits, Pieces):
		y.Database = true
	}
	if y.Database && !can.Reseed || y.Transaction && !can.EndTransaction {
		return Yield{}
	}
	return y
}
