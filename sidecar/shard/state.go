package shard

import (
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/ledger"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/shard/pacing"
	"quorate/sidecar/status/admin"
)

// This file has every assignment to a shard's state, proposing, restart, open and settled, as named transitions.
// The caller holds the monitor for every function here except Snapshot, and wakes the watchers after a transition.
//
// A transition that takes the database out of service is allowed in every state. A transition towards service goes
// through enter, which refuses it in a wrong state. Main's goroutine closes the database for all shards, so
// another shard may be in the middle of a step then: the end of that step must not hide the repair.

// State is what paxosctl status shows as STATE: one of the constants admin.StateStarting and so on.
type State string

// workingStates has the states in which RunRoles makes its steps. Only a new session leads back to them.
var workingStates = []State{admin.StateStarting, admin.StateFollowing, admin.StatePromoting, admin.StateLeading, admin.StateDemoting}

// enter changes the state if it is one of from, and reports whether it was.
func (s *Shard) enter(to State, from ...State) bool {
	if !slices.Contains(from, s.role.state) {
		s.log.Info("change of state refused", "from", string(s.role.state), "to", string(to))
		return false
	}
	s.role.state = to
	return true
}

// roleState is the part that one incarnation of the database plays in the shard. The zero
// value stands for a database that no session has checked yet.
type roleState struct {
	state       State
	applied     paxosgroup.Slot
	applying    paxosgroup.Slot   // the last slot of the newest batch that replay has begun
	awaits      paxosgroup.Slot   // the slot of main's log for which replay has last had to wait
	needed      paxosgroup.Slot   // the slot of main's log that replay has last seen the database show
	catchUp     pacing.CatchUp    // how long replay needs for the rest
	asked       paxosgroup.Slot   // up to here something waits, or has waited, for replay
	durable     paxosgroup.Slot   // everything up to here is on disk in this database, with no large transaction cut in two
	redelivered entry.LSN         // the server sends no commit again that ends below it
	progress    uint64            // replay's progress when the last session ended; applied is valid for that progress
	open        bool              // the fence is open
	openSince   time.Time         // when this process opened the fence
	hasLed      bool              // the fence has been open since the region last began to follow
	opened      opening           // when the fence was last opened after another region's term
	proposing   paxosgroup.Ballot // term in which captured commits are proposed; zero: none
	restart     paxosgroup.Ballot // the stream must start over, and propose in this term
	settled     bool              // no local transaction is left that could still commit or be divergent
	conflict    string            // the entry that does not fit the database and has stopped replay; empty: none
	held        bool              // replay waits for an image
	portion     portion           // the progress of the large transaction that replay applied last
	readsBack   time.Time         // since when a promotion has waited for the server to send what replay wrote; zero: it does not
}

// opening is when the fence was opened after another region's term, or for the first
// time. It is recorded in the database, and flushed, before the fence opens.
type opening struct {
	term    paxosgroup.Ballot
	horizon uint64 // the next transaction id at that time: commits with lower ones are divergent
}

func openingOf(o catalog.Opening) opening {
	return opening{term: paxosgroup.Ballot{Counter: uint64(o.Counter), Replica: paxosgroup.ReplicaID(o.Replica)}, horizon: o.Horizon}
}

// NoForeignTermSinceOpen reports whether no other region's opening has become effective since the
// fence was last opened. Then local commits may still become effective, in a new term
// of this region. The caller holds mu.
func (s *Shard) NoForeignTermSinceOpen() bool {
	return role.Lineage(s.role.opened.term, s.view.lastForeign)
}

// State returns the part that the database plays in the shard.
func (s *Shard) State() State { return s.role.state }

// Proposing returns the term in which captured commits are proposed; zero if there is none.
func (s *Shard) Proposing() paxosgroup.Ballot { return s.role.proposing }

// FenceOpen reports whether the shard's fence is open.
func (s *Shard) FenceOpen() bool { return s.role.open }

// Writable reports whether the fence is open and commits are proposed.
func (s *Shard) Writable() bool { return s.role.open && !s.role.proposing.IsZero() }

// Settled reports whether no local transaction is left that could still commit or be divergent.
func (s *Shard) Settled() bool { return s.role.settled }

// Horizon returns the first transaction id whose commit may be proposed.
func (s *Shard) Horizon() uint64 { return s.role.opened.horizon }

// Conflict describes the entry that the database refuses; empty if there is none.
func (s *Shard) Conflict() string { return s.role.conflict }

// Term returns the current effective term.
func (s *Shard) Term() paxosgroup.Ballot { return s.view.term.ballot }

