package sim

import (
	"errors"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/cluster/role"
)

// Time limits of the steps, shorter than the product's so that runs reach them.
const (
	promoteWithin = 4 * time.Second
	drainWithin   = time.Second
	closeWait     = 100 * time.Millisecond
)

func (s *shard) inputs() role.Inputs {
	sc, b := s.sc, s.group().Brief()
	return role.Inputs{
		Elected: b.Role == paxosgroup.Leader, Ballot: b.Ballot,
		Term: s.ballot(), OwnTerm: s.term.Entry.Incarnation == sc.db.incarnation, Lineage: s.lineage(), MayOpen: sc.directory().MayOpen(s),
		Proposing: s.proposing, Restarting: !s.restart.IsZero(), Unproposed: s.account.Unproposed, Unresolved: s.unresolved(),
		Open: s.open, Settled: s.settled, Blocked: s.blocked, Synchronous: sc.synchronous, Divergent: sc.divergent,
	}
}

// runRoles performs what role.Next decides.
func (s *shard) runRoles(t *task) {
	sc := s.sc
	if s.index == mainShard {
		t.await(func() bool { return sc.streaming })
		sc.query(t, "")
		sc.synchronous = true
	}
	t.await(func() bool { return sc.synchronous })
	for _, other := range sc.shards {
		other.awaitLearned(t)
	}
	for electable := false; ; {
		in := s.inputs()
		action := role.Next(in)
		sc.r.c.check.did["action "+action.String()]++
		if action != role.Lead && action != role.Wait {
			sc.r.c.check.trace("r%d %s: %v", sc.r.h.id, shardNames[s.index], action)
		}
		again := func() bool { return false }
		switch action {
		case role.Quarantine:
			if s.index == mainShard {
				sc.quarantine(t)
			}
			t.await(again)
		case role.Admit:
			end := sc.nudge(t)
			if t.awaitFor(200*time.Millisecond, func() bool { return sc.ledger.Captured >= end && s.unresolved() == 0 }) {
				s.admitClients()
				continue
			}
			again = t.deadline(200 * time.Millisecond)
		case role.Lead:
			if s.index == mainShard {
				if x, ok := sc.directory().NextToFold(); ok && s.fold(t, x, in.Ballot) != nil {
					sc.quit(t)
				}
				again = func() bool { _, ok := sc.directory().NextToFold(); return ok }
			}
		case role.Resume:
			s.whileLeading(t, in.Ballot, s.resume)
		case role.Diverge:
			sc.divergent = true
			continue
		case role.Settle:
			s.settle(t)
		case role.Promote:
			s.promoting = true
			s.whileLeading(t, in.Ballot, s.promote)
			s.promoting = false
		}
		joins := func() bool { return false }
		if s.joinsPending() {
			if action == role.Lead || action == role.Wait || action == role.Settle {
				s.tendJoins(t)
			}
			joins = t.deadline(20 * time.Millisecond)
		}
		awaitsCopies, joined := sc.awaitsCopies, s.placed.Joins.Last()
		if ready := role.Electable(s.inputs()) && !awaitsCopies; ready != electable {
			electable = ready
			s.setElectable(ready)
		}
		t.await(func() bool {
			return s.inputs() != in || sc.awaitsCopies != awaitsCopies || len(s.requests) > 0 || again() || joins() || s.placed.Joins.Last() != joined
		})
		if len(s.requests) > 0 && (s.inputs() == in || sc.r.c.w.rng.IntN(2) == 0) {
			do := s.requests[0]
			s.requests = s.requests[1:]
			do(t)
		}
	}
}

func (s *shard) whileLeading(t *task, ballot paxosgroup.Ballot, step func(*task, paxosgroup.Ballot)) {
	late := t.deadline(promoteWithin)
	err := t.unless(func() bool { return !s.elected(ballot) || late() }, func() error { step(t, ballot); return nil })
	if err != nil && s.elected(ballot) {
		s.resign()
	}
}

func (s *shard) blockClients(t *task) {
	s.blocked = true
	s.sc.query(t, "block clients")
	s.sc.db.blockClients()
}

func (s *shard) admitClients() {
	s.blocked = false
	if !slices.ContainsFunc(s.sc.shards, func(s *shard) bool { return s.blocked }) {
		s.sc.db.blocked = false
	}
}

// closeGate closes the gate of x. It gives the transactions that have passed it some time, and then
// ends them. As in quorate.move_gate, a secondary log leaves a gate alone that is open for main's.
func (s *shard) closeGate(t *task, x *shard) {
	db := s.sc.db
	s.sc.query(t, "")
	spared := func() bool { return s.index != mainShard && db.gate[x.index] == mainShard }
	if spared() {
		return
	}
	db.closing[x.index]++
	defer func() { db.closing[x.index]-- }()
	inside := func(tx *transaction) bool { return tx.gate == x.index && tx.log != noLog }
	if t.awaitFor(closeWait, func() bool { return !slices.ContainsFunc(db.sessions, inside) }); !spared() {
		db.terminate(inside)
		db.gate[x.index] = noLog
	}
}

