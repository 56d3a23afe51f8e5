package paxosgroup

// handBack is what all replicas remember in the same way about leaderships of the
// preferred region, so that the next leader knows it too.
type handBack struct {
	tenure   Ballot // leadership that is heard of, and
	since    Instant
	failures int     // leaderships of the preferred region that ended early, and failed attempts to hand back
	after    Instant // earliest time of the next attempt
	fitSince Instant // on a leader: since when the preferred region has been fit to lead
}

const (
	handBackSlotsMax = 64 // a successor may be behind by this many undecided or unapplied slots, because a drain covers them
	handBackFor      = 4  // lease durations for which leader and successor must have been well
	handBackTenure   = 40 // lease durations after which a leadership has not ended early
	handBackBackoff  = 16 // lease durations, doubled with each failure, up to
	handBackDoubled  = 6  // times
)

// Preference says who should lead a group.
type Preference struct {
	Region   string // see Config.PreferredRegion
	HandBack bool   // see Config.HandBack
	Turn     Turn
}

// Turn says when a replica campaigns: after the replicas of each earlier turn have had their chance.
type Turn int8

// The turns.
const (
	TurnFirst Turn = iota
	TurnLate
	// TurnLast also begins its wait again when a quorum answers that did not before. A replica that has just come back
	// then has its chance too.
	TurnLast
)

// SetPreference changes who should lead.
func (r *Replica) SetPreference(now Instant, p Preference) {
	r.clock(now)
	if h := &r.handBack; p.Region != r.cfg.PreferredRegion || p.HandBack != r.cfg.HandBack {
		h.failures, h.after, h.fitSince = 0, 0, 0
	}
	if p.Turn > r.turn { // the leader may fail before its next heartbeat sets the timer again
		r.electionAt = r.electionAt.Add(r.turnDelay(p.Turn - r.turn))
	}
	r.cfg.PreferredRegion, r.cfg.HandBack, r.turn = p.Region, p.HandBack, p.Turn
}

// preferred returns the voter of the preferred region, if that is not this one.
func (r *Replica) preferred() *peer {
	if r.cfg.PreferredRegion == "" || r.cfg.PreferredRegion == r.cfg.Region {
		return nil
	}
	for _, p := range r.peers {
		if m, _ := r.membership.Member(p.id); m.Region == r.cfg.PreferredRegion && r.membership.leads(p.id) {
			return p
		}
	}
	return nil
}

// noteTenure records who leads. If the preferred region loses its leadership early, the
// next offer comes later.
func (r *Replica) noteTenure(b Ballot) {
	h := &r.handBack
	r.lostTurn = false
	if h.tenure == b {
		return
	}
	p := r.preferred()
	if p != nil && h.tenure.Replica == p.id && b.Replica != p.id {
		if r.now.Sub(h.since) < handBackTenure*r.cfg.LeaseDuration {
			r.handBackFailed()
		} else {
			h.failures = 0
		}
	}
	r.noteEnd(h.tenure)
	h.tenure, h.since, h.fitSince = b, r.now, 0
}

// handBackFailed puts off the next attempt, longer each time.
func (r *Replica) handBackFailed() {
	h := &r.handBack
	h.after = r.now.Add(handBackBackoff * r.cfg.LeaseDuration << min(h.failures, handBackDoubled))
	h.failures++
}

// fit reports whether p could take over now without delaying writers.
func (r *Replica) fit(p *peer) bool {
	return p.leaseSentAt.Add(r.cfg.LeaseDuration/2) > r.now && p.chosen+handBackSlotsMax >= r.chosen && p.applied+handBackSlotsMax >= r.chosen
}

// tickHandBack records since when the preferred replica has been fit.
func (r *Replica) tickHandBack() {
	if !r.cfg.HandBack {
		return
	}
	h := &r.handBack
	switch p := r.preferred(); {
	case p == nil || !r.fit(p):
		h.fitSince = 0
	case h.fitSince == 0:
		h.fitSince = r.now
	}
}

// handBackAt is when leadership is due to the preferred region; 0 if it is not
// fit.
func (r *Replica) handBackAt() Instant {
	h := &r.handBack
	if !r.cfg.HandBack || h.fitSince == 0 || r.role != Leader {
		return 0
	}
	return max(max(h.fitSince, r.lead.since).Add(handBackFor*r.cfg.LeaseDuration), h.after)
}

// handBackDue returns the replica that should get the leadership back. The core does
// not hand over by itself, because the database must be closed first.
func (r *Replica) handBackDue() ReplicaID {
	at := r.handBackAt()
	if p := r.preferred(); at != 0 && at <= r.now && p != nil && r.lead.transfer == nil {
		return p.id
	}
	return 0
}
