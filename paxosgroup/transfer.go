package paxosgroup

import "fmt"

// transfer is a leadership that is being handed over.
type transfer struct {
	to        ReplicaID
	why       Reason
	notBefore Instant // when no reader can act on a Status that showed the lease any more
	until     Instant
}

// Transfer transfers leadership to a voter. It accepts no more proposals, and drains
// those in flight. When the successor holds the whole chosen prefix, or the rest is on
// its way there, this replica steps down and tells it to campaign at once. If that does
// not work within two lease durations, this leadership continues. The other replicas
// learn why.
func (r *Replica) Transfer(now Instant, to ReplicaID, why Reason) error {
	r.clock(now)
	if r.role != Leader {
		return ErrNotLeader
	}
	m, ok := r.membership.Incoming().Member(to)
	switch {
	case to == r.cfg.ID:
		return fmt.Errorf("transfer leadership: replica %d has it", to)
	case !ok || m.Kind != Voter:
		return fmt.Errorf("transfer leadership: replica %d is not a voter with a database", to)
	case r.lead.transfer != nil:
		return fmt.Errorf("transfer leadership: already on the way to replica %d", r.lead.transfer.to)
	}
	r.dropChange()
	if p := r.preferred(); p != nil && p.id == to {
		r.handBackFailed() // until it has led for a while
	}
	r.beginTransfer(to, why)
	r.tickTransfer()
	return nil
}

func (r *Replica) beginTransfer(to ReplicaID, why Reason) {
	l := &r.lead
	if l.yieldedAt == 0 {
		l.yieldedAt = r.now
	}
	l.transfer = &transfer{to: to, why: why, notBefore: r.forgotten(l.yieldedAt), until: r.now.Add(2 * r.cfg.LeaseDuration)}
}

// Yield makes a leader that is about to hand over stop using its lease, or with on
// false use it again and not hand over. It continues to lead, and accepts proposals.
// From the returned instant on, no reader acts on a Status that showed the lease, and
// Transfer need not wait for that.
func (r *Replica) Yield(now Instant, on bool) Instant {
	r.clock(now)
	l := &r.lead
	switch {
	case r.role != Leader:
	case on && l.yieldedAt == 0:
		l.yieldedAt = r.now
	case !on && r.membership.leads(r.cfg.ID): // else it has to leave
		l.transfer, l.yieldedAt = nil, 0
	}
	return r.forgotten(l.yieldedAt)
}

// forgotten returns when no reader can act on a Status from before an instant any more.
func (r *Replica) forgotten(at Instant) Instant {
	if at == 0 {
		return 0
	}
	return at.Add(2 * r.cfg.TickInterval)
}

// complete reports whether p has everything that is chosen, or will receive it before
// anything sent now, because messages between two replicas keep their order.
func (r *Replica) complete(p *peer) bool {
	has, f := max(p.acked, p.chosen), &p.flow
	return has >= r.chosen || f.next > r.chosen && len(f.again) == 0 && len(f.flights) > 0 &&
		f.flights[0].first <= has+1 && r.now.Sub(f.flights[0].stamp) <= f.late()
}

func (r *Replica) tickTransfer() {
	l := &r.lead
	t := l.transfer
	if t == nil {
		return
	}
	p := r.peer(t.to)
	if p == nil || r.now >= t.until {
		l.transfer, l.yieldedAt = nil, 0
		if r.settled && !r.membership.leads(r.cfg.ID) { // removed, or a witness now
			r.stepDown(leftOut)
		}
		return
	}
	drained := r.chosen+1 == l.next
	if r.now < t.notBefore || !drained || !r.complete(p) {
		return
	}
	// From here on the lease is given up: this leadership does nothing more, and only
	// it could have renewed the lease.
	r.stepDown(t.why)
	r.tellSuccessor(t.to)
	if r.membership.Votes(r.cfg.ID) {
		r.onHandOver(r.handOver(t.to, r.cfg.ID))
	}
	r.electionAt = r.now.Add(r.cfg.LeaseDuration)
}

// tellSuccessor makes the successor campaign at once for what this replica has
// released. The others, which would only be in its way, learn later that the lease is
// released.
func (r *Replica) tellSuccessor(to ReplicaID) {
	r.successor, r.releaseAt = 0, r.now.Add(r.electionTimeout())
	r.pending.Send = append(r.pending.Send, r.handOvers(to)...)
}

// handOvers returns the messages that tell a successor to campaign, and all voters to
// send it their promises for the ballot that it will use. So the promises are on their
// way while it is being told, and take no round trip of their own. It requests them
// nevertheless.
func (r *Replica) handOvers(to ReplicaID) []Message {
	msgs := []Message{{Kind: MsgTimeoutNow, From: r.cfg.ID, To: to, Ballot: r.released, Chosen: r.releasedAsOf, Slot: r.releasedAsOf, Reason: r.reasonGiven()}}
	for _, p := range r.peers {
		if p.id != to && r.voters&(1<<p.index) != 0 {
			msgs = append(msgs, r.handOver(to, p.id))
		}
	}
	return msgs
}

func (r *Replica) handOver(successor, to ReplicaID) Message {
	return Message{
		Kind: MsgHandOver, From: r.cfg.ID, To: to, Ballot: Ballot{Counter: r.released.Counter + 1, Replica: successor},
		Released: r.released, Chosen: r.releasedAsOf, Slot: r.releasedAsOf + 1, Reason: r.reasonGiven(),
	}
}

// onHandOver answers the successor's Prepare before it arrives. A promise is valid
// regardless of who requested it, and of whether its ballot is ever used.
func (r *Replica) onHandOver(m Message) {
	r.noteReason(m.Released, m.Reason)
	if !m.Released.Less(r.promised) {
		r.noteCommit(m.Released, m.Chosen)
	}
	r.onPrepare(Message{
		Kind: MsgPrepare, From: m.Ballot.Replica, To: r.cfg.ID, Ballot: m.Ballot, Slot: m.Slot, Transfer: true, Released: m.Released,
	})
}

// onTimeoutNow campaigns without a pre-vote, and passes the lease of the leadership
// that sent it.
func (r *Replica) onTimeoutNow(m Message) {
	r.noteReason(m.Ballot, m.Reason)
	if m.Ballot.Less(r.promised) {
		return
	}
	r.noteCommit(m.Ballot, m.Chosen)
	r.noteReleased(m.Ballot)
	if r.grantedTo == m.Ballot {
		r.unregister()
		r.grantedUntil = min(r.grantedUntil, r.now)
	}
	if r.stage < preparing && r.canCampaign() {
		r.startPrepare(m.Ballot)
	}
}

// Resign gives up leadership and its lease at once. Nothing is drained: the successor, whom
// the Ranking names, finds what was in flight during phase 1. The other replicas learn why.
func (r *Replica) Resign(now Instant, why Reason) {
	r.clock(now)
	if r.stage == idle {
		return
	}
	if r.stage == proposing {
		to := r.askRanking()
		r.stepDown(why)
		r.successor = to
	} else {
		r.stepDown(why)
	}
	r.electionAt = r.now.Add(r.cfg.LeaseDuration + r.random(r.electionTimeout()))
}

// ResignTo is Resign with a successor of the caller's choice. If that is no other voter with a database, the Ranking chooses.
func (r *Replica) ResignTo(now Instant, to ReplicaID, why Reason) {
	leading := r.stage == proposing
	r.Resign(now, why)
	if m, ok := r.membership.Member(to); leading && ok && m.Kind == Voter && to != r.cfg.ID {
		r.successor = to
	}
}
