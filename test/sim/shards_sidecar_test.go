package sim

import (
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/ledger"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/shard/shardlog"
)

// region is what outlives a sidecar: its host, its database, and identity.json.
type region struct {
	c       *cluster
	h       *host
	db      *database
	placed  [shardCount]placement.Record
	schemas [shardCount][]string
	base    [shardCount]paxosgroup.Slot // by log: it is truncated up to here
	repair  bool                        // the database must be repaired,
	replace bool                        // or replaced
	sidecar *sidecar                    // nil while the host is down

	// In runs with outages.
	defect role.Defect // that no repair mends
	loaded *image      // which replaces the database
}

// sidecar stands in for the goroutines of packages region and shard. It performs on the model of
// the database what the production packages ledger, role and placement decide.
type sidecar struct {
	r     *region
	db    *database
	life  int // of the host
	tasks scheduler

	shards []*shard
	ledger ledger.Ledger[struct{}]
	marks  placement.Marks
	keys   placement.Keys

	session     []*task // nil while it is not connected to the database
	hangUp      bool    // the session is to end
	streaming   bool
	synchronous bool
	divergent   bool
	held        bool // confirm nothing

	awaitsCopies bool // of an adopted database

	hindered entry.LSN // streams have no running transactions until this is confirmed
}

// shard is a sidecar's state of one shard and its log.
type shard struct {
	sc      *sidecar
	index   int
	placed  placement.Record
	schemas []string
	account ledger.Account

	learned, applied, recorded paxosgroup.Slot
	term                       paxosgroup.Delivered // its opening entry
	number                     uint64               // of the term's last effective entry
	lastForeign                paxosgroup.Ballot
	lastOwn                    paxosgroup.Slot // of an effective commit

	opened                            promotion
	proposing, restart                paxosgroup.Ballot
	open, settled, promoting, blocked bool
	requests                          []func(*task) // for the role loop

	// In runs with joins or keys.
	joined, admitted, awaits paxosgroup.Slot
	joinInDoubt              paxosgroup.Ballot

	// In runs with pieces.
	runs          shardlog.Runs
	large         shardlog.Spans
	attempts      map[uint64]attempt
	chosenAtStart paxosgroup.Slot
}

func (s *shard) View() placement.View {
	return placement.View{
		Group: s.account.Group, Schemas: s.schemas, Placed: &s.placed, Account: &s.account,
		Learned: s.learned, Applied: s.applied, Recorded: s.recorded, Joined: s.joined, Admitted: s.admitted, Awaits: s.awaits,
		Proposing: s.proposing, Promoting: s.promoting, Open: s.open, Settled: s.settled,
	}
}

func (sc *sidecar) directory() placement.Directory[*shard] {
	return placement.Directory[*shard]{Known: sc.shards, Running: sc.shards, Marks: &sc.marks}
}

func (s *shard) group() *runner.EngineGroup { return s.sc.r.h.group(s.account.Group) }
func (s *shard) ballot() paxosgroup.Ballot  { return s.term.Entry.Term }
func (s *shard) lineage() bool              { return role.Lineage(s.opened.term, s.lastForeign) }
func (s *shard) unresolved() int            { return s.sc.ledger.Unresolved(&s.account) }

func (s *shard) elected(ballot paxosgroup.Ballot) bool {
	b := s.group().Brief()
	return b.Role == paxosgroup.Leader && b.Ballot == ballot
}

func (s *shard) setElectable(ok bool) {
	s.sc.r.h.turn(func(now paxosgroup.Instant) { s.group().SetElectable(now, ok) })
}

func (s *shard) resign() {
	s.sc.r.h.turn(func(now paxosgroup.Instant) { s.group().Resign(now, "simulated") })
}

