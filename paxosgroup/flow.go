package paxosgroup

import (
	"slices"
	"time"
)

// flow is what a leader has on its way to one follower, and how much that may
// be. The window follows BBR (Cardwell, Cheng, Gunn, Yeganeh and Jacobson, "BBR:
// Congestion-Based Congestion Control", ACM Queue 14(5), 2016): the greatest
// rate lately delivered times the least round trip lately seen, twice, so that a
// rate that has risen shows itself. The rate is measured as in Cheng, Cardwell,
// Yeganeh and Jacobson, "Delivery Rate Estimation" (an Internet draft, 2017).
//
// Three things differ, because acknowledgements come by way of a flush:
//
//   - Acknowledgements come in bursts, one a flush. What the rate delivers in
//     flowSlack is allowed on top of two round trips.
//   - Loads are uneven, and a rate at which little was asked for says little
//     about the link. A sample below the estimate counts only if the answer was
//     late and more than the floor was under way: there was a queue then, and the
//     rate is that of the link.
//   - A fall of the rate shows only when answers come. While one is overdue, as
//     answers have been taking of late, the window shrinks to its floor; and a rate that
//     turns out to be much lower takes the place of all that was measured before.
//
// The floor is too little to fill a link. So it stays open for small commits, which
// would otherwise pay a second round trip for each slow flush of a follower.
//
// Large entries need more room. One of them takes longer to send than a round trip on a narrow link, and is
// answered only when all of it has arrived. With a window of two round trips they would go one at a time, the link
// would rest between them, and the kernel would take that for the link's rate. So the window holds
// flowLargeEntries of them, and their answers are not overdue. Beats pass them: see package peer.
//
// Between two sidecars messages keep their order, so an answer to one that was
// sent later proves an earlier one lost. Nothing is sent again without such a
// proof: where no answer comes, an Accept without entries asks for it.
type flow struct {
	next    Slot // the lowest one never sent in this leadership, or lower
	flights []sentAccept
	again   []span  // proved lost, to be sent again
	slots   int     // of flights
	bytes   int     // of flights
	large   int     // the size of the largest entry of late, while one of flowLargeBytes is in flight; else 0
	largeAt Instant // the stamp of the last such entry
	held    held    // of what is from next on
	backlog backlog

	stamp    Instant // of the last Accept sent; no two have the same
	answered Instant // the newest stamp that an answer told of
	probeAt  Instant // when to ask, if nothing is heard until then
	probes   int     // since the last answer
	limited  bool    // by the link, and not by what was asked of it
	behind   bool    // it refused what is too far above its chosen prefix, and first catches up

	delivered      uint64 // bytes answered, ever
	deliveredSlots uint64
	deliveredAt    Instant
	rate, slotRate highest // per second
	roundTrip      lowest
	lastRoundTrip  time.Duration
	response       response
	cleanAt        Instant // last time that a round trip was measured without a queue
}

// sentAccept is an Accept in flight. The follower echoes its stamp.
type sentAccept struct {
	span
	slots, bytes   int
	stamp          Instant
	behindIt       int    // bytes under way, itself included, when it was sent
	delivered      uint64 // as of its sending
	deliveredSlots uint64
	deliveredAt    Instant
}

type span struct{ first, last Slot }

const (
	flowGain            = 2
	flowSlack           = 50 * time.Millisecond
	flowFallen          = 4 // a rate of less than this part of the estimate replaces it
	flowFloorBytes      = 16 << 10
	flowFloorSlots      = 64
	flowFirstBytes      = 1 << 20 // before anything was measured
	flowLargeBytes      = 64 << 10
	flowLargeEntries    = 3
	flowRatePeriod      = 500 * time.Millisecond
	flowRoundTripPeriod = 10 * time.Second
	flowEntryBytes      = 64 // on the wire, beside the payload
	flowProbesMax       = 5  // the interval doubles no further
)

// highest is a maximum over the last one to two periods.
type highest struct {
	since     Instant
	now, last float64
}

