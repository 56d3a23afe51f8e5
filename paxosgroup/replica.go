package paxosgroup

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// Errors that callers compare.
var (
	ErrNotLeader  = errors.New("not the leader")
	ErrWindowFull = errors.New("no room for proposals now")
	ErrMessage    = errors.New("bad message")
)

// stage is the progress of a candidacy or leadership.
type stage uint8

const (
	idle      stage = iota
	asking          // pre-vote
	preparing       // phase 1, and fetching the chosen prefix
	proposing       // phase 1 was done: phase 2 of inherited, then own entries
)

// ownRecord is a promise (slot 0) or acceptance by this replica itself. It counts once
// the Ready with number seq is flushed.
type ownRecord struct {
	seq    uint64
	ballot Ballot
	slot   Slot
	config bool // rather: this replica has the configuration entry at slot as chosen
}

// Replica is proposer, acceptor and learner of one group. It is a pure state
// machine and not safe for concurrent use.
type Replica struct {
	cfg   Config
	store Storage
	rng   *rand.Rand
	now   Instant
	begun Instant

	// Acceptor.
	promised    Ballot
	log         slotRing // above chosen
	logBytes    int
	maxAccepted Slot

	// Learner.
	base       Base
	chosen     Slot
	judge      Judge
	membership Membership // governs slot chosen+1
	configAt   Slot       // slot of the entry that put it into effect, or of the base
	quorums    quorums    // of membership
	voters     uint64     // in any configuration of it
	self       int        // bit of this replica: 0, or -1 if it is no member
	bits       bitTable
	retiring   []Member // left out by the last change, which has not spread yet
	contacts   []Member
	settled    bool // leader: a phase-2 quorum has configAt as chosen, on disk
	void       uint64

	openings     uint64 // own, chosen
	openingTook  time.Duration
	openingTotal time.Duration

	commit   Slot // the leader of commitAt has everything up to here as chosen
	commitAt Ballot
	fetch    fetchState
	choices  choices
	arrears  Arrears
	lag      lagSources

	// Lease as a grantor.
	grantedTo    Ballot
	grantedUntil Instant
	registered   registration
	beats        *Beats  // nil: this group sends its own heartbeats
	absorbed     uint64  // of its changes
	restartUntil Instant // until when a lease granted before the restart may last

	// Elections.
	role         Role
	stage        stage
	ballot       Ballot // candidate, leader: own
	highest      Ballot // seen anywhere
	leader       Ballot // the leader last heard from; zero if none
	leaderHeard  Instant
	quietUntil   Instant // until then, refuse pre-votes except from quietFor
	quietFor     ReplicaID
	electionAt   Instant
	probeAt      Instant
	electable    bool
	electableAt  Instant // since when
	turn         Turn    // see Preference
	lostTurn     bool    // see TurnLast: its latest pre-vote found no quorum
	incarnation  Incarnation
	applied      Slot
	released     Ballot // this replica gave that leadership up; announced at releaseAt
	releaseAt    Instant
	releasedAsOf Slot
	successor    ReplicaID // told first at releaseAt; 0: none
	candidacy    candidacy
	ended        Ending // the last leadership that ended, as far as known
	lead         leadership
	peers        []*peer // all other members, by id
	reads        []read  // waiting, in the order of the requests
	forwarded    forwarding
	handBack     handBack

	// Output for the caller.
	seq            uint64
	pending        Ready
	spare          Ready // empty slices for the next one
	own            []ownRecord
	storedChosen   Slot // chosen as of the last Ready: what Storage can read
	recordedChosen Slot
	configFlushed  Slot // this replica has the configuration of that slot as chosen, on disk
}

// New restores the replica that wrote st, or creates one without a past. Its clock
// starts at now.
func New(cfg Config, st Restored, store Storage, now Instant) (*Replica, error) {
	cfg.fillDefaults()
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("configure replica of group %d: %w", cfg.Group, err)
	}
	if st.Chosen < st.Base.Slot {
		st.Chosen = st.Base.Slot
	}
	r := &Replica{
		cfg: cfg, store: store, now: now, begun: now,
		rng:      rand.New(rand.NewPCG(cfg.Seed, uint64(cfg.Group)<<32|uint64(cfg.ID))),
		promised: st.Promised,
		base:     st.Base, chosen: st.Base.Slot, judge: st.Base.Judge,
		role: Follower, electable: true, electableAt: now,
	}
	if err := r.adopt(st.Base.Membership); err != nil {
		return nil, fmt.Errorf("restore base at slot %d: %w", st.Base.Slot, err)
	}
	h := st.History
	if h == nil {
		var err error
		if h, err = readHistory(st.Base, st.Chosen, store); err != nil {
			return nil, err
		}
	}
	if h.Last != st.Chosen {
		return nil, fmt.Errorf("restore group %d: chosen up to slot %d, judged up to %d", cfg.Group, st.Chosen, h.Last)
	}
	r.chosen, r.judge = h.Last, h.Judge
	if h.Configured > st.Base.Slot {
		r.setMembership(h.Membership, h.Configured)
	}
	r.configFlushed = r.configAt
	r.storedChosen, r.recordedChosen = r.chosen, r.chosen
	for _, a := range st.Accepted {
		if a.Slot <= r.chosen {
			continue
		}
		r.put(a.Slot, a.Ballot, &a.Entry)
		if r.promised.Less(a.Ballot) {
			r.promised = a.Ballot
		}
	}
	r.highest = r.promised
	if hadState := cfg.RestartedWithState || !st.Promised.IsZero() || st.Chosen > 0 || len(st.Accepted) > 0; hadState && !r.ledLast() {
		r.restartUntil = now.Add(max(cfg.LeaseDuration, cfg.EarlierLease))
	}
	r.fetch.bytesMax = fetchBytesFirst
	r.probeAt = now.Add(r.random(cfg.ElectionTimeoutMin))
	r.resetElection(now)
	return r, nil
}