// startSidecar begins a process, or a new incarnation of the database in one.
func (r *region) startSidecar() {
	if r.replace {
		r.c.check.did["databases replaced"]++
		r.c.databases++
		r.db, r.repair, r.replace = newDatabase(r.c.check, r.h.id, r.c.databases), false, false
		if r.c.plan.pieces {
			r.seed()
		}
		if r.c.plan.outages.on {
			r.load()
		}
	}
	sc := &sidecar{r: r, db: r.db, life: r.h.life, tasks: scheduler{w: r.h.w}}
	r.sidecar = sc
	for i := range shardCount {
		s := &shard{sc: sc, index: i, placed: r.placed[i], schemas: r.schemas[i], account: ledger.NewAccount(paxosgroup.GroupID(i+1), 0)}
		s.attempts, s.chosenAtStart = map[uint64]attempt{}, s.group().Chosen()
		sc.shards = append(sc.shards, s)
		s.group().SetIncarnation(r.db.incarnation)
		s.group().SetApplied(0)
		s.setElectable(false)
		s.resign()
		sc.tasks.spawn(s.learn)
	}
	if sc.awaitsCopies = r.db.adoption != nil; sc.awaitsCopies {
		sc.tasks.spawn(sc.awaitCopies)
	}
	sc.tasks.spawn(sc.connect)
}

// step lets the region do all that it can at this moment.
func (r *region) step() {
	h := r.h
	if sc := r.sidecar; sc != nil && (sc.life != h.life || r.replace) {
		sc.tasks.killAll()
		r.sidecar = nil
	}
	if !h.up() {
		return
	}
	if r.sidecar == nil {
		r.startSidecar()
	}
	sc := r.sidecar
	for sc.tasks.woken || h.stepped || sc.hangUp {
		if sc.hangUp {
			sc.endSession()
		}
		sc.tasks.woken, h.stepped = true, false
		if sc.tasks.run(); h.w.err != nil {
			return
		}
	}
	for _, s := range sc.shards {
		s.group().SetUnsettled(!s.settled)
		s.group().SetApplied(s.applied)
	}
}

// wake makes the tasks check what they wait for.
func (r *region) wake() { r.h.stepped = true }

// query stands for the time that a statement takes, before it has its effect. A fault may strike
// at a named one.
func (sc *sidecar) query(t *task, point string) {
	c := sc.r.c
	if point != "" {
		c.reach(sc.r, point)
	}
	d := c.w.random(c.plan.queryMax)
	if c.w.rng.IntN(50) == 0 {
		d *= 20
	}
	if point != "" && c.w.rng.IntN(6) == 0 {
		d += c.w.random(c.plan.stall)
	}
	t.sleep(d)
}

func (s *shard) learn(t *task) {
	sc := s.sc
	for {
		t.await(func() bool { return s.group().Chosen() > s.learned })
		if w := sc.r.c.w; w.rng.IntN(20) == 0 {
			t.sleep(w.random(20 * time.Millisecond))
		}
		for _, d := range s.read(s.learned+1, s.group().Chosen()) {
			s.learnOne(d)
		}
		sc.confirm()
	}
}

// read returns entries that the host has delivered; groupCheck has compared them with these.
func (s *shard) read(from, to paxosgroup.Slot) []paxosgroup.Delivered {
	return s.sc.r.c.w.groups[s.index].log[from-1 : to]
}

func (s *shard) learnOne(d paxosgroup.Delivered) {
	sc := s.sc
	s.learned = d.Slot
	if sc.r.c.plan.pieces {
		s.learnRuns(d)
	}
	own := d.Entry.Incarnation == sc.db.incarnation
	switch {
	case d.Verdict != paxosgroup.Effective:
	case d.Entry.Kind == paxosgroup.KindOpening:
		s.term, s.number = d, 0
		if !own {
			s.lastForeign, s.proposing, s.restart = d.Entry.Term, paxosgroup.Ballot{}, paxosgroup.Ballot{}
		}
	case d.Entry.Kind == paxosgroup.KindData:
		s.number = d.Entry.Number
		switch p := mustDecode(d); {
		case p.Type == entry.TypePlacement && p.Placement.Step == entry.Needs:
		case p.Type == entry.TypePlacement:
			x := sc.shards[p.Placement.Number-1]
			x.schemas = x.placed.SchemasAfter(d.Slot, p.Placement, x.schemas)
			if sc.directory().Learn(x, d.Slot, p.Placement) {
				x.opened = promotion{}
			}
			sc.tasks.spawn(func(t *task) {
				sc.query(t, "")
				sc.r.placed[x.index], sc.r.schemas[x.index] = x.placed, x.schemas
			})
		case !own, p.Type.IsRunning(), p.Type == entry.TypeFragment:
		case p.Type != entry.TypeMarks:
			s.account.Learn(d.Slot, p.Header)
			s.lastOwn = d.Slot
		case sc.marks.Tracker != nil:
			sc.marks.Tracker.Chosen(p.Marks)
		}
	}
}

