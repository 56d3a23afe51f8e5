package paxosgroup

import (
	"slices"
	"time"
)

// fetchState is the state of fetching missed chosen entries.
type fetchState struct {
	known    Slot      // some replica knows everything up to here as chosen
	from     ReplicaID // that replica
	until    Instant   // until when to wait for an answer; 0 if none is expected
	asked    ReplicaID
	served   ReplicaID   // the last one that had the requested entries
	tried    []ReplicaID // those that did not help in this round
	missing  Slot        // the slot requested in this and earlier rounds
	askedAt  Instant
	below    bool // one of tried has truncated what is missing
	doubtful bool // one of tried is reachable but has not answered
	rounds   int  // consecutive rounds in which every peer that answered had truncated it
	doubts   int  // rounds that ended like that, or with silent peers
	image    bool // only an image helps, according to the last round
	bytesMax int  // for the next answer

	firstAskedAt Instant       // for missing
	slowness     time.Duration // what the last large answer took
}

const (
	// imageRounds is how many consecutive rounds must find that only an image helps.
	imageRounds = 2
	// doubtRounds is the number of rounds after which a reachable replica that does not
	// answer is no longer waited for: it may have lost the disk of this group, while
	// its process serves others.
	doubtRounds = 6
)

// The size of an answer is chosen so that it takes about fetchTime: well above the longest
// round trip on earth, and small enough not to block a slow link for long. On a route
// whose round trip alone took that long, answers would shrink to the minimum.
// The next request is sent when an answer has been processed, so that the fetching
// replica sets the pace.
const (
	learnBytesMax   = 4 << 20
	fetchBytesMin   = 16 << 10
	fetchBytesFirst = 256 << 10
	fetchTime       = 600 * time.Millisecond
	// fetchGrace is added to two election timeouts, after which an answer is overdue.
	fetchGrace = 200 * time.Millisecond
	// An answer has at least one entry, which may take many seconds on a narrow link. A further request would only put
	// another copy on that link. So an answer may take twice as long as the last large one, up to this much.
	fetchSlownessMax = 10 * time.Second
)

// pace adapts the requested size to the time that an answer of size bytes took.
func (f *fetchState) pace(took time.Duration, size int) {
	if size < f.bytesMax/2 {
		return // there was nothing more to send
	}
	fits := float64(f.bytesMax) * float64(fetchTime) / float64(max(took, time.Microsecond))
	f.bytesMax = int(min(max(fits, fetchBytesMin, float64(f.bytesMax)/4), learnBytesMax, 2*float64(f.bytesMax)))
}

// choose extends the chosen prefix by one slot.
func (r *Replica) choose(s Slot, e Entry) {
	invariant(s == r.chosen+1, "slot %d chosen after %d", s, r.chosen)
	if st := r.log.at(s); st != nil {
		if r.stage == proposing && st.ballot == r.ballot {
			invariant(sameValue(st.entry, e), "slot %d proposed at %v with another value than was chosen", s, r.ballot)
			r.lead.windowBytes -= len(st.entry.Payload)
			r.lead.tail.chosenBytes += len(st.entry.Payload)
		}
		r.drop(s)
	}
	r.chosen = s
	r.choices.add(s, r.now)
	v := r.judge.Judge(e)
	if v == Void {
		r.void++
	}
	if e.Kind == KindOpening && r.stage == proposing && e.Term == r.ballot {
		r.openings++
		r.openingTook = r.now.Sub(r.candidacy.began)
		r.openingTotal += r.openingTook
	}
	r.pending.Delivered = append(r.pending.Delivered, Delivered{Slot: s, Entry: e, Verdict: v})
	if m, ok := r.membership.Next(e); ok {
		r.setMembership(m, s)
	}
}

// noteCommit records that the leader of b knows every slot up to s as chosen.
func (r *Replica) noteCommit(b Ballot, s Slot) {
	if b.Less(r.commitAt) {
		return
	}
	if b != r.commitAt {
		r.commitAt, r.commit = b, 0
		r.fetch.served = 0 // a new leader is asked first, because only it can send a gap through its window
	}
	r.commit = max(r.commit, s)
	r.learnCommitted()
	r.learnOf(s, b.Replica)
}