// adopt sets the initial membership. An empty one belongs to a replica that has not
// been seeded yet: it learns, but never campaigns.
func (r *Replica) adopt(m Membership) error {
	m = m.normalized()
	if len(m.Members) > 0 {
		if err := m.Validate(); err != nil {
			return err
		}
	}
	r.setMembership(m, r.base.Slot)
	return nil
}

// Step processes a message. An error means invalid input, which has changed nothing.
func (r *Replica) Step(now Instant, m Message) error {
	r.clock(now)
	if err := r.check(m); err != nil {
		return err
	}
	if p := r.peer(m.From); p != nil {
		p.lastHeard = r.now
	}
	preVote := m.Kind == MsgPreVote || m.Kind == MsgPreVoteReply && m.Granted // about a ballot that may never be used
	if !preVote && r.highest.Less(m.Ballot) {
		r.highest = m.Ballot
	}
	if !preVote && r.stage == proposing && r.ballot.Less(m.Ballot) && r.membership.Votes(m.From) {
		// Phase 1 is skipped only while no higher ballot is about. The sender
		// has promised this one or is about to, and would refuse the own.
		r.stepDown(r.overtaken(m.Ballot))
	}
	switch m.Kind {
	case MsgPreVote:
		r.onPreVote(m)
	case MsgPreVoteReply:
		r.onPreVoteReply(m)
	case MsgPrepare:
		r.onPrepare(m)
	case MsgPromise:
		r.onPromise(m)
	case MsgAccept:
		r.onAccept(m)
	case MsgAccepted:
		r.onAccepted(m)
	case MsgReject:
		r.onReject(m)
	case MsgHeartbeat:
		r.onHeartbeat(m)
	case MsgHeartbeatAck:
		r.onHeartbeatAck(m)
	case MsgFetch:
		r.onFetch(m)
	case MsgLearn:
		r.onLearn(m)
	case MsgTimeoutNow:
		r.onTimeoutNow(m)
	case MsgHandOver:
		r.onHandOver(m)
	case MsgNeedSnapshot:
		r.onNeedSnapshot(m)
	case MsgReadIndex:
		r.onReadIndex(m)
	case MsgReadIndexReply:
		r.onReadIndexReply(m)
	}
	return nil
}

// check refuses messages that no correct replica sends.
func (r *Replica) check(m Message) error {
	bad := func(format string, args ...any) error {
		return fmt.Errorf("%w: kind %d from replica %d: "+format, append([]any{ErrMessage, m.Kind, m.From}, args...)...)
	}
	if m.From == 0 || m.From == r.cfg.ID || m.To != r.cfg.ID {
		return bad("addressed to replica %d, this is %d", m.To, r.cfg.ID)
	}
	switch m.Kind {
	case MsgPreVote, MsgPrepare, MsgAccept, MsgHeartbeat, MsgTimeoutNow:
		if m.Ballot.Counter == 0 || m.Ballot.Replica != m.From {
			return bad("ballot %v is not the sender's", m.Ballot)
		}
	case MsgHandOver:
		if m.Released.Replica != m.From || !m.Released.Less(m.Ballot) {
			return bad("hands over %v to %v", m.Released, m.Ballot)
		}
	case MsgPreVoteReply, MsgPromise, MsgAccepted, MsgReject, MsgHeartbeatAck, MsgFetch, MsgLearn, MsgNeedSnapshot, MsgReadIndex, MsgReadIndexReply:
	default:
		return bad("unknown")
	}
	if m.Lease < 0 || m.Lease > leaseMax {
		return bad("lease of %v", m.Lease)
	}
	var last Slot
	for _, e := range m.Entries {
		if e.Slot <= last || !e.Entry.Kind.valid() {
			return bad("slot %d after %d, entry %v", e.Slot, last, e.Entry.Kind)
		}
		last = e.Slot
	}
	last = 0
	for _, a := range m.Accepted {
		if a.Slot <= last || !a.Entry.Kind.valid() || a.Ballot.IsZero() {
			return bad("accepted slot %d after %d at ballot %v, entry %v", a.Slot, last, a.Ballot, a.Entry.Kind)
		}
		last = a.Slot
	}
	return nil
}