func (h *highest) get() float64 { return max(h.now, h.last) }

func (h *highest) add(at Instant, v float64, period time.Duration) {
	if at >= h.since.Add(period) {
		h.since, h.last, h.now = at, h.now, 0
	}
	h.now = max(h.now, v)
}

// lowest is a minimum over the last one to two periods.
type lowest struct {
	since     Instant
	now, last time.Duration // 0: none
}

func (l *lowest) get() time.Duration {
	if l.now == 0 || l.last != 0 && l.last < l.now {
		return l.last
	}
	return l.now
}

func (l *lowest) add(at Instant, v time.Duration, period time.Duration) {
	if at >= l.since.Add(period) {
		l.since, l.last, l.now = at, l.now, 0
	}
	if l.now == 0 || v < l.now {
		l.now = v
	}
}

// fall forgets all that is higher than v.
func (h *highest) fall(at Instant, v float64) { *h = highest{since: at, now: v} }

// response is how long answers take of late, and how much that varies: smoothed as
// in Jacobson, "Congestion avoidance and control" (SIGCOMM 1988).
type response struct{ usual, spread time.Duration }

func (x *response) add(took time.Duration) {
	if x.usual == 0 {
		x.usual, x.spread = took, took/2
		return
	}
	off := took - x.usual
	x.usual += off / 8
	x.spread += (off.Abs() - x.spread) / 4
}

// overdue is after how long without an answer the link is taken to have changed.
// An answer waits for a flush, which now and then takes some milliseconds more.
func (x *response) overdue() time.Duration { return x.usual + 4*x.spread + 10*time.Millisecond }

// waits returns how long the oldest Accept in flight has been waiting; 0 if there is
// none.
func (f *flow) waits(now Instant) time.Duration {
	if len(f.flights) == 0 {
		return 0
	}
	return now.Sub(f.flights[0].stamp)
}

// isOverdue reports whether the oldest Accept in flight should have been answered by now.
func (f *flow) isOverdue(now Instant) bool {
	return f.large == 0 && f.waits(now) > f.response.overdue()
}

// begin starts a leadership whose first slot is next. What is known about the link is
// kept.
func (f *flow) begin(next Slot) {
	f.next, f.flights, f.again, f.slots, f.bytes = next, nil, nil, 0, 0
	f.probes, f.behind, f.held, f.large, f.backlog = 0, false, held{}, 0, backlog{}
}

// late is by when an answer shows that something was queued on the way.
func (f *flow) late() time.Duration { return flowGain*f.roundTrip.get() + flowSlack }

// window returns how much may be in flight. A link that was not seen to be the limit
// gets what a new one gets, or more: low demand is no reason to start slowly.
func (f *flow) window(cfg *Config) (slots, bytes int) {
	slots, bytes = flowFloorSlots, flowFloorBytes
	if !f.limited {
		slots, bytes = cfg.WindowSlotsMax, flowFirstBytes
	}
	seconds := f.late().Seconds()
	more := flowLargeEntries * f.large
	slotSeconds := seconds
	if f.backlog.wide {
		more += min(int(f.rate.get()*catchUpTime.Seconds()), catchUpBytesMax)
		slotSeconds += catchUpTime.Seconds()
	}
	slots = min(max(slots, int(f.slotRate.get()*slotSeconds)), cfg.FollowerSlotsMax)
	bytes = min(max(bytes, int(f.rate.get()*seconds)+more), cfg.FollowerBytesMax)
	return slots, bytes
}

