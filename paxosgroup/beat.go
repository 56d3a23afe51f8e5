package paxosgroup

import (
	"slices"
	"time"
)

// Beats is what the replicas of one process share, so that a thousand groups at
// rest cost as much as one: a heartbeat to each peer process in which any of
// them leads something, and its answer, stand for those of all groups. Like a
// Replica it is pure, not safe for concurrent use, and stepped by the same
// caller; Replica.Share hands it to the replicas.
//
// A leader asks a follower by an ordinary heartbeat to be registered. The
// follower answers with its life and a generation, which it keeps for each peer
// process. From then on every Beat that it receives from that process counts as
// a heartbeat of the registered leadership, and every BeatAck that names the
// same life and generation as a grant. Nothing is done per group for either: a
// replica takes in what happened meanwhile when it is next stepped (absorb).
// That is the same as having done so in time, for nothing else happened to it.
//
// Safety. What a leader may count is one statement: an ack that says (sentAt,
// life, generation, lease) was made by a process that, at some moment after sentAt on
// the leader's clock, granted that lease from that moment to every leadership that
// was registered under (life, generation) then. It holds, from that moment or
// later, of every leadership L whose registration under (life, generation) was
// answered, before or after:
//
//   - Was L registered at that moment? Registrations of one generation only end
//     with the generation. Whatever ends one, a promise to another ballot, a
//     release, a hand-over, a leadership that ended at its leader, raises the
//     generation, so every later ack names another one. That costs all groups of
//     the two processes an ordinary heartbeat each, and nothing more.
//   - Or only later? Then what registered it was a heartbeat, which granted a
//     lease from its own receipt, later still, and at least as far as the beats
//     of that generation had: the lease may have been shortened since.
//   - The grant rests on a flushed promise: the answer to the registration was
//     sent after the flush, and a promise that changes ends the registration.
//   - The leader counts from sentAt, the grantor from receipt, which is later,
//     as for any lease; pauses of either side only lengthen the grant.
//   - The statement never becomes false, so acks that come late, twice or out of
//     order do no harm. An ack to a beat of an earlier life of the leader names
//     that life and is not taken.
//   - A process that restarts has a new life and so knows no registration; like
//     every grantor it waits out what it may have granted.
//
// A grant is honoured whether or not the registration ended since: granted
// answers for generations that are over too, and says too late rather than too
// early.
//
// A leadership that ends at its leader raises the generation of the leader's
// side, which beats carry; so a follower does not go on honouring it for the
// sake of others that the same process leads. A Beat or a registration of an
// older generation is passed over, whose like may have ended since.
//
// Beats also measure round trips, for all groups at once.
type Beats struct {
	id       ReplicaID
	life     uint64
	interval time.Duration
	origin   Instant // a point in time: see point
	now      Instant
	links    []*beatLink
	changes  uint64 // whenever a replica could have something to absorb
	wake     bool

	lease time.Duration // as in the replicas
}

// beatLink is the shared state of two processes.
type beatLink struct {
	id ReplicaID

	// Our leaderships, granted by the peer.
	sharers    int     // number of leaderships that asked to be registered and have not ended
	mine       uint64  // generation: raised when one of them ends
	sentAt     Instant // of the last beat
	life       uint64  // the peer's life, and
	generation uint64  // the generation under which it registers, as last reported
	asOf       Instant // sending time of the beat that reported it
	ackedAt    Instant // highest sending time of a beat acknowledged under them; 0 if none
	heardAt    Instant
	rtt        time.Duration
	ackedLease time.Duration // what the latest acknowledged beat was granted

	// The peer's leaderships, granted by us.
	theirLife uint64
	theirs    uint64    // its generation
	granting  uint64    // our generation
	grant     beatGrant // of the beats under granting; zero if none
	lastGrant beatGrant // of all beats
	ended     [16]endedGeneration
}

// beatGrant is when the last of some beats arrived, and until when they have granted a lease.
type beatGrant struct{ at, until Instant }

func (g *beatGrant) renew(now Instant, lease time.Duration) {
	g.at, g.until = now, max(g.until, now.Add(lease))
}