func (s *shard) closeGates(t *task) {
	for _, x := range s.sc.directory().GatesToClose(s) {
		s.closeGate(t, x)
	}
	s.endWriters(t)
}

// endWriters ends the sessions with a transaction id, except those in other logs that this region leads.
func (s *shard) endWriters(t *task) {
	s.sc.query(t, "")
	s.sc.db.terminate(func(tx *transaction) bool {
		return tx.log == noLog || tx.log == s.index || s.sc.shards[tx.log].proposing.IsZero()
	})
}

// openGates opens those that are closed. A promotion is recorded with the log's own.
func (s *shard) openGates(t *task, p promotion) {
	sc := s.sc
	if s.index == mainShard {
		sc.recordMissing()
	}
	for _, x := range sc.directory().Gates(s) {
		sc.query(t, "open the gate")
		sc.db.gate[x.index], sc.db.unsettled[s.index] = s.index, true
		if x == s {
			s.open = true
			if p.horizon > 0 {
				sc.db.opening[s.index] = p
			}
		}
	}
}

func (s *shard) settle(t *task) {
	sc, dir := s.sc, s.sc.directory()
	lost, closes := s.open || s.unresolved() > 0, dir.ClosesGate(s)
	s.settled, s.proposing, s.restart = false, paxosgroup.Ballot{}, paxosgroup.Ballot{}
	if lost {
		s.blockClients(t)
	}
	if closes {
		s.closeGates(t)
	}
	s.open = false
	sc.r.c.reach(sc.r, "settling")
	if sc.captureAll(t); sc.divergent || s.unresolved() > 0 {
		return
	}
	sc.ledger.Looking, sc.db.intact = false, true
	marks := dir.LastMarks(s)
	sc.query(t, "follow marks")
	sc.db.applyMarks(marks)
	dir.EndTenure(s, sc.restarting())
	sc.ledger.Coverage(0).Needed = true
	for _, other := range sc.shards {
		other.blocked = other.blocked || lost && other.unresolved() > 0
	}
	s.admitClients()
	s.settled, sc.db.unsettled[s.index] = true, false
	sc.r.c.check.follows(sc.db, s.index)
	sc.confirm()
}

func (s *shard) promote(t *task, ballot paxosgroup.Ballot) {
	sc, db, dir := s.sc, s.sc.db, s.sc.directory()
	p := promotion{term: ballot}
	t.await(func() bool { return s.group().Brief().Opened })
	known := s.group().Chosen()
	t.await(func() bool { return s.applied >= known })
	sc.query(t, "promoting")
	db.advanceSequences(dir.SequencesOf(s))
	p.horizon = db.nextXid
	s.endWriters(t)
	t.await(func() bool { return s.ballot() == ballot && s.applied >= s.term.Slot })
	if s.index != mainShard && !s.openLog(t, ballot) {
		return
	}
	sc.query(t, "")
	if s.index == mainShard && sc.r.c.plan.further > 0 { // No entry of a further database is read again while this region leads.
		db.progress[mainShard] = s.applied
	}
	db.published[s.index] = s.term.Slot
	t.await(func() bool { return s.group().LeaseUntil() > sc.r.h.clock() })
	if sc.divergent || s.unresolved() > 0 || s.ballot() != ballot {
		return
	}
	before := s.opened
	s.opened, s.proposing, s.account.Unproposed, s.settled = p, ballot, false, false
	sc.marks.Tracker, sc.ledger.Coverage(0).Needed = sequence.NewTracker(), true
	defer func() {
		if !s.open {
			s.opened, s.proposing = before, paxosgroup.Ballot{}
		}
	}()
	s.openGates(t, p)
}

// openLog reports whether the shard's log may take commits.
func (s *shard) openLog(t *task, ballot paxosgroup.Ballot) bool {
	sc := s.sc
	var next placement.Opening
	t.await(func() bool {
		next = s.placed.NextOpening(sc.shards[mainShard].applied)
		return next != placement.AwaitMain
	})
	if next == placement.StayClosed {
		sc.r.c.check.did["promotions in a closed log"]++
		return false
	}
	decided := s.placed.Decided
	sc.query(t, "open the log")
	sc.recordMissing()
	return next == placement.OpenLog || s.place(t, ballot, s, entry.Opened, decided, func() bool { return s.placed.Opened >= decided }) == nil
}