// room returns how much may be sent to p now. An idle link accepts one Accept of any
// size.
func (r *Replica) room(p *peer) (slots, bytes int) {
	f := &p.flow
	if f.behind {
		return 0, 0
	}
	slots, bytes = f.window(&r.cfg)
	if len(f.flights) == 0 {
		return slots, bytes
	}
	bytes = r.sharedWindow(p, bytes)
	if f.large > 0 {
		return slots - f.slots, bytes - f.bytes
	}
	// Now and then a full link's queue is let run out, to see the round trip
	// without it; not to all followers at the same time.
	drains := f.limited && r.now > f.cleanAt.Add(flowRoundTripPeriod+time.Duration(p.id%8)*time.Second)
	if drains || f.isOverdue(r.now) {
		slots, bytes = min(slots, flowFloorSlots), min(bytes, flowFloorBytes)
	}
	return slots - f.slots, bytes - f.bytes
}

// sent records an Accept, and returns its stamp.
func (f *flow) sent(now Instant, s span, slots, bytes int, wait time.Duration) Instant {
	f.stamp = max(now, f.stamp+1)
	if len(f.flights) == 0 {
		f.deliveredAt = now
		f.probeAt, f.probes = now.Add(wait), 0
	}
	f.slots += slots
	f.bytes += bytes
	f.flights = append(f.flights, sentAccept{
		span: s, slots: slots, bytes: bytes, stamp: f.stamp, behindIt: f.bytes,
		delivered: f.delivered, deliveredSlots: f.deliveredSlots, deliveredAt: f.deliveredAt,
	})
	return f.stamp
}

// answer records that the follower has processed all Accepts up to stamp. It returns
// those that were not known to be.
func (f *flow) answer(now Instant, stamp Instant, accepted []Slot) []sentAccept {
	if stamp <= f.answered || stamp > f.stamp {
		return nil
	}
	f.answered, f.probes = stamp, 0
	n := 0
	for n < len(f.flights) && f.flights[n].stamp <= stamp {
		f.slots -= f.flights[n].slots
		f.bytes -= f.flights[n].bytes
		f.delivered += uint64(f.flights[n].bytes)
		f.deliveredSlots += uint64(f.flights[n].slots)
		n++
	}
	if n == 0 {
		return nil
	}
	f.deliveredAt = now
	// The stamp may be that of a probe which arrived together with the last Accept.
	if last := f.flights[n-1]; (last.stamp == stamp || slices.Contains(accepted, last.last)) && now > stamp {
		f.measure(now, last)
	}
	done := f.flights[:n:n]
	f.forget(n)
	return done
}

func (f *flow) measure(now Instant, last sentAccept) {
	took := now.Sub(last.stamp)
	f.lastRoundTrip = took
	f.response.add(took)
	if last.behindIt == last.bytes || last.behindIt <= flowFloorBytes {
		f.cleanAt = now
		f.roundTrip.add(now, took, flowRoundTripPeriod)
	} else if r := f.roundTrip.get(); r == 0 || took < r {
		f.roundTrip.add(now, took, flowRoundTripPeriod)
	}
	seconds := now.Sub(last.deliveredAt).Seconds()
	if seconds <= 0 {
		return
	}
	queued := took > f.late() && last.behindIt > flowFloorBytes
	f.limited = f.limited || queued
	take := func(h *highest, rate float64) {
		switch {
		case queued && rate < h.get()/flowFallen:
			h.fall(now, rate)
		case queued || rate > h.get():
			h.add(now, rate, flowRatePeriod)
		}
	}
	take(&f.rate, float64(f.delivered-last.delivered)/seconds)
	take(&f.slotRate, float64(f.deliveredSlots-last.deliveredSlots)/seconds)
	if f.rate.get()*f.late().Seconds() >= flowFirstBytes {
		f.limited = false
	}
}