type endedGeneration struct {
	generation uint64
	grant      beatGrant
}

const (
	beatProbeInterval    = 10 * time.Second // to a process in which none of our leaderships has followers
	beatGreetingInterval = time.Second      // to a process that has never answered
	appliedAskMax        = 10 * time.Second // between questions to a follower whose database does not advance
)

// NewBeats returns the beats of the process that holds replicas id. life is a
// random number of that process, which no other life of it ever has; interval is
// that of heartbeats.
func NewBeats(id ReplicaID, life uint64, interval time.Duration) *Beats {
	invariant(life != 0 && id != 0 && interval > 0, "beats of replica %d: life %d, interval %v", id, life, interval)
	return &Beats{id: id, life: life, interval: interval, origin: Instant(life % uint64(interval))}
}

// SetTimings changes the lease that beats grant, and their interval.
func (b *Beats) SetTimings(lease, interval time.Duration) { b.lease, b.interval = lease, interval }

// Align moves the points in time at which beats are sent, so that one of them is at.
func (b *Beats) Align(at Instant) { b.origin = at }

// link returns the link to a peer process, which receives beats from now on.
func (b *Beats) link(id ReplicaID) *beatLink {
	i, found := slices.BinarySearchFunc(b.links, id, func(k *beatLink, id ReplicaID) int { return int(int64(k.id) - int64(id)) })
	if !found {
		b.links = slices.Insert(b.links, i, &beatLink{id: id, mine: 1, granting: 1})
	}
	return b.links[i]
}

// due returns when a link's next beat is due: together with those of all other links
// with leaderships, at one of the process's own points in time.
func (b *Beats) due(k *beatLink) Instant {
	switch {
	case k.sentAt == 0:
		return 0
	case k.sharers > 0 && renewal(b.interval, k.ackedLease) < b.interval:
		return k.sentAt.Add(renewal(b.interval, k.ackedLease))
	case k.sharers > 0:
		return b.point(k.sentAt).Add(b.interval)
	case k.heardAt == 0:
		return k.sentAt.Add(max(b.interval, beatGreetingInterval))
	}
	return k.sentAt.Add(beatProbeInterval)
}

// point returns the last point in time not after at. Points are one interval apart, and
// differ between processes, so that the processes of one machine do not all wake up at
// once.
func (b *Beats) point(at Instant) Instant {
	since := (at - b.origin) % Instant(b.interval)
	if since < 0 {
		since += Instant(b.interval)
	}
	return at - since
}

// Gather returns when to tick a replica with the given deadline: at the last beat
// before it, if there is one after now. By then a beat has often postponed the
// deadline, and deadlines close to each other are handled together. The caller need not
// follow this, and any tick may be early.
func (b *Beats) Gather(now, deadline Instant) Instant {
	if at := b.point(deadline); at > now {
		return at
	}
	return deadline
}

// Tick returns the beats that are due, to be sent in group 0.
func (b *Beats) Tick(now Instant) (out []Message) {
	b.now = max(b.now, now)
	for _, k := range b.links {
		if b.due(k) <= b.now {
			k.sentAt = b.now
			out = append(out, Message{Kind: MsgBeat, From: b.id, To: k.id, SentAt: b.now, Life: b.life, Generation: k.mine, Lease: b.lease})
		}
	}
	return out
}

// NextDeadline returns when Tick has something to do; false if never.
func (b *Beats) NextDeadline() (Instant, bool) {
	var next Instant
	for i, k := range b.links {
		if due := b.due(k); i == 0 || due < next {
			next = due
		}
	}
	return next, len(b.links) > 0
}

// Woken reports whether anything has happened since the last call that may have brought
// replicas' deadlines closer, so that the caller must ask for their NextDeadline again.
func (b *Beats) Woken() bool {
	w := b.wake
	b.wake = false
	return w
}

