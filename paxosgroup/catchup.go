package paxosgroup

import "time"

// A follower that has fallen behind is sent what it lacks in order, through its window: from the log, until it reaches the
// tail again. So it can apply all that arrives, and the link is as full as the window makes it. Such an Accept has
// the chosen value of its slot, which is safe at any ballot. It is also the only value of the slot at this one, because a
// leader that learns of another value than it has proposed steps down.
//
// The leader skips ahead instead if a commit would wait for the follower, or if its log lacks the entries. The follower
// then fetches them (learner.go), on a stream that delays no Accept.

const (
	// catchUpPieceBytes is how much is read from the log at a time, and catchUpBurstBytes how much for one follower before
	// the caller may pass on other events.
	catchUpPieceBytes = 256 << 10
	catchUpBurstBytes = 1 << 20

	// A window of two round trips grows slowly if answers take longer than they did, and shrinks if they take twice as long,
	// as on a new route or with a busy follower. That keeps the queue short for commits. A follower that no commit waits
	// for needs a full link instead. So it may have in flight what the link delivers in catchUpTime more, up to catchUpBytesMax.
	catchUpTime     = 500 * time.Millisecond
	catchUpBytesMax = 4 << 20
)

// backlog is how far a leader is with the old entries for one follower.
type backlog struct {
	wide      bool        // chosen entries wait for the window, and the follower can be spared
	piece     []SlotEntry // read from the log, and not sent yet
	missed    Slot        // the highest chosen slot that was skipped or lost; 0 if the leader has gone back since
	readAt    Instant
	readBytes int // at that time
}

// lags reports whether the next slot to be sent to p is chosen, and no longer in the tail.
func (r *Replica) lags(p *peer) bool {
	t := r.lead.tail.entries
	return p.flow.next <= r.chosen && (len(t) == 0 || p.flow.next < t[0].Slot)
}

// spares reports whether entries are chosen as soon without p, which would answer late behind its backlog.
func (r *Replica) spares(p *peer) bool { return r.hasQuorumWithout(p, p.flow.late()) }

// hasQuorumWithout reports whether a quorum without p keeps up, is no further away, and has been waited for no longer
// than usual, or than grace.
func (r *Replica) hasQuorumWithout(p *peer, grace time.Duration) bool {
	if r.lead.change != nil || r.self < 0 {
		return false
	}
	if r.voters&(1<<p.index) == 0 {
		return true
	}
	others, near := uint64(1)<<r.self, p.distance()+p.distance()/4+trailDelay
	for _, q := range r.peers {
		patience := max(min(r.probeTimeout(q), p.flow.late()+catchUpTime), grace)
		if q != p && !r.lags(q) && !q.flow.behind && q.flow.waits(r.now) <= patience && q.distance() <= near {
			others |= 1 << q.index
		}
	}
	return r.quorums.phase2(others)
}

// widen decides whether p gets the window of a follower that catches up. That ends at the first sign that p may be
// needed, so that its queue is short when it is.
func (r *Replica) widen(p *peer) {
	f := &p.flow
	f.backlog.wide = f.next <= r.chosen && len(f.flights) > 0 && r.hasQuorumWithout(p, 0)
}

// distance returns the round trip to p, without a queue if that was measured.
func (p *peer) distance() time.Duration {
	if least := p.flow.roundTrip.get(); least != 0 {
		return least
	}
	return p.rtt
}

// sendBacklog sends a follower that lags as much as its window takes. It reports whether the follower has reached the tail.
func (r *Replica) sendBacklog(p *peer) (reached bool) {
	f := &p.flow
	if f.next == 0 || !r.spares(p) { // a new member has yet to say what it lacks
		f.next, f.backlog.missed = r.chosen+1, r.chosen
	}
	f.next = max(f.next, min(p.chosen, r.chosen)+1) // it may have had some of that already
	for r.lags(p) {
		slots, bytes := r.room(p)
		if slots <= 0 || bytes <= 0 || !r.readBacklog(p) {
			break
		}
		chunk, size := runOf(f.backlog.piece).cut(slots, bytes, len(f.flights) == 0)
		if len(chunk) == 0 {
			break
		}
		f.next += Slot(len(chunk))
		r.sendAccept(p, chunk, size)
	}
	if r.lags(p) {
		f.held = held{}
		return false
	}
	f.backlog.piece = nil
	return true
}

// readBacklog reports whether p's piece begins with its next slot. If the log cannot supply that, it skips ahead.
func (r *Replica) readBacklog(p *peer) bool {
	f, b := &p.flow, &p.flow.backlog
	if n := len(b.piece); n > 0 && b.piece[0].Slot <= f.next && f.next <= b.piece[n-1].Slot {
		b.piece = b.piece[f.next-b.piece[0].Slot:]
		return true
	}
	if b.piece = nil; b.readAt != r.now {
		b.readAt, b.readBytes = r.now, 0
	}
	last := min(r.storedChosen, r.lead.next-1, f.next+acceptSlotsMax-1)
	if last < f.next || b.readBytes >= catchUpBurstBytes {
		return false
	}
	if f.next > r.base.Slot {
		if entries, err := r.store.Chosen(f.next, last, catchUpPieceBytes); err == nil { // otherwise the follower's fetch finds out why
			b.piece = entries
		}
	}
	if len(b.piece) == 0 {
		f.next = r.chosen + 1
		return false
	}
	for i := range b.piece {
		b.readBytes += entrySize(&b.piece[i].Entry)
	}
	return true
}

// notInFlight returns the first slot, from s on, that is not on its way to the follower.
func (f *flow) notInFlight(s Slot) Slot {
	for _, sent := range f.flights {
		if sent.first <= s && s <= sent.last {
			s = sent.last + 1
		}
	}
	return s
}

// isComing reports whether a slot is on its way to the follower, or still to be sent.
func (f *flow) isComing(s Slot) bool { return s >= f.next || f.notInFlight(s) > s }

// goBack has p sent everything again from the first slot that it would miss, if it can be spared meanwhile.
func (r *Replica) goBack(p *peer) {
	f := &p.flow
	if lacks := f.notInFlight(p.chosen + 1); lacks < f.next && lacks <= r.chosen && lacks > r.base.Slot && r.spares(p) {
		f.next, f.again, f.backlog.missed = lacks, nil, 0
	}
}

// mayFeed reports whether a fetch may be left to the window of its sender, which is p.
func (r *Replica) mayFeed(p *peer, m Message) bool {
	return m.Granted && p != nil && r.stage == proposing && m.Slot == p.chosen+1 && m.Slot > r.base.Slot && m.Slot <= r.chosen && r.spares(p)
}

// feed answers a fetch with the news that the entries come in Accepts.
func (r *Replica) feed(p *peer, m Message) {
	r.goBack(p)
	f := &p.flow
	if f.behind = false; len(f.flights) > 0 && r.now >= f.stamp.Add(r.probeTimeout(p)) {
		r.probe(p) // they may be lost
	}
	r.send(Message{Kind: MsgLearn, To: p.id, Slot: m.Slot, Chosen: r.chosen, Granted: true})
}

// awaitAccepts has a follower fetch nothing for a while, because the leader sends what it lacks.
func (r *Replica) awaitAccepts() {
	f := &r.fetch
	f.asked, f.served, f.until = 0, 0, r.now.Add(r.electionTimeout())
}