// sendAccepts sends each follower what it has not been sent and is due, as far as its window is
// open, beginning with the follower whose answer completes the nearest quorum, because a message
// takes time to leave. What is no longer in the tail comes from the log. Followers that are sent
// the same share the entries.
func (r *Replica) sendAccepts() {
	l := &r.lead
	nearest := r.nearestQuorum()
	for i := range r.peers {
		p := r.peers[(l.completes+i)%len(r.peers)]
		f := &p.flow
		if r.widen(p); r.lags(p) && !r.sendBacklog(p) || r.hold(p, nearest) {
			continue
		}
		for len(f.again) > 0 || f.next < l.next {
			slots, bytes := r.room(p)
			if slots <= 0 || bytes <= 0 {
				break
			}
			if len(f.again) > 0 {
				if !r.sendAgain(p, slots, bytes) {
					break
				}
				continue
			}
			chunk, size := r.gather(f.next).cut(slots, bytes, len(f.flights) == 0)
			if len(chunk) == 0 {
				break
			}
			f.next = chunk[len(chunk)-1].Slot + 1
			r.sendAccept(p, chunk, size)
		}
	}
	r.trimTail()
}

// tail is what was proposed last in this leadership, in slots without a gap: all
// that is undecided, and of what is chosen as much as some follower is to be sent
// yet. Messages share its entries, which are never changed.
type tail struct {
	entries     []SlotEntry
	chosenBytes int // of payload, in entries that are chosen
	frontBytes  int // of payload that was released and lies in front of entries, in the same memory
}

const (
	tailSlotsMax = 2 * acceptSlotsMax // chosen
	tailBytesMax = 2 * acceptBytesMax // chosen
	tailRoom     = 256                // entries for which room is made at a time
)

func (t *tail) add(e SlotEntry) {
	n := len(t.entries)
	if n > 0 && t.entries[n-1].Slot+1 != e.Slot {
		*t, n = tail{}, 0
	}
	if n == cap(t.entries) {
		t.move()
	}
	t.entries = append(t.entries, e)
}

// move gives what is in use new memory. What was in front of it goes with the last message
// that holds it.
func (t *tail) move() {
	t.entries = append(make([]SlotEntry, 0, 2*len(t.entries)+tailRoom), t.entries...)
	t.frontBytes = 0
}

// trimTail releases what is chosen and was sent to all followers that keep up.
func (r *Replica) trimTail() {
	t := &r.lead.tail
	if len(t.entries) == 0 {
		return
	}
	keep := r.chosen + 1
	for _, p := range r.peers {
		if next := p.flow.next; next < keep && next+tailSlotsMax > r.chosen {
			keep = next
		}
	}
	n := 0
	for ; n < len(t.entries) && t.entries[n].Slot <= r.chosen; n++ {
		if t.entries[n].Slot >= keep && t.chosenBytes <= tailBytesMax {
			break
		}
		t.chosenBytes -= len(t.entries[n].Entry.Payload)
		t.frontBytes += len(t.entries[n].Entry.Payload)
	}
	if t.entries = t.entries[n:]; t.frontBytes > tailBytesMax {
		t.move()
	}
}

// run is entries of consecutive slots.
type run struct {
	entries []SlotEntry
	size    int
}

func entrySize(e *Entry) int { return flowEntryBytes + len(e.Payload) }

// gather returns what was proposed from a slot on, as much as one Accept carries.
func (r *Replica) gather(first Slot) run {
	t := r.lead.tail.entries
	invariant(len(t) > 0 && t[0].Slot <= first && t[len(t)-1].Slot == r.lead.next-1, "slot %d is to be sent up to %d and is not at hand", first, r.lead.next-1)
	return runOf(t[first-t[0].Slot:])
}

// runOf returns as many of the first entries as one Accept carries. A large entry ends it. Otherwise
// most of the window would be answered at once and sent at once, and the link would rest for a round trip each time.
func runOf(t []SlotEntry) run {
	size, n := 0, 0
	for n < len(t) && n < acceptSlotsMax && size < acceptBytesMax {
		w := entrySize(&t[n].Entry)
		size += w
		if n++; w >= flowLargeBytes {
			break
		}
	}
	return run{entries: t[:n:n], size: size}
}

