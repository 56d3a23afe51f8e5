package sim

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// shardCheck watches the logs and the clients from outside. It calls none of the packages that
// it checks.
type shardCheck struct {
	w   *world
	did map[string]int

	transactions []*transaction
	databases    map[paxosgroup.Incarnation]*database
	adoption     *adoption // the last one
	mayLose      int       // regions
	logsCheck

	// By shard.
	given  [shardCount]map[int64]*transaction
	openAt [shardCount]time.Duration // when some gate was last seen open

	// By schema.
	head         [schemaCount]*transaction // the last effective commit
	acknowledged [schemaCount]*transaction // the newest
	owner        [schemaCount]int
}

// logsCheck is what shardCheck knows of the logs. An adoption begins new ones.
type logsCheck struct {
	// By shard.
	log  [shardCount]int // which may order its commits; noLog between two
	mark [shardCount]int64

	decided  [schemaCount]paxosgroup.Slot // by schema: the last fold or unfold in main's log
	arriving [schemaCount]paxosgroup.Slot // by schema: its join, until that is admitted

	// By log.
	seen     [shardCount]int // slots
	openings [shardCount][]paxosgroup.Delivered
	last     [shardCount][schemaCount]*transaction // effective commit of each schema
	running  [shardCount]map[uint64]bool           // the attempts that have pieces and no end
}

func newLogsCheck() (c logsCheck) {
	for log := range c.running {
		c.running[log] = map[uint64]bool{}
	}
	return c
}

func newShardCheck(w *world) *shardCheck {
	c := &shardCheck{w: w, did: map[string]int{}, databases: map[paxosgroup.Incarnation]*database{}, logsCheck: newLogsCheck(), owner: [schemaCount]int{0, 1, 2}}
	for shard := range c.given {
		c.given[shard] = map[int64]*transaction{}
	}
	return c
}

// trace prints an event of a seed that is replayed.
func (c *shardCheck) trace(format string, args ...any) {
	if *simSeed != 0 && testing.Verbose() {
		fmt.Printf("%10.6f %s\n", c.w.now.Seconds(), fmt.Sprintf(format, args...))
	}
}

func (c *shardCheck) transactionOf(p entry.Payload) *transaction {
	return c.transactions[p.Header.CommitTime.UnixMicro()]
}

// observe checks the entries that have become effective in any region.
func (c *shardCheck) observe() {
	for log, g := range c.w.groups {
		for ; c.seen[log] < len(g.log); c.seen[log]++ {
			switch d := g.log[c.seen[log]]; {
			case d.Verdict != paxosgroup.Effective:
			case d.Entry.Kind == paxosgroup.KindOpening:
				c.trace("%s opens term %v of %s in slot %d", d.Entry.Region, d.Entry.Term, shardNames[log], d.Slot)
				c.opens(log, d)
				if len(c.running[log]) > 0 {
					c.did["pieces at a term's end"]++
					clear(c.running[log])
				}
			case d.Entry.Kind == paxosgroup.KindData:
				switch p := mustDecode(d); p.Type {
				case entry.TypePlacement:
					c.placed(log, d.Slot, p.Placement)
				case entry.TypeMarks:
					c.marked(log, p.Marks)
				default:
					if c.inParts(log, p); p.Type.IsCommit() {
						c.committed(log, d, c.transactionOf(p))
					}
				}
			}
		}
	}
}

func mustDecode(d paxosgroup.Delivered) entry.Payload {
	p, err := entry.Decode(d.Entry.Payload)
	if err != nil {
		panic(err)
	}
	return p
}

