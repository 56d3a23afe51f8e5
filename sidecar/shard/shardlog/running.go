package shardlog

import (
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Run is the part of a log in which a transaction has pieces: from the first one to its commit.
type Run struct {
	Attempt, Xid uint64
	First        paxosgroup.Slot // 0: the log no longer had it when it was read
	Commit       paxosgroup.Slot // 0: the transaction is running
}

// Runs lists the transactions in a log that have pieces, except those that were given up. Unlike Spans they overlap,
// and others commit within them. So a database can stand at any slot, but then needs the log from an earlier one on.
type Runs []Run

// Learn takes in an effective entry, whose payload is zero unless it has one.
func (rs *Runs) Learn(d *paxosgroup.Delivered, p *entry.Payload) {
	switch {
	case d.Entry.Kind == paxosgroup.KindOpening:
		*rs = slices.DeleteFunc(*rs, func(r Run) bool { return r.Commit == 0 })
	case p.Type == entry.TypePiece || p.Reference != entry.Reference{}:
		if rs.open(p.Attempt) >= 0 {
			return
		}
		run := Run{Attempt: p.Attempt, Xid: p.Header.Xid}
		if p.Type == entry.TypePiece && p.Fragment == 1 {
			run.First = d.Slot
		}
		*rs = append(*rs, run)
	case p.Type == entry.TypeGivenUp:
		if i := rs.open(p.Attempt); i >= 0 {
			*rs = slices.Delete(*rs, i, i+1)
		}
	case p.Type == entry.TypeCommit:
		if i := rs.open(p.Attempt); i >= 0 {
			(*rs)[i].Commit = d.Slot
		}
	}
}

func (rs Runs) open(attempt uint64) int {
	for i, r := range slices.Backward(rs) {
		if r.Commit == 0 && r.Attempt == attempt {
			return i
		}
	}
	return -1
}

// Of returns the run of an attempt; false if that was given up.
func (rs Runs) Of(attempt uint64) (Run, bool) {
	for _, r := range slices.Backward(rs) {
		if r.Attempt == attempt {
			return r, true
		}
	}
	return Run{}, false
}

// Open returns the transactions that are running, oldest first.
func (rs Runs) Open() (open []Run) {
	for _, r := range rs {
		if r.Commit == 0 {
			open = append(open, r)
		}
	}
	return open
}

// Needs returns the slot after which a reader needs the log, if it has all commits up to a slot.
func (rs Runs) Needs(slot paxosgroup.Slot) paxosgroup.Slot {
	after := slot
	for _, r := range rs {
		if r.First <= slot && (r.Commit == 0 || slot < r.Commit) {
			after = min(after, max(r.First, 1)-1)
		}
	}
	return after
}

// Lacks reports whether a log that begins after base may lack pieces of the transaction that commits in a slot.
func (rs Runs) Lacks(commit, base paxosgroup.Slot) bool {
	return slices.ContainsFunc(rs, func(r Run) bool { return r.Commit == commit && r.First <= base })
}

// Forget removes those that have committed in a slot or earlier.
func (rs *Runs) Forget(slot paxosgroup.Slot) {
	*rs = slices.DeleteFunc(*rs, func(r Run) bool { return r.Commit != 0 && r.Commit <= slot })
}
