package paxosgroup

import (
	"slices"
	"time"
)

// candidacy is one attempt to become leader, from pre-vote to the end of phase 1.
type candidacy struct {
	began     Instant // at its pre-vote, if there was one
	startedAt Instant
	until     Instant
	looksAt   Instant     // when to look whether it should be prolonged; 0: never
	failures  int         // attempts since a leader was last heard from
	granted   []ReplicaID // pre-votes
	refused   []ReplicaID // pre-votes or promises
	released  Ballot      // the leadership that handed over to this replica
}

const (
	// appliedLeadMax is the lead, in slots, at which a voter temporarily refuses a
	// candidate's pre-vote because its own database could open sooner.
	appliedLeadMax = 1000
	// appliedPatience is how long it does so, after the last leader was heard from.
	appliedPatience = time.Second
	failuresMax     = 4 // largest number of doublings of the waiting time
	probeInterval   = 10 * time.Second
)

// electionTimeout returns T: timeouts are uniform in [T, 2T]. T is the configured
// minimum or, if longer, the configured number of round trips and a heartbeat. It is
// not longer than a lease, because a time measured across a pause is not a round trip,
// and such a value fades slowly between two replicas that rarely communicate. If four
// round trips are longer than a lease, it cannot be renewed in time anyway.
func (r *Replica) electionTimeout() time.Duration {
	t := time.Duration(r.cfg.ElectionRoundTrips)*r.quorumRoundTrip() + r.cfg.HeartbeatInterval
	return max(r.cfg.ElectionTimeoutMin, min(t, r.cfg.LeaseDuration))
}

// patience returns how long to wait for steps that also take flushes, or a database
// that is getting ready, in addition to round trips.
func (r *Replica) patience() time.Duration {
	return max(r.electionTimeout(), 2*r.cfg.LeaseDuration/3)
}

// quorumRoundTrip is the round trip to the farthest replica of the nearest
// phase-1 quorum, as far as measured.
func (r *Replica) quorumRoundTrip() time.Duration {
	var worst time.Duration
	for _, side := range r.quorums.sides[:r.quorums.n] {
		var rtts [membersMax]time.Duration
		n := 0
		for _, p := range r.peers {
			if p.rtt > 0 && side.voters&(1<<p.index) != 0 {
				rtts[n] = p.rtt
				n++
			}
		}
		slices.Sort(rtts[:n])
		if others := side.phase1 - 1; others > 0 && n > 0 {
			worst = max(worst, rtts[min(others, n)-1])
		}
	}
	return worst
}

func (r *Replica) random(d time.Duration) time.Duration {
	return time.Duration(r.rng.Int64N(int64(d) + 1))
}

// resetElection waits for a whole timeout from the time when a leader was heard from,
// and in any case until the lease that this replica honours has ended. After that all
// voters would start at once, if the timeouts were not random.
func (r *Replica) resetElection(from Instant) {
	t := r.electionTimeout()
	r.electionAt = max(from.Add(t+r.random(t)), r.leaseHonouredUntil().Add(r.random(t)))
	r.deferToPreferred(t)
}

// deferToPreferred lets the preferred region go first, unless it is the leader that was
// just lost. A replica that has not heard from any leader yet waits longer: the cluster
// is starting, and the preferred region's database may be ready a little later than the
// others.
func (r *Replica) deferToPreferred(t time.Duration) {
	r.electionAt = r.electionAt.Add(r.turnDelay(r.turn))
	p := r.cfg.PreferredRegion
	if p == "" || p == r.cfg.Region {
		return
	}
	if r.leaderHeard == 0 {
		t = r.patience()
	}
	for _, m := range r.membership.Members {
		if m.Region == p && m.Kind == Voter && m.ID != r.grantedTo.Replica {
			r.electionAt = r.electionAt.Add(t)
			return
		}
	}
}

// turnDelay returns how long a replica waits to let some turns pass.
func (r *Replica) turnDelay(turns Turn) time.Duration {
	return time.Duration(turns) * (r.electionTimeout() + r.patience())
}

// awaitsPreferred reports whether the cluster is new, and the preferred region is
// reachable but has not campaigned yet. On a busy machine its database may be ready
// seconds after the others. After the first leadership this does not apply, because
// writers would have to wait for it too.
func (r *Replica) awaitsPreferred() bool {
	p := r.preferred()
	return r.judge.Term.IsZero() && p != nil && p.lastHeard != 0 && r.now < r.electableAt.Add(2*r.cfg.LeaseDuration)
}

func (r *Replica) canCampaign() bool {
	return r.membership.leads(r.cfg.ID) && r.electable && r.now >= r.restartUntil && !r.fetch.image
}