// cut returns the beginning of u that fits, and the first entry anyway if alone.
func (u run) cut(slots, bytes int, alone bool) (chunk []SlotEntry, size int) {
	if len(u.entries) <= slots && u.size <= bytes {
		return u.entries, u.size
	}
	n := 0
	for ; n < min(len(u.entries), slots); n++ {
		w := entrySize(&u.entries[n].Entry)
		if size+w > bytes && !(n == 0 && alone) {
			break
		}
		size += w
	}
	return u.entries[:n:n], size
}

// sendAgain first sends the undecided part of what was lost. It returns false if there
// is no room for it.
func (r *Replica) sendAgain(p *peer, slots, bytes int) bool {
	f := &p.flow
	lost := &f.again[0]
	lost.first = max(lost.first, r.chosen+1)
	var chunk []SlotEntry
	size := 0
	for ; lost.first <= lost.last && len(chunk) < min(slots, acceptSlotsMax); lost.first++ {
		st := r.log.at(lost.first)
		if st == nil || st.ballot != r.ballot || r.acked(st, p) {
			continue
		}
		w := entrySize(&st.entry)
		if size+w > min(bytes, acceptBytesMax) && !(size == 0 && len(f.flights) == 0) {
			break
		}
		chunk = append(chunk, SlotEntry{Slot: lost.first, Entry: st.entry})
		size += w
	}
	done := lost.first > lost.last
	if done {
		f.again = f.again[1:]
	}
	if len(chunk) > 0 {
		r.sendAccept(p, chunk, size)
	}
	return done || len(chunk) > 0
}

func (r *Replica) sendAccept(p *peer, chunk []SlotEntry, size int) {
	f := &p.flow
	first, last := chunk[0].Slot, chunk[len(chunk)-1].Slot
	r.mayPropose(last)
	slots, bytes := f.window(&r.cfg)
	alone := len(f.flights) == 0
	stamp := f.sent(r.now, span{first, last}, len(chunk), size, r.probeTimeout(p))
	invariant(alone || f.slots <= slots && f.bytes <= bytes, "%d slots and %d bytes on the way to replica %d, whose window is %d and %d",
		f.slots, f.bytes, p.id, slots, bytes)
	if size >= flowLargeBytes {
		for i := range chunk {
			if w := entrySize(&chunk[i].Entry); w >= flowLargeBytes {
				f.large, f.largeAt = max(f.large, w), stamp
			}
		}
	}
	chosen := r.chosenFor(p)
	p.chosenSent = max(p.chosenSent, chosen)
	r.send(Message{Kind: MsgAccept, To: p.id, Ballot: r.ballot, Chosen: chosen, SentAt: stamp, Entries: chunk})
}

// chosenFor returns up to where p is told that slots are chosen. While large entries keep its link busy, that leaves out
// what it will still be sent. It would fetch these entries, and they would cross the link twice.
func (r *Replica) chosenFor(p *peer) Slot {
	if t := r.lead.tail.entries; p.flow.large > 0 && len(t) > 0 && t[0].Slot <= p.flow.next {
		return min(r.chosen, p.flow.next-1)
	}
	return r.chosen
}

// noteAnswer derives from an Accepted message which Accepts have arrived, and which
// have not.
func (r *Replica) noteAnswer(p *peer, m Message) {
	f := &p.flow
	done := f.answer(r.now, m.SentAt, m.Slots)
	r.noteCaughtUp(p)
	if done == nil {
		return
	}
	f.probeAt = r.now.Add(r.probeTimeout(p))
	if p.chosenSent < r.chosen {
		r.scheduleNotice() // it was skipped while its window was closed
	}
	// Refused is what is too far above what it misses: that is kept for when it
	// has caught up.
	f.behind = f.behind || !m.Granted
	for _, d := range done {
		if k := d.slots; len(m.Slots) >= k && k > 0 && m.Slots[0] == d.first && m.Slots[k-1] == d.last {
			m.Slots = m.Slots[k:] // answered as it was sent, which is the normal case
			continue
		}
		if d.first <= r.chosen && !slices.Contains(m.Slots, d.last) {
			f.backlog.missed = max(f.backlog.missed, min(d.last, r.chosen))
		}
		for s := max(d.first, r.chosen+1); s <= min(d.last, f.next-1); s++ {
			if st := r.log.at(s); st != nil && st.ballot == r.ballot && !r.acked(st, p) {
				f.again = append(f.again, span{s, d.last})
				break
			}
		}
	}
	if m.Granted && p.chosen < f.backlog.missed {
		r.goBack(p)
	}
}

