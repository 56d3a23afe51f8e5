package walsend

import (
	"quorate/replication/entry"
	"quorate/replication/feed"
)

// extent is the part of the log that a large transaction takes. Its changes have LSNs in these slots, so no
// position that a consumer is given or keeps may lie in first to commit-1.
type extent struct{ first, commit uint64 }

// arriving follows the large transaction whose fragments are being read.
type arriving struct {
	first uint64 // the slot of its first fragment; 0: there is none
}

// pass takes the next item of the log, and returns the extent that the item commits, if any.
func (a *arriving) pass(item *feed.Item) (committed extent, ok bool) {
	switch p := &item.Payload; p.Type {
	case entry.TypePlacement:
	case entry.TypeFragment:
		if a.first == 0 || p.Fragment == 1 {
			a.first = item.Slot
		}
	default: // any other transaction, or an opening, says that the fragments were given up
		committed, ok = extent{a.first, item.Slot}, a.first != 0 && p.Type == entry.TypeCommit
		a.first = 0
	}
	return committed, ok
}

// whole returns the last slot that divides no transaction, when the items up to a slot have been passed.
func (a *arriving) whole(read uint64) uint64 {
	if a.first != 0 {
		return a.first - 1
	}
	return read
}