// TermSlot returns the slot of the current term's opening.
func (s *Shard) TermSlot() paxosgroup.Slot { return s.view.term.slot }

// Learned returns the last slot that was judged.
func (s *Shard) Learned() paxosgroup.Slot { return s.view.learned }

// Incarnation returns the database that the shard's state describes.
func (s *Shard) Incarnation() paxosgroup.Incarnation { return s.incarnation }

// Account returns what became of this incarnation's commits in the shard's log.
func (s *Shard) Account() *ledger.Account { return &s.account }

// Placement returns where the commits of a secondary shard are ordered.
func (s *Shard) Placement() cluster.ShardRecord { return s.placed }

// Refers reports whether the shard may have foreign keys to main.
func (s *Shard) Refers() bool { return s.placed.Refers }

// Session returns the shard's session with PostgreSQL; nil if it has none.
func (s *Shard) Session() *Session { return s.session }

// Snapshot is a shard's state at one moment, for callers that do not hold the monitor.
type Snapshot struct {
	Placement cluster.ShardRecord
	Apart     bool              // its own log orders its commits
	Writable  bool              // the fence is open and commits are proposed
	Proposing paxosgroup.Ballot // the term in which commits are proposed
	OpenSince time.Time         // when this process last opened the fence
	Learned   paxosgroup.Slot
	Session   *Session // nil: PostgreSQL is not connected
	Halt      Halt
}

// Snapshot takes the monitor and returns the shard's state.
func (s *Shard) Snapshot() Snapshot {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Snapshot{
		Placement: s.placed, Apart: s.Apart(), Writable: s.Writable(), Proposing: s.role.proposing, OpenSince: s.role.openSince,
		Learned: s.view.learned, Session: s.session, Halt: s.stops.halt,
	}
}

// BeginIncarnation forgets the former database. The log is learned again from its base, where ground
// was known.
func (s *Shard) BeginIncarnation(inc paxosgroup.Incarnation, base paxosgroup.Base, ground cluster.Checkpoint) {
	s.role, s.stops.halt = roleState{state: s.role.state}, Halt{}
	s.setSettled(false)
	s.account = ledger.NewAccount(s.groupID, ground.EffectiveLSN)
	s.view = logView{learned: base.Slot, ground: ground, lastForeign: ground.LastForeign, chosenAt: s.view.chosenAt}
	// If the log begins within a term, its opening entry has been truncated.
	if j := base.Judge; !j.Term.IsZero() {
		s.noteOpening(j.Incarnation)
		s.view.term = termInfo{ballot: j.Term, region: j.Region, incarnation: j.Incarnation, slot: base.Slot}
	}
	s.incarnation = inc
}

// setSettled also tells the group, because a region that is unsettled in one shard, and has no
// lease there, must not end another region's term in any shard.
func (s *Shard) setSettled(settled bool) {
	s.role.settled = settled
	if s.group != nil {
		s.group.SetUnsettled(!settled)
	}
}

// setApplied also tells the group, whose next opening may wait for the applied slot.
func (s *Shard) setApplied(slot paxosgroup.Slot) {
	s.role.applied = slot
	if s.group != nil {
		s.group.SetApplied(slot)
	}
}

// connected begins a session, in which the database was found with this opening and this fence.
func (s *Shard) connected(opened opening, open bool) {
	s.role.state, s.role.opened, s.role.open = admin.StateStarting, opened, open
	s.setSettled(false)
}

// disconnected ends a session: nothing is proposed any more.
func (s *Shard) disconnected() {
	s.stopProposing()
	s.role.open, s.session = false, nil
	s.setSettled(false)
}

// stopProposing ends the proposals of this region's term, and any plan to resume them.
func (s *Shard) stopProposing() {
	s.role.proposing, s.role.restart = paxosgroup.Ballot{}, paxosgroup.Ballot{}
}

// proposalRefused records that the group no longer accepts proposals of a term.
func (s *Shard) proposalRefused(term paxosgroup.Ballot) {
	if s.role.proposing == term {
		s.role.proposing = paxosgroup.Ballot{}
	}
}

// withhold records that a captured commit is not proposed. The stream starts over if this region
// opens another term with no other region's term in between, or goes on in this one.
func (s *Shard) withhold(term paxosgroup.Ballot) {
	s.account.Unproposed = true
	s.proposalRefused(term)
}

// StartOver begins a new stream of commits, which sends again all that was not confirmed. A term that waited for
// the new stream begins to propose.
func (s *Shard) StartOver() {
	s.account.StartOver()
	s.set.keys = placement.Keys{}
	s.gathered.clear()
	s.view.sending = sending{}
	if !s.role.restart.IsZero() && s.role.restart == s.view.term.ballot && s.view.term.incarnation == s.database.Incarnation() {
		s.role.proposing = s.role.restart
	}
	s.role.restart = paxosgroup.Ballot{}
}