// abstains reports whether the replica leaves the election to others, because its term would
// follow that of another database while its own is at risk. Otherwise the databases could make
// each other divergent, until none is left to repair them from. A successor that the leader has
// named does not abstain.
func (r *Replica) abstains() bool {
	return r.cfg.AtRisk != nil && r.followsAnother() && r.candidacy.released.IsZero() && r.cfg.AtRisk(r.now) && !r.mayHaveLedLast()
}

// mayHaveLedLast reports whether the database has written in a term whose opening the replica has accepted, and does
// not know to be chosen. A power failure can take that knowledge, and only an election brings it back.
func (r *Replica) mayHaveLedLast() bool {
	return r.cfg.Unsettled != nil && r.cfg.Unsettled() && slices.ContainsFunc(r.log.places, func(st slotState) bool {
		return st.slot != 0 && st.entry.Kind == KindOpening && st.entry.Incarnation == r.incarnation && r.judge.Term.Less(st.entry.Term)
	})
}

func (r *Replica) onElectionTimeout() {
	r.leader = Ballot{}
	if !r.canCampaign() || r.now < r.leaseHonouredUntil() || r.awaitsPreferred() || r.abstains() {
		r.resetElection(r.now)
		return
	}
	r.startPreVote()
}

// nextBallot is above everything this replica has promised or heard of.
func (r *Replica) nextBallot() Ballot {
	return Ballot{Counter: max(r.highest.Counter, r.promised.Counter) + 1, Replica: r.cfg.ID}
}

func (r *Replica) beginCandidacy(s stage) {
	failures := r.candidacy.failures
	began := r.now
	if r.stage == asking {
		began = r.candidacy.began
	}
	r.role, r.stage, r.ballot, r.leader = Candidate, s, r.nextBallot(), Ballot{}
	r.candidacy = candidacy{began: began, startedAt: r.now, failures: failures}
	wait := r.electionTimeout()
	if s == preparing {
		wait = r.patience()
	}
	r.candidacy.until = r.now.Add(wait << min(failures, failuresMax))
}

// startPreVote asks whether an election could be won, before anything is disturbed:
// only phase 1 raises promises.
func (r *Replica) startPreVote() {
	r.beginCandidacy(asking)
	r.candidacy.granted = append(r.candidacy.granted, r.cfg.ID)
	r.sendPreVotes()
	r.checkPreVote()
}

func (r *Replica) sendPreVotes() {
	for _, p := range r.peers {
		if r.voters&(1<<p.index) != 0 {
			r.send(Message{Kind: MsgPreVote, To: p.id, Ballot: r.ballot, Chosen: r.chosen, Applied: r.applied, SentAt: r.now})
		}
	}
}

func (r *Replica) checkPreVote() {
	switch granted := r.quorums.phase1(r.bits.set(r.candidacy.granted)); {
	case granted && r.lostTurn:
		r.lostTurn = false
		r.stepDown("")
	case granted:
		r.startPrepare(Ballot{})
	case !r.quorums.phase1Without(r.bits.set(r.candidacy.refused)):
		r.failCandidacy()
	}
}

func add(ids []ReplicaID, id ReplicaID) []ReplicaID {
	if slices.Contains(ids, id) {
		return ids
	}
	return append(ids, id)
}

// failCandidacy waits and retries, longer each time, so that candidates which keep each
// other from winning drift apart. A pre-vote that got too few answers disturbs no other
// candidate, and is repeated without a longer wait. Otherwise a quorum that becomes
// available again would go unnoticed for that long.
func (r *Replica) failCandidacy() {
	failures := r.candidacy.failures
	quick := r.candidacy.until > r.now // refused, not unanswered
	r.lostTurn = r.turn == TurnLast && r.stage == asking
	if quick || r.stage != asking {
		failures++
	}
	r.stepDown("")
	t := r.electionTimeout() << min(failures/2, failuresMax)
	if quick {
		r.electionAt = r.now.Add(t/3 + r.random(t))
		if r.leaderHeard == 0 {
			// The others have just started too, and wait until leases that they may
			// have granted have ended.
			r.electionAt = max(r.electionAt, r.begun.Add(r.cfg.LeaseDuration+r.random(t)))
			r.deferToPreferred(t)
		}
	} else {
		r.electionAt = r.now.Add(r.random(t))
	}
	r.candidacy.failures = failures
}

func (r *Replica) tickCandidate() {
	r.prolongCandidacy()
	if r.now >= r.candidacy.until || !r.canCampaign() || r.abstains() {
		r.failCandidacy()
	}
}

