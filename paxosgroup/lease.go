package paxosgroup

import (
	"slices"
	"time"
)

// honoursLease reports whether a lease stands in the way of a Prepare or
// PreVote. A lease does not bind its own holder, who has stopped using it when
// it campaigns, nor a successor that proves the holder gave it up: the proof
// names the leadership, since one of its sender's older hand-overs may be still
// on its way when a new lease is in force.
//
// Gray and Cheriton, "Leases" (SOSP 1989): the grantor counts from receipt on
// its own clock, the holder from sending on its own, less the drift of both.
func (r *Replica) honoursLease(m Message) bool {
	if r.now >= r.grantedUntil || r.grantedTo.Replica == m.From {
		return false
	}
	return !(m.Transfer && m.Released == r.grantedTo)
}

// leaseHonouredUntil is when this replica may itself campaign.
func (r *Replica) leaseHonouredUntil() Instant {
	if r.grantedTo.Replica == r.cfg.ID {
		return r.restartUntil
	}
	return max(r.grantedUntil, r.restartUntil)
}

// noteReleased ends the wait after a restart when the holder of leadership b has given up
// its lease. What this replica granted before it restarted was to a ballot that it had
// promised. If b is not below that, the lease was b's, or ended before b could lead.
func (r *Replica) noteReleased(b Ballot) {
	if !b.Less(r.promised) {
		r.restartUntil = min(r.restartUntil, r.now)
	}
}

func (r *Replica) grant(b Ballot) {
	r.grantedTo = b
	r.grantedUntil = max(r.grantedUntil, r.now.Add(r.cfg.LeaseDuration))
}

func (r *Replica) onHeartbeat(m Message) {
	if m.Transfer {
		r.onRelease(m)
		return
	}
	if m.Ballot.Less(r.promised) {
		r.reject(m)
		return
	}
	r.follow(m)
	if m.SentAt != 0 {
		r.grant(m.Ballot)
		r.resetElection(r.now)
	}
	r.noteCommit(m.Ballot, m.Chosen)
	if m.SentAt == 0 {
		return
	}
	r.noteArrears(m)
	out := Message{
		Kind: MsgHeartbeatAck, To: m.From, Ballot: m.Ballot, Chosen: r.chosen, Applied: r.applied,
		SentAt: m.SentAt, Granted: true, Lease: r.cfg.LeaseDuration,
	}
	if b := r.beats; b != nil && m.Shared && m.Life != 0 {
		if generation, ok := b.register(m.From, m.Life, m.Generation); ok {
			r.registered = registration{with: m.From, generation: generation, seen: r.now}
			// The leader may count earlier beats of this generation, which may have granted more.
			r.grantedUntil = max(r.grantedUntil, b.link(m.From).grant.until)
			out.Shared, out.Life, out.Generation = true, b.life, generation
		}
	}
	// After a flush, for a restart must not find a promise below a leader
	// that counts on this grant.
	r.sendAfterSync(out)
}

// onRelease forgets the lease of a leadership that has ended.
func (r *Replica) onRelease(m Message) {
	r.noteReason(m.Ballot, m.Reason)
	r.noteReleased(m.Ballot)
	if r.grantedTo == m.Ballot {
		r.unregister() // or other groups' beats would renew it
	}
	if r.grantedTo == m.Ballot && r.now < r.grantedUntil {
		r.grantedUntil = r.now
		// A replica that has promised a successor in the meantime waits for that one.
		if (r.leader == m.Ballot || r.leader.IsZero()) && !m.Ballot.Less(r.promised) {
			r.leader, r.quietUntil = Ballot{}, 0
			t := r.electionTimeout()
			r.electionAt = r.now.Add(r.random(t))
			r.deferToPreferred(t)
		}
	}
	if !m.Ballot.Less(r.promised) {
		r.noteCommit(m.Ballot, m.Chosen)
	}
}

func (r *Replica) onHeartbeatAck(m Message) {
	r.measure(m)
	p := r.peer(m.From)
	if p == nil {
		return
	}
	r.noteProgress(p, m.Chosen, m.Applied)
	if r.stage != proposing || m.Ballot != r.ballot || !m.Granted {
		return
	}
	p.leaseSentAt = max(p.leaseSentAt, m.SentAt)
	r.cover(p, m)
	r.countGrant(p, m.SentAt, m.Lease)
	r.noteAcked(p, min(m.Chosen, r.lead.next-1))
	r.noteCaughtUp(p)
	r.tryChange()
	r.serveReads()
}