// noteCaughtUp draws from what p has as chosen, however it came to know it.
func (r *Replica) noteCaughtUp(p *peer) {
	f := &p.flow
	if f.behind && p.chosen+Slot(r.cfg.WindowSlotsMax) >= r.chosen {
		f.behind = false
	}
	n := 0
	for ; n < len(f.flights) && f.flights[n].last <= p.chosen; n++ {
		f.slots -= f.flights[n].slots
		f.bytes -= f.flights[n].bytes
	}
	f.forget(n)
}

// forget drops the first n flights.
func (f *flow) forget(n int) {
	if f.flights = f.flights[n:]; len(f.flights) == 0 || f.flights[0].stamp > f.largeAt {
		f.large = 0
	}
}

// acked reports whether p is known to have accepted what is proposed in a slot.
func (r *Replica) acked(st *slotState, p *peer) bool { return st.acks&(1<<p.index) != 0 }

// probeTimeout returns how long to wait for an answer before asking for one.
func (r *Replica) probeTimeout(p *peer) time.Duration {
	if p.rtt == 0 && p.flow.lastRoundTrip == 0 {
		return retransmitUnknown
	}
	timeout := min(2*max(p.rtt, p.flow.lastRoundTrip)+retransmitMin, r.cfg.LeaseDuration)
	if p.flow.backlog.wide { // the slow answers of a bad spell must not keep the link idle after it
		return min(timeout, p.flow.late()+catchUpTime)
	}
	return timeout
}

// tickFlow asks a follower that has not answered what became of the Accepts. A question
// costs as much as a heartbeat, however much is in flight. A silent follower is asked
// less and less often, until it is heard from again.
func (r *Replica) tickFlow(p *peer) {
	f := &p.flow
	if r.lead.next == r.chosen+1 && !f.behind && !r.lags(p) {
		return // it learns by heartbeats what it may miss
	}
	timeout := r.probeTimeout(p)
	if len(f.flights) == 0 && !f.behind {
		// Where messages overtake each other an answer may have been taken for
		// more than it was.
		if st := r.log.at(r.chosen + 1); len(f.again) == 0 && f.next == r.lead.next && r.now >= f.probeAt && st != nil && !r.acked(st, p) {
			f.again = append(f.again, span{r.chosen + 1, f.next - 1})
			f.probeAt = r.now.Add(timeout)
		}
		return
	}
	back := f.probes > 0 && p.lastHeard > f.stamp && r.now >= f.stamp.Add(timeout)
	if r.now < f.probeAt && !back {
		return
	}
	r.probe(p)
}

// probe sends an Accept without entries, whose answer shows what became of the earlier ones.
func (r *Replica) probe(p *peer) {
	f := &p.flow
	f.stamp = max(r.now, f.stamp+1)
	f.probeAt = r.now.Add(r.probeTimeout(p) << min(f.probes, flowProbesMax))
	f.probes++
	r.send(Message{Kind: MsgAccept, To: p.id, Ballot: r.ballot, Chosen: r.chosenFor(p), SentAt: f.stamp})
}

// status fills in what Status shows of a flow.
func (f *flow) status(cfg *Config, x *PeerStatus) {
	x.InFlight, x.InFlightBytes = f.slots, f.bytes
	x.WindowSlots, x.WindowBytes = f.window(cfg)
	x.RateBytes, x.RateSlots = int64(f.rate.get()), int64(f.slotRate.get())
	x.MinRoundTrip = f.roundTrip.get()
	x.Behind = f.behind
}
