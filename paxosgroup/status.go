package paxosgroup

// Status returns a snapshot of the replica. LeaseUntil is on the clock passed to Step
// and Tick; to rely on it, use a Status not older than Config.TickInterval.
func (r *Replica) Status() Status {
	r.absorb()
	s := Status{
		ID: r.cfg.ID, Role: r.role, Leader: r.leader.Replica, Ballot: r.highest, Promised: r.promised,
		Base: r.base.Slot, Chosen: r.chosen, Judge: r.judge, Membership: r.membership, Void: r.void,
		Contacts: r.contacts, Change: r.changeState(), Arrears: r.arrears, LeaderLastKnown: r.leaderLastKnown(),
		Ended: r.ended, Openings: r.openings, OpeningTook: r.openingTook, OpeningTotal: r.openingTotal,
	}
	if r.role != Leader {
		return s
	}
	s.Leader, s.Ballot, s.LastSlot = r.cfg.ID, r.ballot, r.lead.next-1
	s.Opened, s.LeadsSince, s.LeaseUntil = r.lead.opened, r.lead.since, r.reportedLease()
	s.HandBackDue = r.handBackDue()
	for _, p := range r.peers {
		x := PeerStatus{ID: p.id, Chosen: p.chosen, Applied: p.applied, LastHeard: p.lastHeard, RoundTrip: p.rtt}
		p.flow.status(&r.cfg, &x)
		s.Peers = append(s.Peers, x)
	}
	return s
}

// Brief is the part of a replica's Status that rarely changes, and whose changes
// observers want to know at once. Compare two with ==.
type Brief struct {
	Role   Role
	Leader ReplicaID
	Ballot Ballot
	Term   Ballot // the judge's
	Base   Slot
	Epoch  uint64
	Opened bool
	Leased bool
	Change Change

	HandBackDue ReplicaID
}

// Brief costs no allocation.
func (r *Replica) Brief() Brief {
	r.absorb()
	b := Brief{Role: r.role, Leader: r.leader.Replica, Ballot: r.highest, Term: r.judge.Term, Base: r.base.Slot, Epoch: r.membership.Epoch, Change: r.changeState()}
	if r.role == Leader {
		b.Leader, b.Ballot, b.Leased = r.cfg.ID, r.ballot, r.reportedLease() != 0
		b.Opened, b.HandBackDue = r.lead.opened, r.handBackDue()
	}
	return b
}

// LeaseUntil is Status().LeaseUntil; it costs no allocation.
func (r *Replica) LeaseUntil() Instant {
	r.absorb()
	if r.role != Leader {
		return 0
	}
	return r.reportedLease()
}

// ID returns the replica's.
func (r *Replica) ID() ReplicaID { return r.cfg.ID }

// Leading returns the ballot in which this replica leads, or none.
func (r *Replica) Leading() (Ballot, bool) {
	if r.role != Leader {
		return Ballot{}, false
	}
	return r.ballot, true
}

// NextDeadline returns when Tick has something to do. Ticking every Config.TickInterval
// is always enough; an idle replica needs it less often.
func (r *Replica) NextDeadline() Instant {
	r.absorb()
	next := r.electionAt
	if r.self >= 0 && r.beats == nil {
		next = min(next, r.probeAt)
	}
	switch r.stage {
	case asking, preparing:
		next = r.candidacy.until
		if r.candidacy.looksAt != 0 {
			next = min(next, r.candidacy.looksAt)
		}
	case proposing:
		next = r.leaderDeadline()
		if r.lead.noticeAt != 0 {
			next = min(next, r.lead.noticeAt)
		}
		if at := r.heldUntil(); at != 0 {
			next = min(next, at)
		}
		if r.lead.next > r.chosen+1 || r.lead.transfer != nil || r.changeState() != ChangeNone || !r.lead.phase1 || !r.lead.opened {
			next = min(next, r.now.Add(r.cfg.TickInterval))
		}
	}
	if !r.released.IsZero() {
		next = min(next, r.releaseAt)
	}
	if len(r.reads) > 0 {
		next = min(next, r.readsDeadline())
	}
	if r.fetch.until != 0 {
		next = min(next, r.fetch.until)
	}
	return next
}

// leaderDeadline returns when an idle leader has something to do: a heartbeat, or a
// check of its lease when that is about to end or has ended, and when the leadership
// would end.
func (r *Replica) leaderDeadline() Instant {
	until := r.leaseUntil(&r.quorums)
	next := max(until, r.lead.since).Add(r.cfg.LeaseDuration + 1)
	for _, at := range [2]Instant{until, until.Add(-r.cfg.leaseReserve())} {
		if until != 0 && at > r.now {
			next = at
		}
	}
	leased := until > r.now.Add(r.cfg.leaseReserve())
	for _, p := range r.peers {
		if due, ok := r.heartbeatDue(p, leased); ok {
			next = min(next, due)
		}
	}
	if at := r.handBackAt(); at > r.now {
		next = min(next, at)
	}
	return next
}