// connect begins a session with the database.
func (sc *sidecar) connect(t *task) {
	db := sc.db
	sc.query(t, "")
	t.await(func() bool { return !db.down })
	for i, s := range sc.shards {
		s.applied = max(s.applied, db.progress[i])
		if s.placed.Decided <= sc.shards[mainShard].applied {
			db.place(i, s.placed.Decided, s.placed.Joins.Except(s.schemas))
		}
		s.opened, s.recorded, s.account.Repaired = promotion{}, db.decided[i], db.repaired[i]
		if s.readJoins(); s.placed.Decided <= s.recorded {
			s.opened = db.opening[i]
		}
		s.open, s.settled, s.blocked = db.gate[i] == i, false, s.blocked || db.blocked
		if !s.opened.term.IsZero() {
			sc.ledger.Coverage(0).Needed = true
		}
	}
	sc.ledger.Looking, sc.ledger.Seen = true, nil
	if sc.checkSlot(); sc.r.c.plan.outages.on && sc.r.gravestDefect() != role.NoDefect {
		sc.session = []*task{sc.tasks.spawn(sc.meetFate)}
		return
	}
	if sc.r.repair {
		sc.session = []*task{sc.tasks.spawn(sc.repair)}
		return
	}
	sc.session = []*task{sc.tasks.spawn(sc.capture), sc.tasks.spawn(sc.sample)}
	if sc.r.c.plan.pieces {
		sc.session = append(sc.session, sc.tasks.spawn(sc.upkeep))
	}
	for _, s := range sc.shards {
		sc.session = append(sc.session, sc.tasks.spawn(s.runRoles), sc.tasks.spawn(s.replay))
	}
}

func (sc *sidecar) endSession() {
	sc.hangUp = false
	if sc.session == nil {
		return
	}
	for _, t := range sc.session {
		t.kill()
	}
	sc.session, sc.streaming, sc.synchronous = nil, false, false
	for _, s := range sc.shards {
		s.proposing, s.restart, s.settled, s.open, s.promoting, s.requests = paxosgroup.Ballot{}, paxosgroup.Ballot{}, false, false, false, nil
		s.setElectable(false)
		if sc.db.down {
			s.resign()
		}
	}
	sc.tasks.spawn(sc.connect)
}

// quit ends the session of the calling task.
func (sc *sidecar) quit(t *task) {
	sc.hangUp = true
	t.await(func() bool { return false })
}

// awaitLearned waits until all that is known to be chosen is learned.
func (s *shard) awaitLearned(t *task) {
	known := s.group().Chosen()
	t.await(func() bool { return s.learned >= known })
}

func (sc *sidecar) restarting() bool {
	return slices.ContainsFunc(sc.shards, func(s *shard) bool { return !s.restart.IsZero() })
}

// capture runs one stream after the other.
func (sc *sidecar) capture(t *task) {
	db := sc.db
	sc.shards[mainShard].awaitLearned(t)
	for {
		sc.query(t, "stream")
		sc.streaming = true
		sc.ledger.StartOver()
		sc.keys = placement.Keys{}
		for _, s := range sc.shards {
			s.account.StartOver()
			clear(s.attempts)
			if !s.restart.IsZero() && s.restart == s.ballot() && s.term.Entry.Incarnation == db.incarnation {
				s.proposing = s.restart
			}
			s.restart = paxosgroup.Ballot{}
		}
		switch plan := &sc.r.c.plan; {
		case plan.pieces:
			sc.runDecoder(t)
		case plan.further > 0:
			sc.runStreams(t)
		default:
			sc.runStream(t)
		}
		t.await(func() bool {
			return !slices.ContainsFunc(sc.shards, func(s *shard) bool { return s.account.InFlight(s.proposing, s.ballot(), s.number) })
		})
	}
}

