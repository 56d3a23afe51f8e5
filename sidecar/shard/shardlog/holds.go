package shardlog

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"quorate/paxosgroup"
)

// Kind says what holds a log back. Operators see these words in the status, in SQL and in metrics.
type Kind string

// These yield when the log exceeds its budget.
const (
	Region          Kind = "region" // another one, which is behind or down
	ReplicationSlot Kind = "slot"
	Feed            Kind = "feed"
	Archive         Kind = "archive"
)

// These yield only when the disk is about to be full, in this order: see Yielding.
const (
	Image         Kind = "image"          // of this region's database, which is being sent
	Seeding       Kind = "seeding"        // an image of another region's, which is being loaded here
	Database      Kind = "database"       // this region's does not have the entries on disk
	RecentCommits Kind = "recent_commits" // the server could send them again
	Pieces        Kind = "pieces"         // of a large transaction that has not ended in the log
	Transaction   Kind = "transaction"    // an open one of this region's, which is the cause of RecentCommits or Pieces
)

// These never yield.
const (
	Copies       Kind = "copies"        // too few databases have the entries, and this region has none that counts
	SlotRegistry Kind = "slot_registry" // the list of replication slots is not saved up to there
)

// Kinds lists all kinds.
var Kinds = []Kind{Region, ReplicationSlot, Feed, Archive, Image, Seeding, Database, RecentCommits, Pieces, Transaction, Copies, SlotRegistry}

// YieldsAtBudget reports whether a log that exceeds its budget is truncated without regard to the hold.
func (k Kind) YieldsAtBudget() bool {
	return k == Region || k == ReplicationSlot || k == Feed || k == Archive
}

// Hold is one reason to keep a log.
type Hold struct {
	Kind  Kind
	Name  string          // tells it from others of its kind; may be empty
	After paxosgroup.Slot // it needs the entries after this slot
	Bytes int64           // of the files that stay for it; only in a List that was measured
	Age   time.Duration   // of the oldest entry that it needs; the same
}

// List is holds on one log.
type List []Hold

// Limit returns the slot up to which none of the holds needs the log.
func (l List) Limit() paxosgroup.Slot {
	lowest := paxosgroup.Slot(math.MaxUint64)
	for _, h := range l {
		lowest = min(lowest, h.After)
	}
	return lowest
}

// Only returns the holds of the kinds that satisfy a condition.
func (l List) Only(wanted func(Kind) bool) List {
	return slices.DeleteFunc(slices.Clone(l), func(h Hold) bool { return !wanted(h.Kind) })
}

// Of returns the holds of some kinds.
func (l List) Of(kinds ...Kind) List {
	return l.Only(func(k Kind) bool { return slices.Contains(kinds, k) })
}

// Consumer returns what a reader of the logs still needs of a shard's. Its holds yield at the budget.
type Consumer func(shard string) List

// Reading returns a Consumer with one hold. consumed returns the slot up to which it has read a shard's log.
func Reading(kind Kind, consumed func(shard string) paxosgroup.Slot) Consumer {
	return func(shard string) List { return List{{Kind: kind, After: consumed(shard)}} }
}

// heldAfterRelease is how long a log at least keeps what the receiver of an image needs next. The
// receiver still has to build indexes, which takes about as long as the transfer.
const heldAfterRelease = 30 * time.Second

// Holds are those holds on one log that are taken and released, and must not race with a truncation.
// The zero value holds nothing.
type Holds struct {
	mu      sync.Mutex
	claims  []*Claim
	pins    []func() Hold
	cutting paxosgroup.Slot // the log is being truncated up to here
}

// Claim is the hold of an image.
type Claim struct {
	Hold
	of      *Holds
	begun   time.Time
	until   time.Time // zero: not released yet
	yielded func()
}

// Claim keeps the log after a slot. It fails if that part is about to be truncated. If the claim has to
// yield before it is released, yielded is called; it must not block.
func (h *Holds) Claim(kind Kind, slot paxosgroup.Slot, yielded func()) (*Claim, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if slot < h.cutting {
		return nil, fmt.Errorf("the log is truncated up to slot %d, past the image's slot %d: try again", h.cutting, slot)
	}
	return h.claim(kind, slot, yielded), nil
}

// ClaimRest is Claim for as much as is left of the log after a slot.
func (h *Holds) ClaimRest(kind Kind, slot paxosgroup.Slot, yielded func()) *Claim {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.claim(kind, max(slot, h.cutting), yielded)
}

func (h *Holds) claim(kind Kind, slot paxosgroup.Slot, yielded func()) *Claim {
	c := &Claim{Kind: kind, After: slot, of: h, begun: time.Now(), yielded: yielded}
	h.claims = append(h.claims, c)
	return c
}

// Release ends the claim after some time, in which the receiver of the image can begin to read the log.
func (c *Claim) Release() {
	c.of.mu.Lock()
	defer c.of.mu.Unlock()
	c.until = time.Now().Add(max(heldAfterRelease, time.Since(c.begun)))
}

// Drop ends the claim at once.
func (c *Claim) Drop() {
	c.of.mu.Lock()
	defer c.of.mu.Unlock()
	c.of.claims = slices.DeleteFunc(c.of.claims, func(other *Claim) bool { return other == c })
}

// Yield ends the claims on the entries up to a slot.
func (h *Holds) Yield(through paxosgroup.Slot) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.claims = slices.DeleteFunc(h.claims, func(c *Claim) bool {
		if c.After < through && c.until.IsZero() {
			c.yielded()
		}
		return c.After < through
	})
}

// Pin keeps the log after the slot that at returns, for good. at must not block.
func (h *Holds) Pin(kind Kind, at func() paxosgroup.Slot) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.pins = append(h.pins, func() Hold { return Hold{Kind: kind, After: at()} })
}

// List returns the claims and pins.
func (h *Holds) List(now time.Time) List {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.list(now)
}

func (h *Holds) list(now time.Time) (all List) {
	h.claims = slices.DeleteFunc(h.claims, func(c *Claim) bool { return !c.until.IsZero() && now.After(c.until) })
	for _, c := range h.claims {
		all = append(all, c.Hold)
	}
	for _, pin := range h.pins {
		all = append(all, pin())
	}
	return all
}

// BeginTruncation reports whether the log may be truncated up to a slot. If so, no claim is granted
// below that slot from now on.
func (h *Holds) BeginTruncation(to paxosgroup.Slot, now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if to > h.list(now).Limit() {
		return false
	}
	h.cutting = max(h.cutting, to)
	return true
}