func (k EntryKind) valid() bool { return k >= KindNoOp && k <= KindConfig }

// Tick advances the time.
func (r *Replica) Tick(now Instant) {
	r.clock(now)
	r.tickRelease()
	switch r.stage {
	case proposing:
		r.tickLeader()
	case asking, preparing:
		r.tickCandidate()
	default:
		r.tickProbe()
		if r.now >= r.electionAt {
			r.onElectionTimeout()
		}
	}
	r.tickFetch()
	r.serveReads()
}

// clock advances the time, and never sets it back. First it applies what beats did
// since the last call, and ends a leadership that has outlived its lease, so that
// nothing that follows acts for it.
func (r *Replica) clock(now Instant) {
	stood := now.Sub(r.now)
	r.now = max(r.now, now)
	r.absorb()
	if r.stage != proposing {
		return
	}
	if r.lapsed() {
		r.stepDown(r.lapse(stood))
	} else {
		r.grant(r.ballot)
	}
}

// Ready returns what has become due since the last call, or false if there is nothing.
// The caller may keep its parts, or return them to Recycle; payload bytes are shared
// and never changed.
func (r *Replica) Ready() (Ready, bool) {
	if r.stage == proposing {
		r.sendAccepts()
		r.sendChosen()
	}
	if r.chosen > r.recordedChosen {
		rec := Record{Kind: RecordChosen, Slot: r.chosen}
		if r.configAt > r.recordedChosen {
			// That a change of membership is done rests on this knowledge: those
			// it leaves out go away, and with them what could prove it again.
			rec.Flush = true
			r.own = append(r.own, ownRecord{seq: r.seq + 1, slot: r.configAt, config: true})
		}
		r.recordedChosen = r.chosen
		r.pending.Persist = append(r.pending.Persist, rec)
	}
	p := &r.pending
	if len(p.Send) == 0 && len(p.Persist) == 0 && len(p.AfterSync) == 0 && len(p.Delivered) == 0 && len(p.Reads) == 0 && !p.Snapshot {
		return Ready{}, false
	}
	r.seq++
	rd := *p
	rd.Seq = r.seq
	r.pending, r.spare = r.spare, Ready{}
	r.storedChosen = r.chosen
	return rd, true
}

// Recycle accepts the slices of a Ready that is no longer used, to reuse them. Any of
// them may be omitted, and calling it is optional.
func (r *Replica) Recycle(rd Ready) {
	reuse(&r.pending.Send, &r.spare.Send, rd.Send)
	reuse(&r.pending.Persist, &r.spare.Persist, rd.Persist)
	reuse(&r.pending.AfterSync, &r.spare.AfterSync, rd.AfterSync)
	reuse(&r.pending.Delivered, &r.spare.Delivered, rd.Delivered)
}

// recycledMax limits the elements kept in each slice, so that a thousand groups do not
// keep the memory of their busiest moments.
const recycledMax = 1024

// reuse puts used, emptied, where there is less room: in place of what is
// pending, unless that has begun, or of what is spare.
func reuse[T any](pending, spare *[]T, used []T) {
	if cap(used) == 0 || cap(used) > recycledMax {
		return
	}
	clear(used) // and what lies behind was never filled, or is clear
	switch used = used[:0]; {
	case len(*pending) == 0 && cap(*pending) < cap(used):
		*pending = used
	case cap(*spare) < cap(used):
		*spare = used
	}
}

// Persisted reports that all Readies up to seq are flushed. Only then do this replica's
// own promises and acceptances count.
func (r *Replica) Persisted(now Instant, seq uint64) {
	r.clock(now)
	invariant(seq <= r.seq, "Ready %d persisted, %d were handed out", seq, r.seq)
	n := 0
	for ; n < len(r.own) && r.own[n].seq <= seq; n++ {
		o := r.own[n]
		if o.config {
			r.configFlushed = max(r.configFlushed, o.slot)
			continue
		}
		if o.ballot != r.ballot || r.stage < preparing {
			continue
		}
		if o.slot == 0 {
			r.recordPromise(r.cfg.ID, r.chosen)
			continue
		}
		if st := r.log.at(o.slot); st != nil && st.ballot == o.ballot && r.self >= 0 {
			st.acks |= 1 << r.self
		}
	}
	if n == 0 {
		return
	}
	r.own = slices.Delete(r.own, 0, n)
	switch r.stage {
	case preparing:
		r.checkPhase1()
	case proposing:
		r.advance()
		r.tryChange()
	}
}