// learnCommitted extends the chosen prefix by entries accepted from the leader that
// announced them as chosen. An entry accepted at another ballot may have another value,
// and is fetched.
func (r *Replica) learnCommitted() {
	if n := min(r.commit, r.maxAccepted); n > r.chosen {
		r.pending.Delivered = slices.Grow(r.pending.Delivered, int(min(n-r.chosen, Slot(r.log.count))))
	}
	for r.chosen < r.commit {
		st := r.log.at(r.chosen + 1)
		if st == nil || st.ballot != r.commitAt {
			return
		}
		r.beforeLearning(st.entry)
		r.choose(r.chosen+1, st.entry)
	}
}

// learnOf records that a peer knows every slot up to s as chosen.
func (r *Replica) learnOf(s Slot, from ReplicaID) {
	if s > r.fetch.known {
		r.fetch.known, r.fetch.from = s, from
	}
	r.tickFetch()
}

func (r *Replica) tickFetch() {
	f := &r.fetch
	if f.missing != r.chosen+1 {
		f.missing, f.tried, f.below, f.doubtful, f.rounds, f.doubts, f.image = r.chosen+1, f.tried[:0], false, false, 0, 0, false
		f.firstAskedAt = 0
	}
	if r.chosen >= f.known {
		f.until, f.slowness, f.served = 0, 0, 0
		return
	}
	if f.until != 0 {
		if r.now < f.until || r.prolongFetch() {
			return
		}
		if f.asked != 0 {
			if p := r.peer(f.asked); p != nil && p.lastHeard > f.askedAt {
				f.doubtful = true
			}
			f.tried = append(f.tried, f.asked)
			f.bytesMax /= 4 // the answer may have been too large
		}
	}
	to, ok := r.fetchPeer()
	if !ok { // a whole round failed
		r.endFetchRound()
		return
	}
	f.bytesMax = max(f.bytesMax, fetchBytesMin)
	f.asked, f.askedAt, f.until = to, r.now, r.now.Add(2*r.electionTimeout()+fetchGrace+2*f.slowness)
	if f.firstAskedAt == 0 {
		f.firstAskedAt = r.now
	}
	patient := to == r.leader.Replica && r.now.Sub(f.firstAskedAt) < fetchSlownessMax
	r.send(Message{Kind: MsgFetch, To: to, Slot: f.missing, Chosen: r.chosen, BytesMax: uint64(f.bytesMax), Granted: patient})
}

// endFetchRound asks for an image if that is all that helps: what is missing is
// below the base of a peer, every other one that is there has said that it
// cannot serve it, and all of it was so the last time; or that is there and has
// been silent for long. A round is followed by a rest, for by then every answer
// may be a quick one.
func (r *Replica) endFetchRound() {
	f := &r.fetch
	if f.below && !f.doubtful {
		f.rounds++
	} else {
		f.rounds = 0
	}
	if f.doubts++; !f.below {
		f.doubts = 0
	}
	f.image = f.rounds >= imageRounds || f.doubts >= doubtRounds
	f.tried, f.below, f.doubtful = f.tried[:0], false, false
	f.asked, f.until = 0, r.now.Add(r.electionTimeout())
	if !f.image {
		return
	}
	r.pending.Snapshot = true
	if r.stage == preparing && r.chosen < r.lead.promisedChosen {
		// It cannot get the prefix that it needs to lead.
		r.failCandidacy()
	}
}

// couldNotServe records that the requested peer does not have what is missing.
func (r *Replica) couldNotServe(from ReplicaID, slot Slot, below bool) {
	f := &r.fetch
	if f.until == 0 || from != f.asked || slot != f.missing {
		return
	}
	f.below = f.below || below
	f.tried, f.asked, f.until = append(f.tried, from), 0, r.now
	r.tickFetch()
}

// fetchPeer chooses the peer to ask: first the one that answered last, then the leader,
// then those known to have the entries, then all others.
func (r *Replica) fetchPeer() (ReplicaID, bool) {
	fresh := func(id ReplicaID) bool {
		return id != 0 && id != r.cfg.ID && !slices.Contains(r.fetch.tried, id)
	}
	if fresh(r.fetch.served) {
		return r.fetch.served, true
	}
	if fresh(r.leader.Replica) {
		return r.leader.Replica, true
	}
	if fresh(r.fetch.from) {
		return r.fetch.from, true
	}
	for _, p := range r.peers {
		if fresh(p.id) {
			return p.id, true
		}
	}
	return 0, false
}