func (s *shard) resume(t *task, ballot paxosgroup.Ballot) {
	sc := s.sc
	slot, open := s.term.Slot, s.open
	if sc.ledger.Looking {
		sc.captureAll(t)
	}
	if sc.divergent {
		return
	}
	sc.ledger.Looking, sc.db.intact = false, true
	t.await(func() bool { return s.applied >= slot })
	if s.unresolved() == 0 {
		s.admitClients()
	}
	if t.await(func() bool { return !s.account.InFlight(ballot, s.ballot(), s.number) }); s.ballot() != ballot {
		return
	}
	if sc.marks.Tracker == nil {
		sc.marks.Tracker, sc.ledger.Coverage(0).Needed = sequence.NewTracker(), true
	}
	s.settled = false
	if s.account.Unproposed || s.unresolved() > 0 {
		s.restart = ballot
		sc.r.c.check.did["streams started over"]++
	} else {
		s.proposing = ballot
	}
	sc.r.c.reach(sc.r, "resuming")
	if !open {
		t.await(func() bool { return s.restart.IsZero() })
		sc.captureAll(t)
		t.await(func() bool { return s.unresolved() == 0 || sc.divergent || s.account.Unproposed })
		if sc.divergent || s.account.Unproposed || s.ballot() != ballot {
			return
		}
		sc.db.published[s.index] = slot
	}
	s.openGates(t, promotion{})
}

// quarantine lets the logs with nothing to discard finish, and closes the database for a repair.
func (sc *sidecar) quarantine(t *task) {
	goesOn := func(s *shard) bool { return !s.proposing.IsZero() && !s.account.Unproposed && s.lineage() }
	main := sc.shards[mainShard]
	sc.held = true
	if slices.ContainsFunc(sc.shards, goesOn) {
		for _, s := range sc.shards {
			if !goesOn(s) {
				s.setElectable(false)
				s.resign()
			}
		}
		main.blockClients(t)
		end := sc.nudge(t)
		t.awaitFor(drainWithin, func() bool {
			return !slices.ContainsFunc(sc.shards, func(s *shard) bool { return goesOn(s) && (sc.ledger.Captured < end || s.unresolved() > 0) })
		})
	}
	for _, s := range sc.shards {
		s.proposing = paxosgroup.Ballot{}
	}
	sc.r.repair = true
	main.blockClients(t)
	sc.quit(t)
}

// repair undoes the commits that belong to no term.
func (sc *sidecar) repair(t *task) {
	db, dir := sc.db, sc.directory()
	sc.divergent, sc.held = true, true
	for _, s := range sc.shards {
		s.resign()
	}
	sc.shards[mainShard].blockClients(t)
	for _, s := range sc.shards {
		if dir.Apart(s) {
			s.closeGates(t)
			s.open = false
			s.awaitLearned(t)
			t.await(func() bool { return !s.lineage() })
		}
	}
	t.await(func() bool { return !slices.ContainsFunc(sc.shards, func(s *shard) bool { return !dir.MayRepair(s) }) })
	sc.query(t, "repairing")
	needsImage := db.mixed
	for _, tx := range db.wal {
		if tx == nil || tx.end <= db.slot[tx.database()] {
			continue
		}
		s := dir.LogOfCommit(tx.schema(), commitOf(tx))
		if commitOf(tx).LSN < s.account.Judged() {
			// A commit that the log lacks below one that it has takes a new database.
			needsImage = needsImage || tx.end > s.account.Repaired && !s.account.Own.Matches(headerOf(tx))
			continue
		}
		sc.r.c.check.undo(tx)
		needsImage = needsImage || tx.uncapturable
		if db.head[tx.shard].contains(tx) {
			db.head[tx.shard] = tx.prev
		}
		db.repaired[s.index] = tx.end
	}
	if needsImage && sc.r.c.plan.outages.on {
		sc.r.defect = role.Void
	} else if needsImage {
		sc.r.replace = true
	}
	sc.query(t, "repaired")
	sc.r.repair, sc.divergent, sc.held = false, false, false
	sc.quit(t)
}

var errLeaderChanged = errors.New("the leader has changed")

// place proposes an entry about the shard x in this log, and waits until it is learned.
func (s *shard) place(t *task, ballot paxosgroup.Ballot, x *shard, step entry.Step, after paxosgroup.Slot, learned func() bool) error {
	p := &entry.Placement{Shard: shardNames[x.index], Number: uint32(x.account.Group), Step: step, After: uint64(after), Refers: step == entry.Apart && s.sc.r.c.plan.refers}
	return s.proposePlacement(t, ballot, p, learned)
}

func (s *shard) proposePlacement(t *task, ballot paxosgroup.Ballot, p *entry.Placement, learned func() bool) error {
	step := p.Step
	if err := s.propose(t, ballot, entry.Payload{Type: entry.TypePlacement, Placement: p}, nil); err != nil {
		return err
	}
	s.sc.r.c.reach(s.sc.r, string(step)+" proposed")
	if t.await(func() bool { return s.ballot() != ballot || learned() }); s.ballot() != ballot {
		return errLeaderChanged
	}
	s.sc.r.c.reach(s.sc.r, string(step)+" effective")
	return nil
}