// runStream runs the stream of a server with one database, until it must begin again.
func (sc *sidecar) runStream(t *task) {
	db := sc.db
	for next := int(db.slot[0] / recordBytes); ; {
		t.await(func() bool { return next < len(db.wal) || sc.restarting() })
		if sc.restarting() {
			return
		}
		sc.query(t, "")
		for end := len(db.wal); next < end; next++ {
			sc.receive(t, db.wal[next], entry.LSN((next+1)*recordBytes))
			sc.confirm()
		}
	}
}

func commitOf(tx *transaction) ledger.Commit {
	return ledger.Commit{Xid: tx.xid, LSN: tx.end - recordBytes/2, Time: tx.header().CommitTime}
}

// receive handles one record of the WAL.
func (sc *sidecar) receive(t *task, tx *transaction, end entry.LSN) {
	if sc.noteKeys(tx, end); tx == nil {
		sc.ledger.Add(ledger.Position[struct{}]{LSN: end})
		return
	}
	if tx.uncapturable {
		sc.stepAside(t, sc.defectOfStoppedStream(), "capture stopped")
	}
	did := sc.r.c.check.did
	s := sc.directory().LogOfCommit(tx.schema(), commitOf(tx))
	if tx.effective {
		did["commits delivered again"]++
		if s != sc.directory().LogOf(tx.schema()) {
			did["commits delivered again after a move"]++
		}
	}
	verdict := sc.ledger.Begin(&s.account, commitOf(tx), s.proposing, s.opened.horizon)
	if verdict != ledger.Propose {
		sc.divergent = sc.divergent || verdict == ledger.Late
		sc.ledger.Digested(headerOf(tx), time.Time{})
		return
	}
	term := sc.ledger.Capturing.Term
	sc.ledger.Add(ledger.Position[struct{}]{LSN: end, Of: &s.account, Header: headerOf(tx)})
	sc.r.c.reach(sc.r, "captured")
	if s.promoting {
		sc.r.c.reach(sc.r, "captured in a promotion")
	}
	if s.proposeNeeds(t, term) {
		s.proposeCaptured(t, term, payloadOf(tx))
	}
}

// proposeCaptured ends the proposals of a term if the log refuses the entry.
func (s *shard) proposeCaptured(t *task, term paxosgroup.Ballot, p entry.Payload) {
	if s.propose(t, term, p, &s.account) != nil {
		s.withhold(term)
	}
}

func (s *shard) withhold(term paxosgroup.Ballot) {
	s.account.Unproposed = true
	if s.proposing == term {
		s.proposing = paxosgroup.Ballot{}
	}
}

func payloadOf(tx *transaction) entry.Payload {
	return entry.Payload{Type: entry.TypeTransaction, Header: tx.header(), Body: binary.BigEndian.AppendUint32(nil, uint32(tx.id))}
}

// headerOf returns the header as the log has it, with the checksum.
func headerOf(tx *transaction) entry.Header {
	p := payloadOf(tx)
	if tx.hasWAL {
		p.Body = tx.body()
	}
	p.Header.Checksum, p.Header.BodyBytes = entry.Checksum(0, p.Body), uint64(len(p.Body))
	return p.Header
}