// countGrant counts a follower's answer to a request that was sent at an instant.
func (r *Replica) countGrant(p *peer, sentAt Instant, granted time.Duration) {
	p.granted = granted
	p.leaseEnds = max(p.leaseEnds, sentAt.Add(r.cfg.leaderLease(granted)))
}

// ownGrantEnds returns until when this leader may rely on what its own acceptor has granted.
func (r *Replica) ownGrantEnds() Instant {
	return max(r.lead.ownGrantEnds, r.now.Add(r.cfg.leaderLease(r.cfg.LeaseDuration)))
}

// leaseUntil returns until when this leader may rely on its lease under q; zero if it
// has none.
func (r *Replica) leaseUntil(q *quorums) Instant {
	return r.reachedByQuorum(q, r.ownGrantEnds(), func(p *peer) Instant { return p.leaseEnds })
}

// confirmedAt is the latest instant such that a quorum has answered a heartbeat
// sent then or later, at this leader's ballot and with a grant. The leader's own
// acceptor answers, and grants, at every moment. Zero if there is none.
func (r *Replica) confirmedAt(q *quorums) Instant {
	return r.reachedByQuorum(q, r.now, func(p *peer) Instant { return p.leaseSentAt })
}

// reachedByQuorum returns the latest instant that the voters' instants reach in a phase-2 quorum
// of every configuration of q, because that meets every phase-1 quorum. Zero if there is none.
func (r *Replica) reachedByQuorum(q *quorums, own Instant, of func(*peer) Instant) Instant {
	confirmed := Instant(0)
	for i, side := range q.sides[:q.n] {
		var sent [membersMax]Instant
		n := 0
		if side.voters&1 != 0 { // this replica's bit
			sent[n] = own
			n++
		}
		for _, p := range r.peers {
			if side.voters&(1<<p.index) != 0 {
				sent[n] = of(p)
				n++
			}
		}
		slices.Sort(sent[:n])
		if n < side.phase2 || sent[n-side.phase2] == 0 {
			return 0
		}
		if at := sent[n-side.phase2]; i == 0 || at < confirmed {
			confirmed = at
		}
	}
	return confirmed
}

// reportedLease is what Status shows: nothing before the leader has opened its
// term or once it is about to hand over, and once a change of membership is about to
// be proposed only what holds whether it is made or not.
func (r *Replica) reportedLease() Instant {
	if !r.lead.opened || r.lead.yieldedAt != 0 {
		return 0
	}
	until := r.leaseUntil(&r.quorums)
	if c := r.lead.change; c != nil && c.floor != 0 {
		until = min(until, max(c.floor, r.leaseUntil(&c.quorums)))
	}
	if until <= r.now {
		return 0
	}
	return until
}

// tickRelease tells the others that the lease of an ended leadership is released.
func (r *Replica) tickRelease() {
	if r.released.IsZero() || r.now < r.releaseAt {
		return
	}
	if r.grantedTo == r.released {
		r.grantedUntil = min(r.grantedUntil, r.now)
	}
	if r.successor != 0 {
		r.tellSuccessor(r.successor)
		return
	}
	r.pending.Send = append(r.pending.Send, r.releases()...)
	r.released = Ballot{}
}

func (r *Replica) releases() []Message {
	var msgs []Message
	for _, p := range r.peers {
		msgs = append(msgs, Message{Kind: MsgHeartbeat, From: r.cfg.ID, To: p.id, Ballot: r.released, Chosen: r.releasedAsOf, Transfer: true, Reason: r.reasonGiven()})
	}
	return msgs
}

// Farewell is for a replica whose log has failed: it has resigned, no other method is
// called any more, and its pending output is not processed. It returns the messages
// that tell a successor to take over, and the others that the lease of its leadership
// is released, which depend on no flush, and the time from which they may be sent. It
// returns nil if there was no leadership.
//
// This releases only its own lease: a grantor forgets only what it granted to that
// ballot, and a ballot names the only replica that may release it.
func (r *Replica) Farewell() (msgs []Message, due Instant) {
	if r.released.IsZero() {
		return nil, 0
	}
	if r.successor != 0 {
		msgs = r.handOvers(r.successor)
	}
	return append(msgs, r.releases()...), r.releaseAt
}
