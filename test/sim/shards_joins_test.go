package sim

import (
	"errors"
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/replication/sequence"
	"quorate/sidecar/cluster/placement"
)

// In runs with joins, the operator gives schemas of main to shards that are apart. The steps follow sidecar/shard/definitions.go.

// joinPoints are the steps of a join at which a fault can strike.
var joinPoints = []string{
	"join: close the gate", "join: drain", "join: release sequences", "join: propose", "joined proposed", "joined effective", "record the join",
	"admit: advance sequences", "admit: propose", "admitted proposed", "admitted effective", "open the joined tables",
}

func withJoins(p *shardPlan) {
	p.joins, p.length, p.faultEvery = true, 12*time.Second, 2*time.Second
	p.favourite = joinPoints[(int(p.networkMax/ms)+int(p.queryMax/ms)+int(p.replayRest/ms)+len(p.favourite))%len(joinPoints)]
}

// arrival is a row of quorate.joining. The zero value stands for none.
type arrival struct {
	shard int
	slot  paxosgroup.Slot // 0 while the join is only proposed
}

// workTowardJoin lets the schema of the second shard join the first one, or makes the next step that this needs.
func (c *cluster) workTowardJoin(t *task) {
	const target, schema = 1, 2
	main := c.leader(mainShard)
	if main == nil {
		return
	}
	dir, x := main.sc.directory(), main.sc.shards[target]
	redefine := func(of *shard, schemas []string) {
		main.ask(func(t *task, ballot paxosgroup.Ballot) { main.redefine(t, of, schemas, ballot) })
	}
	switch has := dir.ShardOf(shardSchema[schema]); {
	case has != main && has.placed.Apart:
		c.moveShard(t, has.index)
	case has != main:
		redefine(has, slices.DeleteFunc(slices.Clone(has.schemas), func(s string) bool { return s == shardSchema[schema] }))
	case len(x.schemas) == 0:
		redefine(x, shardSchema[target:target+1])
	case !x.placed.Apart:
		c.moveShard(t, target)
	default:
		main.ask(func(t *task, ballot paxosgroup.Ballot) { main.letJoin(t, x, schema, ballot) })
		t.sleep(c.w.random(time.Second))
	}
}

func (s *shard) letJoin(t *task, x *shard, schema int, ballot paxosgroup.Ballot) {
	sc, db, dir := s.sc, s.sc.db, s.sc.directory()
	schemas, before := shardSchema[schema:schema+1], x.placed.Joins.Last()
	if dir.MayJoin(x, schemas) != nil {
		return
	}
	late := t.deadline(drainWithin)
	recovery, err := placement.Joining().Run(func(step placement.Step) (err error) {
		defer t.catchKill(&err)
		return t.unless(late, func() error {
			sc.query(t, "join: "+step.String())
			switch step {
			case placement.CloseGate:
				return db.closeSchema(t, schema, x.index)
			case placement.Drain:
				s.drain(t)
			case placement.ReleaseSequences:
				dir.ReleaseSchemas(schemas, ballot)
				until := sc.ledger.WantSample(0)
				t.await(func() bool { return sc.ledger.Sampled(until, 0) })
			case placement.Propose:
				p := &entry.Placement{Shard: shardNames[x.index], Number: uint32(x.account.Group), Step: entry.Joined, Schemas: schemas, Refers: sc.r.c.plan.refers}
				return s.proposePlacement(t, ballot, p, func() bool { return x.placed.Joins.Last() > before })
			}
			return nil
		})
	})
	switch {
	case sc.life != sc.r.h.life:
	case recovery == placement.Resign:
		sc.r.c.check.did["joins in doubt"]++
		s.joinInDoubt = ballot
		s.resign()
	case err != nil:
		dir.ReleaseSchemas(nil, ballot)
	}
	if t.exitIfKilled(); err == nil {
		sc.query(t, "record the join")
		x.recordJoins(x.placed.Joins.After(x.joined))
	}
}

// closeSchema is catalog.CloseSchemas.
func (db *database) closeSchema(t *task, schema, shard int) error {
	db.locked[schema] = true
	defer func() { db.locked[schema] = false }()
	writes := func(tx *transaction) bool { return tx.log != noLog && tx.shard == schema }
	if !t.awaitFor(closeWait, func() bool { return !slices.ContainsFunc(db.sessions, writes) }) {
		return errors.New("a transaction stays open")
	}
	if head := db.head[schema]; head != nil && head.joined {
		return errors.New("something ties the schema to main")
	}
	db.joining[schema] = arrival{shard: shard}
	return nil
}

func schemaIndex(j placement.Join) int { return slices.Index(shardSchema[:], j.Schemas[0]) }

// recordJoins is quorate.join_shard.
func (s *shard) recordJoins(joins placement.Joins) {
	db := s.sc.db
	for _, j := range joins {
		if schema := schemaIndex(j); db.decided[s.index] == s.placed.Decided && db.owner[schema] != s.index {
			db.owner[schema], db.joining[schema] = s.index, arrival{s.index, j.Slot}
		}
		s.joined = max(s.joined, j.Slot)
	}
}