// propose returns when the group has taken or refused an entry. It notes a commit in its account.
func (s *shard) propose(t *task, term paxosgroup.Ballot, p entry.Payload, of *ledger.Account) error {
	h, answered := s.sc.r.h, false
	proposal := &runner.Proposal{Payload: p.Append(nil), Only: term, Answered: func(p *runner.Proposal) {
		answered = true
		if p.Err == nil && of != nil {
			of.ProposedIn, of.ProposedAs = term, p.Number
		}
	}}
	defer func() {
		if !answered {
			proposal.Abandon()
		}
	}()
	h.w.groups[s.index].proposed[string(proposal.Payload)] = true
	h.turn(func(paxosgroup.Instant) { s.group().Propose(proposal) })
	t.await(func() bool { return answered })
	if proposal.Err != nil && !errors.Is(proposal.Err, paxosgroup.ErrNotLeader) {
		h.w.fail("r%d cannot propose: %w", h.id, proposal.Err)
	}
	return proposal.Err
}

func (sc *sidecar) confirm() {
	if !sc.streaming || sc.held || !sc.directory().Decided() {
		return
	}
	n, stranger := sc.ledger.Confirmable()
	if stranger != nil {
		sc.r.c.check.did["strangers"]++
		sc.r.replace = true
		sc.db.blockClients()
	}
	if n > 0 {
		to := sc.ledger.Pending[n-1].LSN
		sc.ledger.Drop(n)
		sc.db.confirm(to)
		sc.r.wake()
	}
}

// nudge writes a record behind all commits so far.
func (sc *sidecar) nudge(t *task) entry.LSN {
	sc.query(t, "")
	return sc.db.write(nil)
}

func (sc *sidecar) captureAll(t *task) {
	end := sc.nudge(t)
	t.await(func() bool { return sc.ledger.Captured >= end || sc.divergent })
}

// sample covers positions by sequence marks, and ends the sessions that draw values where
// another region leads.
func (sc *sidecar) sample(t *task) {
	l, dir := &sc.ledger, sc.directory()
	cover := func(upTo uint64) {
		l.Coverage(0).Covered = max(l.Coverage(0).Covered, upTo)
		sc.confirm()
	}
	for {
		due := t.awaitFor(100*time.Millisecond, func() bool { return l.SampleDue(l.Coverage(0)) && dir.Decided() })
		upTo, scope := l.Arrivals, dir.Scope()
		if !due && (!l.Coverage(0).Needed || len(scope.Led) == 0) {
			continue
		}
		if scope.Follows {
			sc.query(t, "")
			sc.db.endDraws(scope.Elsewhere)
			if len(scope.Led) == 0 {
				cover(upTo)
				t.sleep(20 * time.Millisecond)
				continue
			}
		}
		l.Sampling = upTo
		sc.query(t, "")
		if scope.Tracker == nil || !dir.Within(scope) {
			continue
		}
		sample := dir.SampleOf(sc.db.sample(sc.r.h.wall()), scope.Led)
		if marks := dir.MarksByLog(scope.Tracker.Need(sample)); len(marks) > 0 {
			sc.r.c.reach(sc.r, "marking")
			refused := slices.ContainsFunc(scope.Led, func(led placement.Tenure[*shard]) bool {
				own := marks[led.Log]
				return len(own) > 0 && led.Log.propose(t, led.Term, entry.Payload{Type: entry.TypeMarks, Marks: own}, nil) != nil
			})
			if refused {
				t.await(func() bool { return !placement.Held(scope.Led) })
				continue
			}
			covered := func() bool { return sc.marks.Tracker == scope.Tracker && scope.Tracker.Covered(sample) }
			if t.await(func() bool { return covered() || !dir.Within(scope) }); !covered() {
				continue
			}
		}
		if sc.marks.Tracker == scope.Tracker && !scope.Partial {
			cover(upTo)
		}
	}
}