// tickProbe measures the round trips for election timeouts, with a pre-vote for a
// ballot that needs no grant. A follower sends nothing else that is answered; with
// beats one measurement serves all groups.
func (r *Replica) tickProbe() {
	if r.now < r.probeAt || r.self < 0 || r.beats != nil {
		return
	}
	r.probeAt = r.now.Add(probeInterval/2 + r.random(probeInterval))
	for _, p := range r.peers {
		if r.voters&(1<<p.index) != 0 {
			r.send(Message{
				Kind: MsgPreVote, To: p.id, Ballot: Ballot{Counter: 1, Replica: r.cfg.ID},
				Chosen: r.chosen, Applied: r.applied, SentAt: r.now,
			})
		}
	}
}

func (r *Replica) onPreVote(m Message) {
	r.learnOf(m.Chosen, m.From)
	if r.isProlonging(m) {
		r.awaitCandidate(m.From)
	}
	out := Message{Kind: MsgPreVoteReply, To: m.From, Chosen: r.chosen, Applied: r.applied, SentAt: m.SentAt}
	if out.Granted = !r.refusesPreVote(m); out.Granted {
		out.Ballot = m.Ballot
	} else {
		out.Ballot = r.promised
	}
	r.send(out)
}

func (r *Replica) refusesPreVote(m Message) bool {
	switch {
	case !r.promised.Less(m.Ballot), r.now < r.restartUntil, r.honoursLease(m):
		return true
	case r.now < r.quietUntil && r.quietFor != m.From: // a leader, or a replica that is about to become one, is alive
		return true
	case r.stranger(m):
		return true
	}
	// Only for a while, because the replica that is ahead may be unreachable for the
	// others.
	patient := r.now < max(r.leaderHeard, r.grantedUntil).Add(appliedPatience) && r.leaderHeard > 0
	return patient && r.canCampaign() && r.applied > m.Applied+appliedLeadMax
}

// stranger reports whether a candidate is not a member and does not know more than this
// replica: it was removed, and has not learned that yet. A candidate that knows more
// may have been added, in either configuration of a change.
func (r *Replica) stranger(m Message) bool {
	_, member := r.membership.Member(m.From)
	return !member && m.Chosen <= r.chosen
}

// awaitCandidate leaves a candidate the time to finish phase 1.
func (r *Replica) awaitCandidate(id ReplicaID) {
	r.hush(id, r.now, r.patience())
	r.resetElection(r.now)
	r.electionAt = r.electionAt.Add(r.patience() - r.electionTimeout())
}

// hush refuses pre-votes of all replicas except id for a while.
func (r *Replica) hush(id ReplicaID, from Instant, d time.Duration) {
	r.quietFor, r.quietUntil = id, max(r.now, from.Add(d))
}

func (r *Replica) onPreVoteReply(m Message) {
	r.measure(m)
	r.learnOf(m.Chosen, m.From)
	if r.stage != asking || m.SentAt != r.candidacy.startedAt {
		return
	}
	if !m.Granted {
		r.candidacy.refused = add(r.candidacy.refused, m.From)
	} else if m.Ballot == r.ballot {
		r.candidacy.granted = add(r.candidacy.granted, m.From)
	}
	r.checkPreVote()
}

// startPrepare begins phase 1 for all slots above the chosen prefix. Its own promise
// must be on disk before any message carries the ballot: a candidate that forgot it
// could use the ballot twice.
func (r *Replica) startPrepare(released Ballot) {
	invariant(!released.IsZero() || r.leaseHonouredUntil() <= r.now, "ballot %v prepared within a lease granted to %v", r.nextBallot(), r.grantedTo)
	r.beginCandidacy(preparing)
	r.candidacy.released = released
	if r.cfg.Receiving != nil {
		r.candidacy.looksAt = r.now.Add(r.lookInterval())
	}
	r.lead = leadership{recovered: make(map[Slot]AcceptedEntry)}
	b := r.ballot
	r.raisePromise(b)
	r.countWhenFlushed(b, 0)
	for _, p := range r.peers {
		r.sendPrepare(p)
	}
}

func (r *Replica) sendPrepare(p *peer) {
	p.preparedAt = r.now
	r.sendAfterSync(Message{
		Kind: MsgPrepare, To: p.id, Ballot: r.ballot, Slot: r.chosen + 1, Chosen: r.chosen, Applied: r.applied, SentAt: r.now,
		Transfer: !r.candidacy.released.IsZero(), Released: r.candidacy.released,
	})
}

