package sim

import (
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// In most runs each shard keeps the schema with its own index. Here the operator changes that.

// redefine has main's leader give a shard other schemas: any of those beside public, or none.
// It is asked whether or not that is allowed.
func (c *cluster) redefine(t *task, index int) {
	main := c.leader(mainShard)
	if main == nil {
		return
	}
	schemas := slices.DeleteFunc(slices.Clone(shardSchema[1:]), func(string) bool { return c.w.rng.IntN(2) == 0 })
	main.ask(func(t *task, ballot paxosgroup.Ballot) { main.redefine(t, main.sc.shards[index], schemas, ballot) })
	t.sleep(c.w.random(100 * time.Millisecond))
}

// redefine is catalog.Redefine with its caller.
func (s *shard) redefine(t *task, x *shard, schemas []string, ballot paxosgroup.Ballot) {
	sc, db := s.sc, s.sc.db
	if sc.directory().MayRedefine(x, schemas) != nil {
		sc.r.c.check.did["changes refused"]++
		return
	}
	changes := func(schema int) bool {
		return slices.Contains(schemas, shardSchema[schema]) != (db.owner[schema] == x.index)
	}
	for schema := 1; schema < shardCount; schema++ {
		if changes(schema) {
			db.locked[schema] = true
			defer func() { db.locked[schema] = false }()
		}
	}
	writes := func(tx *transaction) bool { return tx.log != noLog && db.locked[tx.shard] }
	if !t.awaitFor(closeWait, func() bool { return !slices.ContainsFunc(db.sessions, writes) }) {
		return
	}
	before := x.placed.Decided
	p := &entry.Placement{Shard: shardNames[x.index], Number: uint32(x.account.Group), Step: entry.Changed, Schemas: schemas}
	if len(schemas) == 0 {
		p.Step = entry.Dropped
	}
	err := t.unless(t.deadline(drainWithin), func() error {
		return s.proposePlacement(t, ballot, p, func() bool { return x.placed.Decided > before })
	})
	if err != nil {
		s.resign()
		return
	}
	sc.query(t, "")
	x.record()
}

// own records that a shard has exactly these schemas. Those that it had besides belong to main.
func own(owner *[schemaCount]int, shard int, schemas []string) {
	for schema := 1; schema < shardCount; schema++ {
		if slices.Contains(schemas, shardSchema[schema]) {
			owner[schema] = shard
		} else if owner[schema] == shard {
			owner[schema] = mainShard
		}
	}
}

// redefined checks an effective change of a shard's schemas.
func (c *shardCheck) redefined(shard int, p *entry.Placement) {
	before := c.owner
	own(&c.owner, shard, p.Schemas)
	for schema, from := range before {
		to := c.owner[schema]
		if from != to && (c.log[from] != mainShard || c.log[to] != mainShard) {
			c.w.fail("two writers: schema %s goes from shard %s to %s outside of main's log", shardSchema[schema], shardNames[from], shardNames[to])
		}
		if from != to && to != mainShard && to != schema {
			c.did["schemas moved between shards"]++
		}
	}
}