func (c *shardCheck) placed(log int, slot paxosgroup.Slot, p *entry.Placement) {
	shard := int(p.Number) - 1
	c.trace("shard %s is %s", p.Shard, p.Step)
	for schema, owner := range c.owner {
		if log == mainShard && owner == shard && p.Step.MovesShard() {
			c.decided[schema] = slot
		}
	}
	c.did["entry "+string(p.Step)]++
	if len(c.running[log]) > 0 {
		c.did["pieces at entry "+string(p.Step)]++
	}
	switch p.Step {
	case entry.Apart:
		for schema, head := range c.head {
			if c.owner[schema] == shard && head != nil && head.joined {
				c.w.fail("shard %s is unfolded with a foreign key to main", p.Shard)
			}
		}
		c.log[shard] = noLog
	case entry.Changed, entry.Dropped:
		c.redefined(shard, p)
	case entry.Closed:
		c.log[shard] = noLog
	case entry.Opened:
		c.enter(shard, shard)
	case entry.Folded:
		c.enter(shard, mainShard)
		c.admittedUpTo(shard, slot)
	case entry.Joined:
		c.joinedIn(shard, slot, p)
	case entry.Admitted:
		c.admittedUpTo(shard, paxosgroup.Slot(p.After))
	}
}

func (c *shardCheck) enter(shard, log int) {
	if have := c.log[shard]; have != noLog && have != log {
		c.w.fail("two writers: the log of %s takes shard %s, which is still in the log of %s", shardNames[log], shardNames[shard], shardNames[have])
	}
	c.log[shard] = log
}

func (c *shardCheck) marked(log int, marks []entry.Mark) {
	for _, m := range marks {
		shard := slices.Index(shardSchema[:], m.Schema)
		c.trace("mark %d of %s in the log of %s", m.Value, m.Schema, shardNames[log])
		c.did["marks"]++
		if c.logOf(shard) != log {
			c.w.fail("the log of %s has a mark of shard %s, which it does not order", shardNames[log], shardNames[shard])
		}
		if m.Value < c.mark[shard] {
			c.w.fail("the mark of shard %s goes back from %d to %d", shardNames[shard], c.mark[shard], m.Value)
		}
		c.mark[shard] = m.Value
	}
}

func (c *shardCheck) markApplied(db *database, shard int, value int64) {
	if value < db.lastMark[shard] {
		c.w.fail("r%d sets the sequence of shard %s back from mark %d to %d", db.region, shardNames[shard], db.lastMark[shard], value)
	}
}

func (c *shardCheck) committed(log int, d paxosgroup.Delivered, t *transaction) {
	c.trace("%v is effective in slot %d of %s", t, d.Slot, shardNames[log])
	switch {
	case t.effective:
		c.w.fail("%v is effective twice", t)
	case t.mixed:
		c.w.fail("%v is effective, and its database had diverged", t)
	case t.undone:
		c.w.fail("%v is effective after it was undone", t)
	case c.logOf(t.shard) != log:
		c.w.fail("two writers: %v is effective in the log of %s, which does not order that shard", t, shardNames[log])
	case t.parent != nil && !t.parent.effective:
		c.w.fail("%v is effective before its parent, %v", t, t.parent)
	case c.never(t):
		c.w.fail("%v is effective after its outcome was never", t)
	case t.prev != c.head[t.shard]:
		c.w.fail("two writers: %v follows %v in its database, and %v in the log", t, t.prev, c.head[t.shard])
	}
	t.effective, t.slot, c.head[t.shard], c.last[log][t.shard] = true, d.Slot, t, t
	c.did["commits"]++
	c.give(t)
	switch {
	case log != mainShard:
		c.did["commits apart"]++
	case t.database() != 0:
		c.did["commits in further databases"]++
	case t.shard != mainShard:
		c.did["commits folded"]++
	}
}

// never is the rule of quorate.outcome for a transaction that is in no log: another incarnation has
// opened a term in the log that the transaction's id names, after the slot that the id names. An adoption
// makes the outcome unknown, but a client may have asked before.
func (c *shardCheck) never(t *transaction) bool {
	if t.adoption != c.adoption {
		return t.neverBefore
	}
	return slices.ContainsFunc(c.openings[t.log], func(d paxosgroup.Delivered) bool {
		return d.Slot > t.named && d.Entry.Incarnation != t.db.incarnation
	})
}