// persist adds a record to the next Ready.
func (r *Replica) persist(rec Record) {
	r.pending.Persist = append(r.pending.Persist, rec)
}

func (r *Replica) countWhenFlushed(b Ballot, s Slot) {
	r.own = append(r.own, ownRecord{seq: r.seq + 1, ballot: b, slot: s})
}

func (r *Replica) send(m Message) {
	m.From = r.cfg.ID
	r.pending.Send = append(r.pending.Send, m)
}

func (r *Replica) sendAfterSync(m Message) {
	m.From = r.cfg.ID
	r.pending.AfterSync = append(r.pending.AfterSync, m)
}

// ledLast reports whether the last promise was for this replica's own ballot. Then no
// lease is in force that it granted to another leadership, in this life or an earlier
// one: there was none when it made that promise, for else it would not have campaigned;
// and to grant one since it would have had to promise more, on disk, before.
func (r *Replica) ledLast() bool { return r.promised.Replica == r.cfg.ID }

// SetElectable sets whether this replica's database could lead. If not, the replica
// never campaigns, but keeps a leadership whose term it has opened.
func (r *Replica) SetElectable(now Instant, ok bool) {
	r.clock(now)
	if ok && !r.electable {
		r.electableAt = r.now
	}
	if ok && !r.electable && r.leaderHeard == 0 && r.stage == idle {
		switch {
		case r.ledLast():
			// Back after a restart: the others wait until the lease of its leadership has
			// ended, which does not bind itself.
			r.electionAt = r.now
		case r.cfg.Begins && r.judge.Term.IsZero():
			r.electionAt = r.now // its clients wait, and no other candidate is in the way
		case r.cfg.PreferredRegion != "":
			r.resetElection(r.now) // the preferred region may be ready a moment later
		}
	}
	r.electable = ok
}

// SetIncarnation sets the incarnation for future openings.
func (r *Replica) SetIncarnation(i Incarnation) { r.incarnation = i }

// SetApplied sets the applied slot. It is sent in pre-votes and heartbeat acknowledgements, and an opening may wait for it.
func (r *Replica) SetApplied(s Slot) {
	if r.applied = s; r.AwaitsOpening() {
		r.pump()
	}
}

// Restart replaces everything at or below the slot of b by an image, after which the
// log begins there. A replica that has already learned that far keeps its log, because
// that matches the image too, and nothing changes.
func (r *Replica) Restart(now Instant, b Base) {
	r.clock(now)
	if b.Slot <= r.chosen {
		return
	}
	if r.stage != idle {
		r.stepDown("its log was replaced by an image of another region")
	}
	r.pending.Delivered = nil // the image contains them
	b.Membership = b.Membership.normalized()
	for _, s := range r.log.slots() {
		if s <= b.Slot {
			r.drop(s)
		}
	}
	r.base, r.chosen, r.judge = b, b.Slot, b.Judge
	r.setMembership(b.Membership, b.Slot)
	r.recordedChosen, r.configFlushed = r.chosen, b.Slot
	r.fetch = fetchState{known: r.fetch.known, from: r.fetch.from, bytesMax: r.fetch.bytesMax}
	r.persist(Record{Kind: RecordBase, Slot: b.Slot, Base: &b})
	// The promise, and entries accepted above the image, survive the old log.
	if !r.promised.IsZero() {
		r.persist(Record{Kind: RecordPromise, Ballot: r.promised})
	}
	for _, s := range r.log.slots() {
		st := r.log.at(s)
		r.persist(Record{Kind: RecordAccept, Ballot: st.ballot, Slot: s, Entry: st.entry})
	}
	r.learnCommitted()
}

// Truncate makes the log begin at b, which contains the judge and the membership at its
// slot: the entries up to there are chosen, and no longer needed here. Nothing else
// changes. If b is not above the current base, or above the chosen prefix, nothing
// happens.
func (r *Replica) Truncate(now Instant, b Base) {
	r.clock(now)
	if b.Slot <= r.base.Slot || b.Slot > r.chosen {
		return
	}
	b.Membership = b.Membership.normalized()
	r.base = b
	r.persist(Record{Kind: RecordBase, Slot: b.Slot, Base: &b})
}

// put stores e as accepted at b in s.
func (r *Replica) put(s Slot, b Ballot, e *Entry) {
	st := r.log.put(s)
	r.logBytes += len(e.Payload) - len(st.entry.Payload)
	st.ballot, st.entry, st.acks = b, *e, 0
	r.maxAccepted = max(r.maxAccepted, s)
}

func (r *Replica) drop(s Slot) {
	if st := r.log.at(s); st != nil {
		r.logBytes -= len(st.entry.Payload)
		r.log.drop(s)
	}
}
