package sim

import (
	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
)

// These are the bounds in the documentation of paxosgroup.Memory and runner.Memory, for
// the windows of this simulator.
const (
	slotsMax    = 8*windowSlots + 4
	followerMax = 4 * windowSlots // what Config.FollowerSlotsMax is by default
	tailMax     = slotsMax + 512
	readsMax    = 4096
	entryMax    = 1200 // bytes of a payload here
)

// memory checks the bounds of the memory that belongs to a host and not to a group.
func (h *host) memory() {
	if q := h.log.Stats().Queued; q > len(h.disks)*(queueBytes+turnBytes) {
		h.w.fail("%d bytes wait for the disk of host %d", q, h.id)
	}
}

// inbox holds a paused host to the bound of what waits for it.
func (h *host) inbox() {
	bytes := 0
	for i := range h.backlog.Messages {
		bytes += h.backlog.Messages[i].Weight()
	}
	if bytes > inboxBytes && len(h.backlog.Messages) > 1 {
		h.w.fail("%d bytes wait in the inbox of host %d, of at most %d", bytes, h.id, inboxBytes)
	}
}

// memory holds a group of a host to its bounds.
func (c *groupCheck) memory(h *host, m runner.Memory) {
	places := 1
	for places < 2*slotsMax {
		places *= 2
	}
	for _, x := range []struct {
		what     string
		has, max int
	}{
		{"slots that are not chosen", m.Core.Slots, slotsMax},
		{"places for slots", m.Core.Places, places},
		{"bytes of slots that are not chosen", m.Core.Bytes, 4*windowBytes + 2*entryMax},
		{"reported slots", m.Core.Reported, hostsMax * slotsMax},
		{"slots at hand to be sent", m.Core.Tail, tailMax},
		{"slots under way to a follower", m.Core.Follower, followerMax},
		{"bytes under way to a follower", m.Core.Bulk, 2*windowBytes + entryMax},
		{"Accepts under way to a follower", m.Core.Flights, followerMax},
		{"ranges to be sent again", m.Core.Again, followerMax},
		{"own records that are not flushed", m.Core.Own, (queueBytes + turnBytes) / 16},
		{"reads in the core", m.Core.Reads, readsMax},
		{"recent entries", m.Recent, recentMax},
		{"bytes of recent entries", m.RecentBytes, recentBytes + entryMax},
		{"proposals that wait", m.Waiting, waitingMax},
		{"proposals in flight", m.InFlight, windowSlots + 1},
		{"reads", m.Reads, readsMax},
	} {
		if x.has > x.max {
			c.fail("host %d holds %d %s, of at most %d", h.id, x.has, x.what, x.max)
		}
	}
	// The memory for a log's history grows with the log, but by no more than this.
	if int(m.Last) > len(c.log) {
		return // yet to be looked at
	}
	base, last := c.odd[m.Base], c.odd[m.Last]
	if m.Exceptions != last.slots-base.slots || m.Terms != last.terms-base.terms || m.Memberships > last.configs-base.configs {
		c.fail("host %d remembers %d exceptions, %d terms and %d memberships of slots %d to %d, which hold %d, %d and at most %d", h.id,
			m.Exceptions, m.Terms, m.Memberships, m.Base+1, m.Last, last.slots-base.slots, last.terms-base.terms, last.configs-base.configs)
	}
}

// odd counts, up to a slot, all entries other than effective data entries.
type odd struct{ slots, terms, configs int }

func (o odd) with(d paxosgroup.Delivered) odd {
	switch {
	case d.Entry.Kind == paxosgroup.KindData && d.Verdict == paxosgroup.Effective:
		return o
	case d.Entry.Kind == paxosgroup.KindOpening && d.Verdict == paxosgroup.Effective:
		o.terms++
	case d.Entry.Kind == paxosgroup.KindConfig:
		o.configs++
	}
	o.slots++
	return o
}