// give records that a transaction's sequence values are in use.
func (c *shardCheck) give(t *transaction) {
	for value := t.first; value <= t.last; value++ {
		if other := c.given[t.shard][value]; other != nil {
			c.w.fail("sequence value %d is given to %v and to %v", value, other, t)
		}
		c.given[t.shard][value] = t
	}
}

// acknowledge is called when a COMMIT returns success.
func (c *shardCheck) acknowledge(t *transaction) {
	c.observe()
	c.trace("%v is confirmed", t)
	t.acknowledged = true
	switch {
	case t.log == noLog:
		c.did["values without a commit"]++
		c.give(t)
	case !t.effective:
		c.w.fail("%v is confirmed, and is not effective", t)
	default:
		c.acknowledged[t.shard] = t
		c.durable(t)
	}
}

// replayed checks that replay finds the state that the leader found. The exception is a local commit
// that is in no log, and whose shard has changed logs since: the log in which it was made no longer
// counts it. Such a database must be replaced before any of its commits is effective.
func (c *shardCheck) replayed(db *database, t *transaction) {
	switch head := db.head[t.shard]; {
	case head == t.prev:
	case head != nil && head.db == db && !head.effective && head.placed < c.decided[t.shard]:
		c.trace("r%d applies %v on top of %v", db.region, t, head)
		db.mixed = true
		c.did["replays on top of a divergent commit"]++
	default:
		c.w.fail("r%d applies %v to %v, not to %v", db.region, t, head, t.prev)
	}
}

// follows is called when a region has settled as a follower of a log.
func (c *shardCheck) follows(db *database, log int) {
	if shard := slices.Index(db.gate[:], log); shard >= 0 {
		c.w.fail("two writers: r%d follows the log of %s, and its gate of shard %s is open for that log", db.region, shardNames[log], shardNames[shard])
	}
}

func (c *shardCheck) undo(t *transaction) {
	if t.effective {
		c.w.fail("%v is undone, although its outcome is committed", t)
	} else if !c.never(t) {
		c.w.fail("%v is undone, although it may still become effective", t)
	}
	c.trace("%v is undone", t)
	t.undone = true
	c.did["commits undone"]++
	if t.database() != 0 {
		c.did["commits undone in further databases"]++
	}
}

// read checks a linearizable read, given what was acknowledged when it began.
func (c *shardCheck) read(db *database, before [schemaCount]*transaction) {
	c.did["reads"]++
	for shard, t := range before {
		if !db.visible(shard).contains(t) {
			c.w.fail("a linearizable read in r%d misses %v", db.region, t)
		}
	}
}

// pauseMax bounds how long a move may stop a shard's writes in a run without faults. Readers and slow
// entries hold up replay for much longer.
const pauseMax = 1500 * time.Millisecond

func (c *shardCheck) pauses(dbs []*database) {
	for shard, at := range c.openAt {
		if slices.ContainsFunc(dbs, func(db *database) bool { return db.gate[shard] != noLog }) {
			c.openAt[shard] = c.w.now
		} else if at > 0 && c.w.now-at > pauseMax {
			c.w.fail("no region has taken the writes of shard %s for %v, although nothing has failed", shardNames[shard], pauseMax)
		}
	}
}

// someSource checks that a database without divergent commits is left. The others are repaired
// with its rows.
func (c *shardCheck) someSource(dbs []*database) {
	if !slices.ContainsFunc(dbs, func(db *database) bool { return !slices.ContainsFunc(db.wal, c.isVoid) }) {
		c.w.fail("every database is divergent, so none can be repaired")
	}
}

// outcomes checks, once all is quiet, that each commit is effective or has the outcome never. Only
// a database that was replaced may have taken the answer with it.
func (c *shardCheck) outcomes(dbs []*database) {
	for _, t := range c.transactions {
		switch {
		case t.end == 0 || t.log == noLog || t.effective:
		case c.never(t):
			c.did["outcomes never"]++
		case slices.Contains(dbs, t.db):
			c.w.fail("%v has no outcome", t)
		}
	}
}
