package sim

import (
	"slices"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/test/skip"
)

// A server has up to two further databases. The model keeps the content of each like one more schema, behind those
// of the shards. That schema has no sequence and always belongs to main.
const (
	furtherMax    = 2
	databaseCount = 1 + furtherMax
	schemaCount   = shardCount + furtherMax
)

func databaseOf(schema int) entry.Database { return entry.Database(max(0, schema-shardCount+1)) }
func schemaOf(further entry.Database) int  { return shardCount + int(further) - 1 }

// databasePoints are the points that only runs with further databases reach.
var databasePoints = []string{"held behind a stream", "released", "between databases"}

func withDatabases(p *shardPlan) { p.further = furtherMax }

// drawDatabases completes a plan that has further databases.
func (p *shardPlan) drawDatabases(w *world) {
	p.streamLag = []time.Duration{5 * ms, 50 * ms, 300 * ms}[w.rng.IntN(3)]
	if p.favourite == "" && w.rng.IntN(2) == 0 {
		p.favourite = databasePoints[w.rng.IntN(len(databasePoints))]
	}
}

// anySchema returns a shard's schema or a further database.
func (c *cluster) anySchema() int { return c.w.rng.IntN(shardCount + c.plan.further) }

// saveSlot has a server save the position of one replication slot, so that its slots differ after a crash.
func (c *cluster) saveSlot() {
	db, id := c.anyRegion().db, 0
	if c.plan.further > 0 {
		id = c.w.rng.IntN(1 + c.plan.further)
	}
	db.savedSlot[id] = db.slot[id]
}

// replayFurther begins a batch as database.Replay does: each further database commits its part, without the entries
// that it has. The batch ends before the next placement. It returns the first slot behind the batch, and leaves the
// first database's part to the caller.
func (s *shard) replayFurther(t *task, entries []paxosgroup.Delivered) (behind paxosgroup.Slot) {
	sc, db, c := s.sc, s.sc.db, s.sc.r.c
	var parts [databaseCount][]paxosgroup.Delivered
	for _, d := range entries {
		if d.Verdict == paxosgroup.Effective && d.Entry.Kind == paxosgroup.KindData {
			if entry.IsPlacement(d.Entry.Payload) {
				break
			}
			if id := entry.DatabaseOf(d.Entry.Payload); d.Entry.Incarnation != db.incarnation {
				parts[id] = append(parts[id], d)
			}
		}
		behind = d.Slot + 1
	}
	for _, i := range c.w.rng.Perm(c.plan.further) {
		id := 1 + i
		part := slices.DeleteFunc(parts[id], func(d paxosgroup.Delivered) bool { return d.Slot <= db.origin[id] })
		c.check.did["entries that a database had"] += len(parts[id]) - len(part)
		if len(part) == 0 {
			continue
		}
		t.await(func() bool { return s.settled })
		for _, d := range part {
			db.apply(c.check.transactionOf(mustDecode(d)))
			db.origin[id] = d.Slot
		}
		sc.query(t, "between databases")
	}
	return behind
}

// TestDatabasesUnderFaults is TestShardsUnderFaults with further databases: see doc.go.
func TestDatabasesUnderFaults(t *testing.T) {
	n := 60
	if skip.Brief() {
		n = 6
	}
	n, total := runShardSeeds(t, n, withDatabases)
	if t.Failed() || n < 60 || !*simCover {
		return
	}
	want := []string{
		"commits in further databases", "commits undone in further databases", "entries that a database had",
		"streams broken", "streams joined", "streams begun before the first", "streams begun behind the first",
	}
	for _, point := range databasePoints {
		want = append(want, "fault at "+point)
	}
	for _, k := range want {
		if total[k] == 0 {
			t.Errorf("no run had any %q: the simulator does not exercise it", k)
		}
	}
}
