package ledger

import (
	"math"
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// OwnCommits remembers this incarnation's effective commits, so that one that
// PostgreSQL sends again is recognised by its content. It holds the newest
// ownCommitsMax.
type OwnCommits struct {
	ring  []ownCommit
	start int
	cut   entry.LSN // end of the last commit whose entry the log has lost by truncation

	// A sample of the forgotten commits that may still be in the log, with their
	// number.
	forgotten []forgottenCommit
	forgot    uint64
}

type forgottenCommit struct {
	slot paxosgroup.Slot
	end  entry.LSN
}

const (
	forgottenEvery = 4096
	forgottenMax   = 1024
)

type ownCommit struct {
	slot   paxosgroup.Slot
	header entry.Header
}

const ownCommitsMax = 1 << 17

// Add appends the newest effective commit.
func (o *OwnCommits) Add(slot paxosgroup.Slot, h entry.Header) {
	c := ownCommit{slot: slot, header: h}
	if len(o.ring) < ownCommitsMax {
		o.ring = append(o.ring, c)
		return
	}
	if o.forgot%forgottenEvery == 0 {
		if len(o.forgotten) == forgottenMax {
			o.forgotten = append(o.forgotten[:0], o.forgotten[forgottenMax/2:]...)
		}
		old := &o.ring[o.start]
		o.forgotten = append(o.forgotten, forgottenCommit{old.slot, old.header.EndLSN})
	}
	o.forgot++
	o.ring[o.start] = c
	o.start = (o.start + 1) % len(o.ring)
}

func (o *OwnCommits) at(i int) *ownCommit { return &o.ring[(o.start+i)%len(o.ring)] }

// search returns the index of the first commit that ends at or above lsn.
func (o *OwnCommits) search(lsn entry.LSN) int {
	lo, hi := 0, len(o.ring)
	for lo < hi {
		mid := (lo + hi) / 2
		if o.at(mid).header.EndLSN < lsn {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return lo
}

// Matches reports whether the log holds exactly this commit. Commits older than the
// oldest remembered one are recognised by position only.
func (o *OwnCommits) Matches(h entry.Header) bool {
	i := o.search(h.EndLSN)
	if h.EndLSN <= o.cut || i == 0 && len(o.ring) == ownCommitsMax && h.EndLSN < o.at(0).header.EndLSN {
		return true
	}
	if i == len(o.ring) {
		return false
	}
	c := o.at(i)
	return c.header.EndLSN == h.EndLSN && c.header.Same(h)
}

// EndsAt reports whether a commit in the log ends there, or may do so and is forgotten.
func (o *OwnCommits) EndsAt(lsn entry.LSN) bool {
	i := o.search(lsn)
	return lsn <= o.cut || i < len(o.ring) && (o.at(i).header.EndLSN == lsn || i == 0 && len(o.ring) == ownCommitsMax)
}

// AllResent reports whether every commit is among ends, which are ascending, if it ends above the position at which the
// stream of its database began. A database that from lacks has no stream.
func (o *OwnCommits) AllResent(from map[entry.Database]entry.LSN, ends []entry.LSN) bool {
	lowest := from[0]
	for _, begin := range from {
		lowest = min(lowest, begin)
	}
	for i := o.search(lowest + 1); i < len(o.ring); i++ {
		h := &o.at(i).header
		if begin, streams := from[h.Database]; !streams || h.EndLSN <= begin {
			continue
		}
		if _, found := slices.BinarySearch(ends, h.EndLSN); !found {
			return false
		}
	}
	return true
}

// Through returns a slot up to which every own commit ends at or below lsn: the
// highest, unless the first above it is forgotten.
func (o *OwnCommits) Through(lsn entry.LSN) paxosgroup.Slot {
	i := o.search(lsn + 1)
	switch {
	case i == 0 && o.forgot > 0:
		for _, v := range slices.Backward(o.forgotten) {
			if v.end <= lsn {
				return v.slot
			}
		}
		return 0
	case i == len(o.ring):
		return math.MaxUint64
	}
	return o.at(i).slot - 1
}

// above returns the index of the first commit in a slot above the given one.
func (o *OwnCommits) above(slot paxosgroup.Slot) int {
	lo, hi := 0, len(o.ring)
	for lo < hi {
		mid := (lo + hi) / 2
		if o.at(mid).slot <= slot {
			lo = mid + 1
		} else {
			hi = mid
		}
	}
	return lo
}

// LastAt returns where the last own commit in a slot up to the given one ends.
func (o *OwnCommits) LastAt(slot paxosgroup.Slot) (entry.LSN, bool) {
	i := o.above(slot)
	if i == 0 {
		return 0, false
	}
	return o.at(i - 1).header.EndLSN, true
}

// Within returns up to which position no own commit in a slot above the given one
// ends: 0 if those just above it are forgotten.
func (o *OwnCommits) Within(slot paxosgroup.Slot) entry.LSN {
	switch i := o.above(slot); {
	case i == 0 && o.forgot > 0:
		return 0
	case i == len(o.ring):
		return math.MaxUint64
	default:
		return o.at(i).header.EndLSN - 1
	}
}

// SlotAt returns the slot of the last own commit that ends at or below lsn.
func (o *OwnCommits) SlotAt(lsn entry.LSN) (paxosgroup.Slot, bool) {
	i := o.search(lsn + 1)
	if i == 0 {
		return 0, false
	}
	return o.at(i - 1).slot, true
}

// Has reports whether a transaction is among the remembered commits.
func (o *OwnCommits) Has(c Commit) bool {
	i := o.search(c.LSN + 1)
	if i == len(o.ring) {
		return false
	}
	h := &o.at(i).header
	return h.Xid == c.Xid && h.CommitTime.Equal(c.Time)
}

// Xids returns the ids, from xmin on, of the remembered commits in the slots after one and up to another.
func (o *OwnCommits) Xids(after, through paxosgroup.Slot, xmin uint64) (xids []uint64) {
	for i, end := o.above(after), o.above(through); i < end; i++ {
		if xid := o.at(i).header.Xid; xid >= xmin {
			xids = append(xids, xid)
		}
	}
	return xids
}