// beginDemotion begins to settle after another region's opening. Proposals end in any state.
func (s *Shard) beginDemotion() {
	s.enter(admin.StateDemoting, workingStates...)
	s.setSettled(false)
	s.stopProposing()
}

// beginHandOver begins a planned transfer. Commits in flight are still proposed.
func (s *Shard) beginHandOver() bool { return s.enter(admin.StateDemoting, workingStates...) }

// FenceClosed records that the fence is closed.
func (s *Shard) FenceClosed() { s.role.open = false }

// fenceYielded is FenceClosed in a planned transfer, with commits still in flight.
func (s *Shard) fenceYielded() {
	s.role.open, s.role.hasLed = false, true
	s.setSettled(false)
	s.set.transactionIDs().Look() // the successor asks for the counter only if the last report is recent
}

// fenceOpened records that the fence is open.
func (s *Shard) fenceOpened(now time.Time) {
	s.role.open, s.role.openSince, s.role.hasLed = true, now, true
	s.set.transactionIDs().Look()
}

// follow ends a demotion, and lets replay continue: every local commit is known to be effective.
func (s *Shard) follow() {
	if s.enter(admin.StateFollowing, admin.StateDemoting) {
		s.setSettled(true)
		s.role.hasLed = false
	}
}

// logClosed is a whole demotion, for the leader of a shard whose commits main's log orders next.
func (s *Shard) logClosed() {
	s.role.proposing = paxosgroup.Ballot{}
	if s.enter(admin.StateFollowing, workingStates...) {
		s.setSettled(true)
	}
}

// beginPromotion records that this region was elected. role.Next promotes only a shard that has settled.
func (s *Shard) beginPromotion() bool { return s.enter(admin.StatePromoting, admin.StateFollowing) }

// endPromotion returns to following, unless the promotion has led elsewhere.
func (s *Shard) endPromotion() {
	if s.role.state == admin.StatePromoting {
		s.role.state = admin.StateFollowing
	}
}

// beginTerm begins to propose in a term that follows another region's. The fence opens afterwards.
func (s *Shard) beginTerm(o opening) {
	s.role.opened, s.role.proposing, s.account.Unproposed = o, o.term, false
	s.setSettled(false)
}

// abandonTerm takes beginTerm back, because the fence did not open.
func (s *Shard) abandonTerm(before opening) {
	s.role.opened, s.role.proposing = before, paxosgroup.Ballot{}
}

// ResumeTerm continues in a new term, with no other region's term since the fence was opened. If
// commits were captured and not chosen, the stream must start over first.
func (s *Shard) ResumeTerm(ballot paxosgroup.Ballot) {
	s.setSettled(false)
	if s.account.Unproposed || s.Unresolved() > 0 {
		s.role.restart = ballot
	} else {
		s.role.proposing = ballot
	}
}

// Lead records that the region takes the shard's writes. That follows a promotion, a transfer that was given up, or a
// new term of the same region, which may begin after a restart or after either of these was interrupted.
func (s *Shard) Lead() { s.enter(admin.StateLeading, workingStates...) }

// AwaitRepair records that the database is divergent, while commits in flight are still proposed.
func (s *Shard) AwaitRepair() { s.role.state = admin.StateRepairing }

// Quarantine ends the proposals of a divergent database.
func (s *Shard) Quarantine() {
	s.role.state, s.role.proposing = admin.StateRepairing, paxosgroup.Ballot{}
}

// BeginRepair is Quarantine that also keeps replay from continuing.
func (s *Shard) BeginRepair() {
	s.Quarantine()
	s.setSettled(false)
}

// BeginSeeding records that the database is being replaced.
func (s *Shard) BeginSeeding() { s.role.state = admin.StateSeeding }

// Stop records that the database is out of service.
func (s *Shard) Stop() { s.role.state = admin.StateStopped }

// becomeWitness records that the region has no database.
func (s *Shard) becomeWitness() {
	s.role.state = admin.StateWitness
	if s.cfg.Own().IsGateway() {
		s.role.state = admin.StateGateway
	}
}

// onlyLog reports whether becomeWitness was called.
func (s *Shard) onlyLog() bool {
	return s.role.state == admin.StateWitness || s.role.state == admin.StateGateway
}

// ForgetDurable stops counting the database as a copy of any entry, so that no log, here or in
// another region, is truncated on account of it.
func (s *Shard) ForgetDurable() { s.role.durable = 0 }
