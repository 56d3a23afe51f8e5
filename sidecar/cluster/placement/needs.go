package placement

import (
	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Keys follows the rows that a database gets in those tables of main to which other shards refer. A commit of such a shard may have
// children of these rows, so an entry Needs precedes it. The zero value stands for a stream of commits that has just begun, before
// which any key may have been added.
type Keys struct {
	added   uint64    // counts the transactions with keys that the stream has passed
	own     entry.LSN // the end of the last of them that was this region's own
	covered map[paxosgroup.GroupID]cover
}

// cover says which of these transactions the last Needs of a shard covers, and in which term it was proposed.
type cover struct {
	term  paxosgroup.Ballot
	added uint64
}

// Add notes a transaction with keys, at its place in the WAL. own is its end if this region has made it in main, and otherwise 0.
func (k *Keys) Add(own entry.LSN) { k.added, k.own = k.added+1, max(k.own, own) }

// Need is what must happen before a shard's commit is proposed.
type Need uint8

// The answers of NextNeed.
const (
	NeedsNothing Need = iota
	AwaitKeys         // a commit of this region in main has added keys, and is not effective yet: ask again
	WithholdKeys      // and its term has ended: the shard's commit may not be proposed before the stream starts over
	NoteNeed          // propose Needs with the slot that NextNeed returns, and call Covered
)

// NextNeed decides for the next commit of a shard in a term. applying is the last slot of main's log that replay has begun to apply,
// because the database shows a batch a moment before it counts as applied.
func (d Directory[S]) NextNeed(k *Keys, s S, term paxosgroup.Ballot, applying paxosgroup.Slot) (Need, paxosgroup.Slot) {
	v := s.View()
	if !v.Placed.Refers || k.covered[v.Group] == (cover{term, k.added}) {
		return NeedsNothing, 0
	}
	main := d.main().View()
	if main.Account.Judged() < k.own { // A client sees such a key if the commit did not wait, or its wait was cancelled.
		if main.Proposing.IsZero() || main.Account.Unproposed {
			return WithholdKeys, 0
		}
		return AwaitKeys, 0
	}
	own, _ := main.Account.Own.SlotAt(main.Account.Effective)
	return NoteNeed, max(main.Applied, applying, own)
}

// Covered records that the entry for NoteNeed is on its way.
func (k *Keys) Covered(group paxosgroup.GroupID, term paxosgroup.Ballot) {
	if k.covered == nil {
		k.covered = make(map[paxosgroup.GroupID]cover)
	}
	k.covered[group] = cover{term, k.added}
}