// replayJoin applies another region's entry Joined.
func (s *shard) replayJoin(slot paxosgroup.Slot) {
	if s.recorded >= s.placed.Decided {
		s.recordJoins(s.placed.Joins.Between(s.joined, slot))
	}
}

// readJoins finds out at the beginning of a session how far the database has followed the joins.
func (s *shard) readJoins() {
	db := s.sc.db
	s.joined, s.admitted = 0, 0
	for _, j := range s.placed.Joins {
		if schema := schemaIndex(j); s.recorded >= s.placed.Decided && db.owner[schema] == s.index {
			if s.joined = j.Slot; db.joining[schema] == (arrival{}) {
				s.admitted = j.Slot
			}
		}
	}
}

// recordMissing records the placements and the joins that replay has passed, and the database lacks.
func (sc *sidecar) recordMissing() {
	for _, x := range sc.directory().Unrecorded() {
		x.record()
	}
	for _, x := range sc.shards[1:] {
		x.recordJoins(sc.directory().ToRecord(x))
	}
}

// joinsPending reports whether tendJoins has something to look at.
func (s *shard) joinsPending() bool {
	if s.index == mainShard {
		return slices.ContainsFunc(s.sc.db.joining[:], func(a arrival) bool { return a.shard != mainShard && a.slot == 0 })
	}
	return len(s.placed.Joins.After(min(s.admitted, s.placed.Admitted))) > 0
}

// tendJoins does what is left of joins between the other steps of the role loop.
func (s *shard) tendJoins(t *task) {
	leads := s.open && !s.proposing.IsZero()
	switch {
	case !leads && !s.settled:
	case s.index == mainShard:
		s.cancelJoins(t)
	default:
		s.admitJoins(t, leads, s.proposing)
	}
}

func (s *shard) cancelJoins(t *task) {
	sc := s.sc
	var logged []string
	for _, x := range sc.shards[1:] {
		logged = append(logged, x.placed.Joins.After(x.joined).Schemas()...)
	}
	if !s.joinInDoubt.IsZero() && s.joinInDoubt == s.ballot() {
		return
	}
	sc.query(t, "")
	for schema, a := range sc.db.joining {
		if a.shard != mainShard && a.slot == 0 && !slices.Contains(logged, shardSchema[schema]) {
			sc.r.c.check.did["joins cancelled"]++
			sc.db.joining[schema] = arrival{}
		}
	}
}

func (s *shard) admitJoins(t *task, leads bool, ballot paxosgroup.Ballot) {
	sc, db, dir := s.sc, s.sc.db, s.sc.directory()
	sc.query(t, "")
	sc.recordMissing()
	due := dir.ToAdmit(s, leads)
	if len(due) == 0 {
		return
	}
	if leads {
		_, err := placement.Admission().Run(func(step placement.Step) error {
			sc.query(t, "admit: "+step.String())
			if step == placement.AdvanceSequences {
				db.advanceSequences(sequence.Schemas{Only: due.Schemas()})
				db.endDraws(sequence.Schemas{Only: due.Schemas()})
				return nil
			}
			p := &entry.Placement{Shard: shardNames[s.index], Number: uint32(s.account.Group), Step: entry.Admitted, After: uint64(due.Last()), Schemas: due.Schemas()}
			return t.unless(t.deadline(drainWithin), func() error {
				return s.proposePlacement(t, ballot, p, func() bool { return s.placed.Admitted >= due.Last() })
			})
		})
		if err != nil {
			return
		}
		dir.Admit(due)
		sc.ledger.NoteDraw(0)
	}
	s.admitted = due.Last()
	sc.query(t, "open the joined tables")
	for schema, a := range db.joining {
		if a.shard == s.index && a.slot != 0 && a.slot <= due.Last() {
			db.joining[schema] = arrival{}
		}
	}
}

// joinedIn checks an effective entry Joined. No log orders the schema until the shard's has admitted it, or the shard is folded.
func (c *shardCheck) joinedIn(shard int, slot paxosgroup.Slot, p *entry.Placement) {
	schema := slices.Index(shardSchema[:], p.Schemas[0])
	if c.owner[schema] != mainShard || c.log[shard] == mainShard {
		c.w.fail("schema %s of shard %s joins %s, whose log is %d", p.Schemas[0], shardNames[c.owner[schema]], p.Shard, c.log[shard])
	}
	if head := c.head[schema]; head != nil && head.joined {
		c.w.fail("schema %s joins a shard with a foreign key from main", p.Schemas[0])
	}
	c.owner[schema], c.arriving[schema] = shard, slot
}

// admittedUpTo ends the joins of a shard up to a slot of main's log.
func (c *shardCheck) admittedUpTo(shard int, through paxosgroup.Slot) {
	for schema, slot := range c.arriving {
		if c.owner[schema] == shard && slot <= through {
			c.arriving[schema] = 0
		}
	}
}

// logOf returns the log that may order the commits and the marks of a schema.
func (c *shardCheck) logOf(schema int) int {
	if c.arriving[schema] != 0 {
		return noLog
	}
	return c.log[c.owner[schema]]
}