func (r *Replica) onPromise(m Message) {
	r.measure(m)
	if r.stage < preparing || m.Ballot != r.ballot {
		return
	}
	if slices.Contains(r.lead.promised, m.From) {
		return
	}
	if r.stage == proposing && m.Chosen > r.chosen {
		// The promise does not report what its sender accepted in slots that this
		// replica has not learned yet, and only the sender may know them. Counting it
		// would stop this leader for as long as the sender is unavailable. Earlier
		// promises were enough to begin; if this one is needed too, it is requested
		// again.
		r.learnOf(m.Chosen, m.From)
		return
	}
	for _, a := range m.Accepted {
		r.recover(a)
	}
	r.recordPromise(m.From, m.Chosen)
	r.learnOf(m.Chosen, m.From)
	r.checkPhase1()
	r.tryChange()
}

// recordPromise counts a promise for all slots, now and later: whatever its
// sender accepts from now on is at this ballot or above.
func (r *Replica) recordPromise(from ReplicaID, chosen Slot) {
	r.lead.promised = add(r.lead.promised, from)
	r.lead.promisedChosen = max(r.lead.promisedChosen, chosen)
}

// recover keeps the entry with the highest ballot in each slot.
func (r *Replica) recover(a AcceptedEntry) {
	if a.Ballot == r.ballot { // its sender promised after it had accepted: it is a new member
		invariant(a.Slot < r.lead.next, "slot %d accepted at %v and never proposed", a.Slot, a.Ballot)
		return
	}
	invariant(a.Ballot.Less(r.ballot), "promise for %v reports slot %d accepted at %v", r.ballot, a.Slot, a.Ballot)
	if have, ok := r.lead.recovered[a.Slot]; a.Slot > r.chosen && (!ok || have.Ballot.Less(a.Ballot)) {
		r.lead.recovered[a.Slot] = a
		r.lead.recoveredMax = max(r.lead.recoveredMax, a.Slot)
	}
}

// checkPhase1 goes on to phase 2 when a phase-1 quorum of the membership that
// governs the next slot has promised and the chosen prefix is complete as far
// as any of them knows it: below that they do not report what they accepted.
// This replica must be among those who promised, whatever the quorum: promises
// that a hand-over asked for may be there before its own is on disk, and it could
// forget a ballot that it has proposed at, and use it again.
func (r *Replica) checkPhase1() {
	if r.stage < preparing {
		return
	}
	kept := slices.Contains(r.lead.promised, r.cfg.ID)
	r.lead.phase1 = kept && r.quorums.phase1(r.bits.set(r.lead.promised)) && r.chosen >= r.lead.promisedChosen
	if !r.lead.phase1 {
		return
	}
	if r.stage == preparing {
		if r.abstains() { // a lease may have ended since the pre-vote; the next tick ends the candidacy
			r.lead.phase1 = false
			return
		}
		r.stage = proposing
		r.beginLeading()
	}
	r.pump()
}

func (r *Replica) onReject(m Message) {
	r.measure(m)
	r.learnOf(m.Chosen, m.From)
	switch {
	case r.stage < preparing:
	case r.ballot.Less(m.Ballot):
		r.stepDown(r.overtaken(m.Ballot))
	case r.stage == preparing && m.SentAt >= r.candidacy.startedAt:
		r.candidacy.refused = add(r.candidacy.refused, m.From)
		if !r.quorums.phase1Without(r.bits.set(r.candidacy.refused)) {
			r.failCandidacy()
		}
	}
}

// stepDown ends a candidacy or leadership; why is recorded if it was a leadership. A
// lease that was in use is released a little later, when no reader can act on an earlier
// Status any more.
func (r *Replica) stepDown(why Reason) {
	for _, p := range r.peers {
		r.unshare(p)
	}
	if r.stage == proposing {
		r.ended = Ending{Ballot: r.ballot, Reason: why.shortened()}
		r.released, r.releasedAsOf, r.successor = r.ballot, r.chosen, 0
		r.releaseAt = r.now.Add(2 * r.cfg.TickInterval)
		r.lag.ledUntil = max(r.lag.ledUntil, r.confirmedAt(&r.quorums))
	}
	r.role, r.stage, r.ballot = Follower, idle, Ballot{}
	wanted := r.lead.change != nil
	r.lead, r.candidacy = leadership{}, candidacy{}
	r.settled = false
	if wanted {
		r.connect()
	}
	r.rerouteReads()
	r.resetElection(r.now)
}

// measure updates the moving average of the round trip. It falls faster than it rises,
// because a pause delays an echo, but nothing makes one early.
func (r *Replica) measure(m Message) {
	p := r.peer(m.From)
	if p == nil || m.SentAt <= 0 || m.SentAt > r.now {
		return
	}
	p.rtt = averageRoundTrip(p.rtt, r.now.Sub(m.SentAt))
}

func averageRoundTrip(before, now time.Duration) time.Duration {
	now = max(now, 1)
	switch {
	case before == 0:
		return now
	case now < before:
		return before - (before-now)/2
	}
	return before + (now-before)/8
}
