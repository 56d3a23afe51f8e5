package paxosgroup

import "time"

// Each Accept costs a follower a wake-up, a flush and an answer, however few entries it has. But a
// commit waits for one follower only: the one whose answer completes the nearest quorum. So that
// one is sent entries at once, and the others get what has gathered meanwhile in one message:
//
//   - A nearer one is sent to seldom enough to save work, and often enough to answer first.
//   - One outside that quorum is sent to after trailDelay, if possible with the news that the
//     entries are chosen; and at most twice in the time that choosing takes anyway, so that it
//     still has them before it could apply them. Where answers wait for processors or disks, it
//     is sent to less often. If nothing is chosen for twice the usual time, or longer where
//     answers vary much, it is sent to then: that is what it costs if one of the nearest does not
//     answer.
//   - Where proposals are sparse, little would gather, and nothing is held once it is chosen.
//   - On long links, one that is nearly as near as that quorum waits for trailDelay and no longer.
//     A lost packet costs the nearest a further round trip, and this one then answers first.
//
// Moraru, Andersen and Kaminsky, "There is more consensus in egalitarian parliaments", SOSP 2013,
// call it thrifty; Dean and Barroso, "The tail at scale", CACM 56(2), 2013, hedge requests.
const (
	hedgeDelay = time.Millisecond
	trailDelay = noticeDelay
	paceMin    = time.Millisecond // timers are no finer
	paceMax    = 20 * time.Millisecond
	paceQueued = 10 // times what answers take longer than they need
	sparseGap  = 2500 * time.Microsecond
)

// arrivals follows how far apart proposals are.
type arrivals struct {
	last Instant
	gap  time.Duration // moving average
}

func (a *arrivals) add(now Instant) {
	a.gap += (min(now.Sub(a.last), 4*sparseGap) - a.gap) / 16
	a.last = now
}

func (a *arrivals) sparse() bool { return a.gap >= sparseGap }

// held is what a leader keeps back from a follower.
type held struct {
	since, until Instant // 0: nothing
	awaited      bool    // a read there waits for it
}

// everybody is the set of all members.
const everybody = ^uint64(0)

// hold reports whether what p has not been sent can wait, and notes until when.
func (r *Replica) hold(p *peer, nearest uint64) bool {
	l, f := &r.lead, &p.flow
	was := f.held
	f.held = held{}
	switch {
	case f.next >= l.next || nearest == everybody || was.awaited || len(f.again) > 0:
		return false
	case l.next-f.next >= acceptSlotsMax || l.tail.chosenBytes >= acceptBytesMax:
		return false // a full message
	}
	if slots, _ := r.room(p); slots <= 0 {
		return true // its next answer triggers another attempt
	}
	since := was.since
	if since == 0 {
		since = r.now
	}
	until := r.dueAt(p, nearest, since)
	if r.now >= until {
		return false
	}
	f.held = held{since: since, until: until}
	return true
}

// dueAt returns when p is to be sent what has been held for it since a time.
func (r *Replica) dueAt(p *peer, nearest uint64, since Instant) Instant {
	l, f := &r.lead, &p.flow
	last := r.peers[l.completes]
	if p == last || l.arrivals.sparse() && f.next <= r.chosen {
		return since
	}
	choosing := last.flow.roundTrip.get()
	if nearest&(1<<p.index) != 0 {
		pace := min((choosing-f.response.usual-2*f.response.spread)/2, paceMax)
		if pace < paceMin {
			return since
		}
		return f.stamp.Add(pace)
	}
	if choosing >= paceMax && f.roundTrip.get() < choosing+choosing/2 {
		return since.Add(trailDelay)
	}
	queued := last.flow.response.usual - choosing
	due := max(since.Add(trailDelay), f.stamp.Add(min(max(choosing/2, paceQueued*queued), paceMax)))
	if l.next > r.chosen+1 {
		late := max(2*l.nearestTakes, l.nearestTakes+4*last.flow.response.spread)
		due = min(due, max(since, l.movedAt).Add(max(hedgeDelay, late)))
	}
	return due
}

// holds reports whether p will soon be sent an Accept, which also carries the chosen
// slot.
func (r *Replica) holds(p *peer) bool {
	slots, _ := r.room(p)
	return p.flow.held.until != 0 && slots > 0
}

// heldUntil returns when to send something that is held back; 0 if nothing is.
func (r *Replica) heldUntil() (first Instant) {
	for _, p := range r.peers {
		if until := p.flow.held.until; until != 0 && (first == 0 || until < first) {
			first = until
		}
	}
	return first
}

// nearestQuorum returns the fewest members that make a phase-2 quorum with this replica, by
// how long they take to answer at present, among those that can be sent anything and owe no answer.
// Without such a quorum it is everybody.
func (r *Replica) nearestQuorum() uint64 {
	l := &r.lead
	if l.change != nil || l.transfer != nil || r.self < 0 {
		return everybody
	}
	type near struct {
		peer         int // in r.peers
		bit          uint64
		usual, takes time.Duration
	}
	var order [membersMax]near
	n := 0
	for at, p := range r.peers {
		usual := p.flow.response.usual
		x := near{at, 1 << p.index, usual, max(usual, p.flow.waits(r.now))}
		if slots, bytes := r.room(p); x.takes == 0 || slots <= 0 || bytes <= 0 || p.flow.isOverdue(r.now) || r.voters&x.bit == 0 || r.lags(p) {
			continue
		}
		if l.nearest&x.bit == 0 {
			x.takes += x.takes/4 + nearerBy // the nearest stay so, unless another is clearly nearer
		}
		i := n
		for ; i > 0 && order[i-1].takes > x.takes; i-- {
			order[i] = order[i-1]
		}
		order[i] = x
		n++
	}
	l.nearest, l.nearestTakes = 1<<r.self, 0
	for _, x := range order[:n] {
		l.nearest |= x.bit
		l.nearestTakes = max(l.nearestTakes, x.usual)
		if r.quorums.phase2(l.nearest) {
			l.completes = x.peer
			return l.nearest
		}
	}
	return everybody
}

// nearerBy is the minimum by which another follower must answer sooner to replace one
// of the nearest quorum.
const nearerBy = 500 * time.Microsecond
