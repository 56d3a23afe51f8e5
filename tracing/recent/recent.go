// Package recent remembers when the newest commits passed their stages in this region,
// for paxosctl trace. It works without a collector of traces, and for every commit.
//
// What is always true:
//
//   - The memory is bounded: a commit is forgotten when another one, Size slots later,
//     takes its place.
//   - Noting a moment allocates a part of the memory at most, and waits for no more than
//     another one to be noted or a part to be searched. So the goroutine of the log can do it.
package recent

import (
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// Size is how many slots of main are remembered, at most, and SizeBeside those of each other
// shard, of which there may be hundreds.
const (
	Size       = 1 << 16
	SizeBeside = 1 << 12
)

// partSize is how many slots share an allocation: most shards need few.
const partSize = 1 << 8

// Moment is a point on a commit's way through one region.
type Moment uint8

// The moments. The first five, Chosen, Confirmed and Returned are of the region where the
// transaction committed.
const (
	Requested Moment = iota // COMMIT reached the gateway or the server
	Committed               // PostgreSQL began to write its commit record
	Received                // the sidecar got its beginning from PostgreSQL
	Captured                // and all of it
	Proposed                // it was sent to the other regions
	Accepted                // this region got the entry
	Flushed                 // and has it on disk
	Chosen                  // it was known here to be effective
	Confirmed               // PostgreSQL was told that COMMIT may return
	Returned                // remote_apply or the gateway let it return
	Answered                // its leader was lost, and this region's gateway told the client that it has committed
	Applied                 // replay has committed it to the database
	moments
)

var names = [moments]string{"requested", "committed", "received", "captured", "proposed", "accepted", "flushed", "chosen", "confirmed", "returned", "answered", "applied"}

func (m Moment) String() string { return names[m] }

// Moments returns all moments, in their usual order.
func Moments() []Moment {
	return []Moment{Requested, Committed, Received, Captured, Proposed, Accepted, Flushed, Chosen, Confirmed, Returned, Answered, Applied}
}

// Commit is what is remembered of one slot. Xid and EndLSN are zero if it is no commit,
// or was not chosen yet.
type Commit struct {
	Slot        paxosgroup.Slot
	Incarnation paxosgroup.Incarnation // of the database where it committed
	Xid         uint64
	EndLSN      entry.LSN
	Explanation

	term      paxosgroup.Ballot // with number: which entry it is
	number    uint64
	effective bool
	at        [moments]int64 // nanoseconds since 1970 by this region's clock; 0: not seen
}

// At returns when a moment was, and whether it was seen.
func (c *Commit) At(m Moment) (time.Time, bool) { return time.Unix(0, c.at[m]), c.at[m] != 0 }

// note keeps the first time of a moment.
func (c *Commit) note(m Moment, t time.Time) {
	if !t.IsZero() && c.at[m] == 0 {
		c.at[m] = t.UnixNano()
	}
}

// Commits holds the newest commits. It is safe for concurrent use.
type Commits struct {
	mu        sync.Mutex
	begun     time.Time       // when this memory was made
	old       paxosgroup.Slot // see Begin
	confirmed paxosgroup.Slot // the highest that was confirmed or answered
	forgotten int64           // up to when commits may have returned that are not remembered
	ring      [][]Commit      // in parts, which are made when they are needed; a slot is at the slot modulo its size
}

// New returns an empty memory of some slots, Size or SizeBeside.
func New(slots int) *Commits {
	return &Commits{begun: time.Now(), ring: make([][]Commit, slots/partSize)}
}

// Begin says that slots up to old were chosen before this start. The sidecar only reads
// them again, and they are not remembered.
func (c *Commits) Begin(old paxosgroup.Slot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.old = old
	if old > 0 {
		c.forgotten = c.begun.UnixNano()
	}
}

// Predates reports whether a transaction committed before this process began. Then nobody has measured its wait:
// its client may have got an answer or an error long ago, or may have been waiting all the time.
func (c *Commits) Predates(h entry.Header) bool {
	return !h.CommitTime.IsZero() && h.CommitTime.Before(c.begun)
}

func (c *Commits) of(slot paxosgroup.Slot) *Commit {
	part := &c.ring[slot/partSize%paxosgroup.Slot(len(c.ring))]
	if *part == nil {
		*part = make([]Commit, partSize)
	}
	return &(*part)[slot%partSize]
}

// entry returns where an entry is to be noted; nil: nowhere. The caller holds mu.
func (c *Commits) entry(slot paxosgroup.Slot, e *paxosgroup.Entry) *Commit {
	r := c.of(slot)
	switch {
	case slot <= c.old || r.Slot > slot:
		return nil
	case r.Slot == slot && r.term == e.Term && r.number == e.Number:
		return r
	case r.Slot == slot && r.effective: // another entry was chosen there
		return nil
	}
	c.forgotten = max(c.forgotten, r.returned())
	*r = Commit{Slot: slot, Incarnation: e.Incarnation, term: e.Term, number: e.Number}
	return r
}

// Accepted notes when this region received and flushed an entry. That may be after the
// entry was chosen, if other regions were faster.
func (c *Commits) Accepted(e paxosgroup.SlotEntry, received, flushed time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.entry(e.Slot, &e.Entry); r != nil {
		r.note(Accepted, received)
		r.note(Flushed, flushed)
	}
}

// Chosen notes when an entry was known to be effective, and which commit it is. A commit that is older than this
// process may have been chosen long before, so it gets no time.
func (c *Commits) Chosen(d *paxosgroup.Delivered, h entry.Header, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.entry(d.Slot, &d.Entry); r != nil {
		r.Xid, r.EndLSN, r.effective = h.Xid, h.EndLSN, true
		if !c.Predates(h) {
			r.note(Chosen, now)
		}
	}
}

// Applied notes when replay has committed a transaction of another region.
func (c *Commits) Applied(slot paxosgroup.Slot, incarnation paxosgroup.Incarnation, h entry.Header, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := c.of(slot)
	if slot <= c.old || r.Slot > slot {
		return
	}
	if r.Slot < slot {
		c.forgotten = max(c.forgotten, r.returned())
		*r = Commit{Slot: slot, Incarnation: incarnation}
	}
	r.Xid, r.EndLSN = h.Xid, h.EndLSN
	r.note(Applied, now)
}

// Slot returns what is remembered of a slot.
func (c *Commits) Slot(slot paxosgroup.Slot) (Commit, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r := *c.of(slot)
	return r, slot != 0 && r.Slot == slot
}

// Newest returns the newest commit whose transaction id is meant; Slot is 0 if there is none.
func (c *Commits) Newest(meant func(xid uint64) bool) (newest Commit) {
	for i := range c.ring {
		c.mu.Lock()
		for _, r := range c.ring[i] {
			if r.Xid != 0 && r.Slot > newest.Slot && meant(r.Xid) {
				newest = r
			}
		}
		c.mu.Unlock()
	}
	return newest
}