// replay applies the entries of other incarnations.
func (s *shard) replay(t *task) {
	sc, db, c := s.sc, s.sc.db, s.sc.r.c
	dir := sc.directory()
	for {
		t.await(func() bool { return s.learned > s.applied })
		t.sleep(c.w.random(c.plan.replayRest))
		entries := s.read(s.applied+1, s.learned)
		var nextBatch paxosgroup.Slot
		for i, d := range entries {
			if c.plan.further > 0 && s.index == mainShard && d.Slot >= nextBatch {
				nextBatch = s.replayFurther(t, entries[i:])
			}
			if d.Verdict != paxosgroup.Effective || d.Entry.Kind != paxosgroup.KindData {
				s.applied = d.Slot
				continue
			}
			p := mustDecode(d)
			if p.Type.IsRunning() || p.Type == entry.TypeFragment {
				if s.applied = d.Slot; p.Type == entry.TypePiece && s.settled {
					c.reach(sc.r, "piece passed")
				}
				continue
			}
			var x *shard
			if p.Type == entry.TypePlacement {
				x = sc.shards[p.Placement.Number-1]
				if p.Placement.Step.MovesShard() {
					t.await(func() bool { return dir.MayApply(s, x, p.Placement) })
				} else if s.index != mainShard && d.Entry.Incarnation != db.incarnation {
					s.awaitMain(t, p.Placement)
				}
			}
			if d.Entry.Incarnation == db.incarnation || x != nil && s.index != mainShard {
				s.applied = d.Slot
				continue
			}
			if t.await(func() bool { return !db.reader[s.index] || dir.WritersWait(s, dir.MainAwaited()) }); db.reader[s.index] {
				db.reader[s.index] = false
				c.check.did["readers ended for writers"]++
			}
			if p.Type == entry.TypeTransaction && !c.quiet && c.check.transactionOf(p).replay > 0 {
				t.sleep(c.check.transactionOf(p).replay)
			}
			t.await(func() bool { return s.settled })
			if p.Header.Database != 0 {
				s.applied = d.Slot
				continue
			}
			switch p.Type {
			case entry.TypePlacement:
				if p.Placement.Step == entry.Joined {
					x.replayJoin(d.Slot)
				} else {
					x.record()
				}
			case entry.TypeMarks:
				db.applyMarks(p.Marks)
			default:
				if c.plan.pieces {
					s.assemble(d)
				}
				if c.check.transactionOf(p).unfit && d.Slot > db.image[s.index] {
					db.stoppedAt[s.index] = d.Slot
					sc.stepAside(t, role.Shortfall, "replay stopped")
				}
				db.apply(c.check.transactionOf(p))
			}
			db.progress[s.index], s.applied = d.Slot, d.Slot
		}
	}
}

// record records the shard's placement in the database.
func (s *shard) record() {
	s.sc.db.place(s.index, s.placed.Decided, s.placed.Joins.Except(s.schemas))
	s.recorded = s.placed.Decided
}

// freshRead is a linearizable read of all shards.
func (sc *sidecar) freshRead(t *task) {
	check := sc.r.c.check
	before, void := check.acknowledged, check.voidCommits(sc.db)
	_ = t.unless(t.deadline(3*time.Second), func() error { // a read may fail
		index, err := sc.shards[mainShard].readIndex(t)
		if err != nil {
			return err
		}
		var targets []placement.ReadTarget[*shard]
		t.await(func() bool {
			targets = sc.directory().ReadTargets(index)
			return targets != nil
		})
		for i := 1; i < len(targets); i++ {
			if targets[i].Slot, err = targets[i].Log.readIndex(t); err != nil {
				return err
			}
		}
		t.await(func() bool {
			return sc.session != nil && !sc.divergent && !slices.ContainsFunc(targets, func(t placement.ReadTarget[*shard]) bool { return !t.Reached() })
		})
		if !sc.db.blocked && !sc.db.down {
			check.read(sc.db, before)
			if sc.directory().Decided() { // until then the gateway shows nothing
				check.served(sc.db, void)
			}
		}
		return nil
	})
}

func (s *shard) readIndex(t *task) (slot paxosgroup.Slot, err error) {
	answered := false
	s.sc.r.h.turn(func(now paxosgroup.Instant) {
		busy := s.group().ReadIndex(now, func(at paxosgroup.Slot, failed error) { slot, err, answered = at, failed, true })
		if busy != nil {
			err, answered = busy, true
		}
	})
	t.await(func() bool { return answered })
	return slot, err
}