// Step processes a message of group 0, and returns the answers. It ignores messages
// that no process sends.
func (b *Beats) Step(now Instant, m Message) (out []Message) {
	b.now = max(b.now, now)
	if m.From == 0 || m.From == b.id || m.To != b.id || m.Life == 0 || m.Lease < 0 || m.Lease > leaseMax {
		return nil
	}
	k := b.link(m.From)
	switch m.Kind {
	case MsgBeat:
		if !k.lead(m.Life, m.Generation) {
			return nil
		}
		b.changes++
		k.grant.renew(b.now, b.lease)
		k.lastGrant.renew(b.now, b.lease)
		out = append(out, Message{
			Kind: MsgBeatAck, From: b.id, To: m.From, SentAt: m.SentAt, Life: b.life, Generation: k.granting, ID: m.Life, Lease: b.lease,
		})
	case MsgBeatAck:
		if m.ID != b.life || m.SentAt <= 0 || m.SentAt > b.now {
			return nil
		}
		b.changes++
		if k.heardAt.Add(beatGreetingInterval) < b.now {
			b.wake = true // the process is reachable again, and may be asked to register
		}
		k.heardAt = b.now
		k.rtt = averageRoundTrip(k.rtt, b.now.Sub(m.SentAt))
		if b.learn(k, m) {
			k.ackedAt = max(k.ackedAt, m.SentAt)
			if k.ackedAt == m.SentAt {
				k.ackedLease = m.Lease
			}
		}
	}
	return out
}

// learn records under what the peer registers leaderships, and reports whether the
// answer m belongs to the newest known life and generation.
func (b *Beats) learn(k *beatLink, m Message) bool {
	if m.Life != k.life || m.Generation != k.generation {
		if m.SentAt < k.asOf {
			return false
		}
		k.life, k.generation, k.ackedAt = m.Life, m.Generation, 0
		b.changes++
		b.wake = true
	}
	k.asOf = max(k.asOf, m.SentAt)
	return true
}

// lead records the peer's life and generation as a leader, and returns false if they
// are outdated.
func (k *beatLink) lead(life, generation uint64) bool {
	switch {
	case life != k.theirLife || generation > k.theirs:
		k.theirLife, k.theirs = life, generation
		k.endGeneration()
	case generation < k.theirs:
		return false
	}
	return true
}

// endGeneration ends every registration of the peer's leaderships.
func (k *beatLink) endGeneration() {
	k.ended[k.granting%uint64(len(k.ended))] = endedGeneration{k.granting, k.grant}
	k.granting++
	k.grant = beatGrant{}
}

// register returns the generation with which a follower answers a leader that asks to
// be registered.
func (b *Beats) register(from ReplicaID, life, generation uint64) (uint64, bool) {
	k := b.link(from)
	if !k.lead(life, generation) {
		return 0, false
	}
	return k.granting, true
}

// leave ends a registration, and its generation with it.
func (b *Beats) leave(with ReplicaID, generation uint64) {
	if k := b.link(with); k.granting == generation {
		k.endGeneration()
		b.changes++
	}
}

// granted returns what beats have granted to the leaderships
// registered under a generation, and whether that generation is still current.
func (b *Beats) granted(with ReplicaID, generation uint64) (g beatGrant, current bool) {
	k := b.link(with)
	if k.granting == generation {
		return k.grant, true
	}
	if e := k.ended[generation%uint64(len(k.ended))]; e.generation == generation {
		return e.grant, false
	}
	return k.lastGrant, false
}

// registration is a follower's registration of its leader's process; with 0 means none.
type registration struct {
	with       ReplicaID
	generation uint64
	seen       Instant // the newest beat that was absorbed
}

// covering is a follower's answer when it registered one of our leaderships.
type covering struct{ life, generation uint64 }

// Share lets beats replace heartbeats of this replica. Call it once, before the
// replica's first step. All replicas that share b must then be stepped by the same
// caller.
func (r *Replica) Share(b *Beats) {
	invariant(r.beats == nil && r.stage == idle && b.id == r.cfg.ID, "replica %d shares beats of process %d", r.cfg.ID, b.id)
	r.beats = b
	if b.lease == 0 {
		b.lease = r.cfg.LeaseDuration
	}
	for _, p := range r.peers {
		b.link(p.id)
	}
}