func (r *Replica) onFetch(m Message) {
	p := r.peer(m.From)
	if p != nil {
		p.chosen = max(p.chosen, m.Chosen)
		r.noteCaughtUp(p)
	}
	if m.Slot == 0 {
		return
	}
	feeds := r.mayFeed(p, m)
	if feeds && p.flow.isComing(m.Slot) && p.flow.waits(r.now) <= r.probeTimeout(p) {
		r.feed(p, m)
		return
	}
	if m.Slot > r.storedChosen {
		if m.Slot > r.chosen { // otherwise it is only not in Storage yet
			r.send(Message{Kind: MsgLearn, To: m.From, Slot: m.Slot, Chosen: r.chosen})
		}
		return
	}
	var entries []SlotEntry
	if m.Slot > r.base.Slot {
		var err error
		bytesMax := learnBytesMax
		if m.BytesMax > 0 && m.BytesMax < learnBytesMax {
			bytesMax = int(m.BytesMax)
		}
		entries, err = r.store.Chosen(m.Slot, r.storedChosen, bytesMax)
		if err != nil { // truncated, or unreadable: either way not available here
			entries = nil
		}
	}
	if len(entries) == 0 {
		r.send(Message{Kind: MsgNeedSnapshot, To: m.From, Slot: r.base.Slot, Chosen: r.chosen})
		return
	}
	if feeds && entries[len(entries)-1].Slot < r.storedChosen { // one answer is not enough
		r.feed(p, m)
		return
	}
	r.send(Message{Kind: MsgLearn, To: m.From, Slot: m.Slot, Entries: entries, Chosen: r.chosen})
}

func (r *Replica) onLearn(m Message) {
	before := r.chosen
	for _, e := range m.Entries {
		if e.Slot != r.chosen+1 {
			continue
		}
		if r.deposedBy(e) {
			r.stepDown(r.overtaken(e.Entry.Term))
		}
		r.beforeLearning(e.Entry)
		r.persist(Record{Kind: RecordLearn, Slot: e.Slot, Entry: e.Entry})
		r.choose(e.Slot, e.Entry)
	}
	if r.chosen > before {
		size := 0
		for i := range m.Entries {
			size += len(m.Entries[i].Entry.Payload)
		}
		if size > fetchBytesMin && r.fetch.firstAskedAt != 0 {
			r.fetch.slowness = min(r.now.Sub(r.fetch.firstAskedAt), fetchSlownessMax)
		}
		if r.fetch.until != 0 && r.fetch.asked == m.From {
			r.fetch.pace(r.now.Sub(r.fetch.askedAt), size)
		}
		r.fetch.until, r.fetch.served, r.fetch.tried = 0, m.From, r.fetch.tried[:0]
		r.learnCommitted()
		r.afterLearning(before)
	}
	if m.Granted && m.From == r.fetch.asked {
		r.awaitAccepts()
	} else if len(m.Entries) == 0 {
		r.couldNotServe(m.From, m.Slot, false)
	}
	r.learnOf(m.Chosen, m.From)
}

// beforeLearning ends a candidacy or leadership that learns of a new membership from
// others. That may have been chosen at a higher ballot than this replica's own. What
// this replica then proposed would be under a membership that ballots in between did
// not know, and docs/internals/paxos.md relies on that never happening. If it asks for
// promises afterwards, it gets them from a replica that has accepted the entry, hence
// at a higher ballot.
func (r *Replica) beforeLearning(e Entry) {
	if r.stage < preparing {
		return
	}
	if _, takes := r.membership.Next(e); takes {
		r.stepDown("another leader has changed the membership")
		r.electionAt = r.now.Add(r.random(r.electionTimeout() / 2))
	}
}

// deposedBy reports whether a chosen entry proves that a later leader was
// active. Going on, this one would announce slots as chosen in which followers
// hold its own, different entries.
func (r *Replica) deposedBy(e SlotEntry) bool {
	if r.stage != proposing {
		return false
	}
	if st := r.log.at(e.Slot); st != nil && st.ballot == r.ballot {
		return !sameValue(st.entry, e.Entry)
	}
	return r.role == Leader
}

func (r *Replica) onNeedSnapshot(m Message) {
	// One that holds nothing of it above its base cannot read its own log: it
	// says nothing of what was cut.
	r.couldNotServe(m.From, r.fetch.missing, m.Slot >= r.fetch.missing)
}