// move runs a move of the shard x in this log. propose is its last step.
func (s *shard) move(t *task, name string, m placement.Move, x *shard, ballot paxosgroup.Ballot, propose func() error) error {
	sc, dir := s.sc, s.sc.directory()
	late := t.deadline(drainWithin)
	recovery, err := m.Run(func(step placement.Step) (err error) {
		defer t.catchKill(&err) // the end of a session cancels the step
		return t.unless(late, func() error {
			sc.query(t, name+": "+step.String())
			switch step {
			case placement.CheckCrossing:
				for schema, owner := range sc.db.owner {
					if state := sc.db.visible(schema); owner == x.index && state != nil && state.joined {
						sc.r.c.check.did["unfolds refused"]++
						return errors.New("a foreign key joins the shard with main")
					}
				}
			case placement.CloseGate:
				if s.closeGate(t, x); x == s {
					s.endWriters(t)
					s.open = false
				}
			case placement.Drain:
				s.drain(t)
			case placement.ReleaseSequences:
				dir.Release(x, ballot)
				until := sc.ledger.WantSample(0)
				t.await(func() bool { return sc.ledger.Sampled(until, 0) })
			case placement.AdvanceSequences:
				sc.db.advanceSequences(dir.SequencesToFold(x))
			case placement.Propose:
				return propose()
			}
			return nil
		})
	})
	if sc.life == sc.r.h.life {
		s.recover(t, recovery, x, ballot)
	}
	t.exitIfKilled()
	return err
}

func (s *shard) drain(t *task) {
	end := s.sc.nudge(t)
	t.await(func() bool { return s.sc.ledger.Drained(&s.account, end) })
}

// recover does what a move that failed has left to do.
func (s *shard) recover(t *task, recovery placement.Recovery, x *shard, ballot paxosgroup.Ballot) {
	did := s.sc.r.c.check.did
	switch recovery {
	case placement.Resign:
		did["moves in doubt"]++
		s.resign()
	case placement.Reopen:
		s.sc.directory().Release(x, paxosgroup.Ballot{})
		if s.elected(ballot) {
			did["moves taken back"]++
			s.sc.query(t, "")
			s.sc.db.gate[x.index] = s.index
			s.open = true
		}
	}
}

func (s *shard) unfold(t *task, x *shard, ballot paxosgroup.Ballot) {
	if x.placed.Apart || len(x.schemas) == 0 {
		return
	}
	err := s.move(t, "unfold", placement.Unfold(), x, ballot, func() error {
		return s.place(t, ballot, x, entry.Apart, 0, func() bool { return x.placed.Apart })
	})
	if err == nil {
		s.sc.query(t, "")
		x.record()
	}
}

func (s *shard) closeLog(t *task, ballot paxosgroup.Ballot) {
	err := s.move(t, "close", placement.Close(), s, ballot, func() error {
		return s.place(t, ballot, s, entry.Closed, 0, func() bool { return !s.placed.MayOpen() })
	})
	if err == nil {
		s.proposing, s.settled, s.sc.db.unsettled[s.index] = paxosgroup.Ballot{}, true, false
	}
}

func (s *shard) fold(t *task, x *shard, ballot paxosgroup.Ballot) error {
	after := x.placed.Gate
	err := s.move(t, "fold", placement.Fold(), x, ballot, func() error {
		return s.place(t, ballot, x, entry.Folded, after, func() bool { return !x.placed.Apart })
	})
	if err == nil {
		s.sc.query(t, "")
		x.record()
		s.sc.db.gate[x.index] = s.index
	}
	return err
}

// handOver is a planned transfer.
func (s *shard) handOver(t *task, to paxosgroup.ReplicaID, ballot paxosgroup.Ballot) {
	sc := s.sc
	s.closeGates(t)
	s.open, s.settled = false, false
	err := t.unless(t.deadline(drainWithin), func() (err error) {
		s.drain(t)
		sc.query(t, "handing over")
		if sc.r.h.turn(func(now paxosgroup.Instant) { err = s.group().Transfer(now, to, "simulated") }); err == nil {
			t.await(func() bool { return ballot.Less(s.ballot()) })
		}
		return err
	})
	if err == nil {
		sc.r.c.check.did["transfers"]++
	} else if s.elected(ballot) {
		s.openGates(t, promotion{})
	}
}

// ask has the role loop run a step between others, if this region takes the log's writes then.
func (s *shard) ask(step func(*task, paxosgroup.Ballot)) {
	if s.sc.session == nil {
		return
	}
	s.requests = append(s.requests, func(t *task) {
		if s.open && !s.proposing.IsZero() {
			step(t, s.proposing)
		}
	})
	s.sc.r.wake()
}