// absorb applies what beats have done since this replica was last stepped.
func (r *Replica) absorb() {
	b := r.beats
	if b == nil || r.absorbed == b.changes {
		return
	}
	r.absorbed = b.changes
	for _, p := range r.peers {
		k := b.link(p.id)
		if k.rtt > 0 {
			p.rtt = k.rtt
		}
		p.lastHeard = max(p.lastHeard, k.heardAt)
		if p.covering.life == 0 {
			continue
		}
		if p.covering.life != k.life || p.covering.generation != k.generation {
			p.covering = covering{}
		} else if r.stage == proposing && k.ackedAt != 0 {
			p.leaseSentAt = max(p.leaseSentAt, k.ackedAt)
			r.countGrant(p, k.ackedAt, k.ackedLease)
		}
	}
	if r.registered.with == 0 {
		return
	}
	g, current := b.granted(r.registered.with, r.registered.generation)
	r.grantedUntil = max(r.grantedUntil, g.until)
	if at := g.at; at > r.registered.seen {
		invariant(r.grantedTo == r.promised && r.grantedTo.Replica == r.registered.with, "registered with replica %d, lease granted to %v, promise %v",
			r.registered.with, r.grantedTo, r.promised)
		r.registered.seen = at
		r.heardLeader(r.grantedTo, at)
		r.resetElection(at)
	}
	if !current {
		r.registered = registration{}
	}
}

// unregister ends the registration of a leadership that is over for this
// replica.
func (r *Replica) unregister() {
	if r.registered.with == 0 {
		return
	}
	r.beats.leave(r.registered.with, r.registered.generation)
	r.registered = registration{}
}

// share adds the request for registration to a heartbeat. A leadership asks once it has opened its term, or at once if
// it has inherited entries to send. On a narrow link its later heartbeats wait behind these, and only beats pass them.
func (r *Replica) share(p *peer, m *Message) {
	b := r.beats
	inherits := r.lead.recoveredMax > r.chosen
	if b == nil || !r.lead.opened && !inherits || r.lead.transfer != nil {
		return
	}
	k := b.link(p.id)
	if !p.shares {
		p.shares = true
		k.sharers++
	}
	m.Shared, m.Life, m.Generation = true, b.life, k.mine
}

// unshare announces with the next beats that this leadership has ended.
func (r *Replica) unshare(p *peer) {
	p.covering = covering{}
	if p.shares {
		p.shares = false
		k := r.beats.link(p.id)
		k.sharers--
		k.mine++
	}
}

// cover processes a follower's answer to the request for registration.
func (r *Replica) cover(p *peer, m Message) {
	b := r.beats
	if b == nil || !m.Shared || m.Life == 0 || !p.shares || !b.learn(b.link(p.id), m) {
		return
	}
	p.covering = covering{life: m.Life, generation: m.Generation}
}

// applies reports whether p has a database.
func (r *Replica) applies(p *peer) bool {
	m, _ := r.membership.Member(p.id)
	return m.Kind != Witness
}

// heartbeatDue returns when to send p a separate heartbeat of this group. While beats
// replace heartbeats, that is needed only until p has reported that it knows everything
// chosen, and has applied it. A silent p is asked less often, as long as the lease does
// not depend on it, and so is one whose database does not advance.
func (r *Replica) heartbeatDue(p *peer, leased bool) (due Instant, ok bool) {
	interval := renewal(r.cfg.HeartbeatInterval, p.granted)
	if r.beats != nil && leased && r.settled && r.lead.change == nil {
		covered := p.covering.life != 0
		switch {
		case covered && p.chosen < r.chosen:
		case covered && p.applied < r.chosen && r.applies(p):
			interval = max(interval, min(r.now.Sub(p.movedAt)/2, appliedAskMax))
		case covered:
			return 0, false
		case p.lastHeard.Add(time.Second) < r.now:
			interval = max(interval, r.cfg.LeaseDuration/2)
		}
	}
	return p.toldAt.Add(interval), true
}
