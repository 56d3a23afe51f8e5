package sim

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/placement"
	"quorate/test/skip"
)

// shardPlan is what a seed decides before its run begins.
type shardPlan struct {
	calm       bool // no faults, but readers and slow entries: moves must not stop writes for long
	length     time.Duration
	networkMax time.Duration
	queryMax   time.Duration // a statement usually takes no longer
	stall      time.Duration // what a statement at a point takes at times
	replayRest time.Duration // most time between two batches of replay
	saveEvery  time.Duration // the position of a replication slot

	writeEvery time.Duration // a region that is deposed while idle needs no repair, and takes other paths
	readEvery  time.Duration
	aimEvery   int // clients come at one of so many points

	redefines bool // the operator moves schemas between shards, and drops shards
	joins     bool // the operator lets schemas join shards that are apart
	refers    bool // the shards have foreign keys to main

	further   int           // databases beside the first
	streamLag time.Duration // how long the stream of one database stands still at times

	pieces       bool          // transactions have content, and are sent while they run; not with further databases
	statementMax time.Duration // between two statements of such a transaction
	heldMax      int           // changes at which the server sends a block

	faults     []string // the kinds; empty: all
	faultEvery time.Duration
	faultLasts time.Duration
	favourite  string // if set, the only point at which faults are aimed
	blackouts  bool   // the only fault is that all regions are cut off at once; some database must survive it

	outages outagePlan // not with further databases or pieces

	watch func(*world, map[string]int) // as in plan
}

func drawShardPlan(w *world, seed uint64) shardPlan {
	oneOf := func(ds ...time.Duration) time.Duration { return ds[w.rng.IntN(len(ds))] * time.Millisecond }
	p := shardPlan{
		calm: seed%10 == 5, length: 6 * time.Second, networkMax: oneOf(1, 8, 25),
		queryMax: oneOf(1, 3, 8), stall: oneOf(0, 0, 300), replayRest: oneOf(2, 20, 60), saveEvery: oneOf(500, 5000),
		writeEvery: oneOf(50, 50, 600), readEvery: 300 * time.Millisecond, aimEvery: 4,
		faultEvery: oneOf(1000, 2000, 4000), faultLasts: 1500 * time.Millisecond,
	}
	if seed%3 == 0 {
		p.favourite = points[seed/3%uint64(len(points))]
	}
	return p
}

// narrowPlans steer runs toward orders of events that few seeds reach by chance.
var narrowPlans = map[string]func(*shardPlan){
	"readers_and_slow_entries": func(p *shardPlan) { p.calm = true },
	"interrupted_promotion": func(p *shardPlan) {
		p.favourite, p.faults = "captured in a promotion", []string{"connection lost", "leader resigned", "database crashed"}
		p.networkMax, p.queryMax, p.stall, p.aimEvery, p.faultEvery, p.faultLasts = 25*ms, 8*ms, 100*ms, 1, 500*ms, 200*ms
	},
	"deposed_while_idle": func(p *shardPlan) {
		p.favourite, p.faults = "opened effective", []string{"region cut off"}
		p.stall, p.writeEvery, p.aimEvery, p.faultEvery, p.faultLasts, p.length = 0, time.Minute, 1000, 3*time.Second, 3*time.Second, 20*time.Second
		p.readEvery = time.Minute
	},
	"restart_after_a_fold": func(p *shardPlan) {
		p.favourite, p.faults = "closed proposed", []string{"power failure"}
		p.stall, p.writeEvery, p.saveEvery, p.networkMax, p.faultEvery = 0, 30*ms, time.Minute, 25*ms, 2*time.Second
	},
	"reads_during_moves": func(p *shardPlan) {
		p.faults, p.faultLasts = []string{"link cut one way"}, 200*ms
		p.stall, p.writeEvery, p.readEvery, p.replayRest, p.networkMax, p.queryMax = 0, 30*ms, 30*ms, 150*ms, 25*ms, ms
	},
	"deposed_beside_a_busy_shard": func(p *shardPlan) {
		p.faults, p.faultEvery = []string{"leader resigned"}, 300*ms
		p.stall, p.writeEvery, p.networkMax, p.queryMax = 0, 80*ms, 40*ms, ms/10
	},
	"schemas_move": func(p *shardPlan) {
		p.redefines, p.length, p.faultEvery = true, 12*time.Second, 3*time.Second
		if p.favourite != "" {
			p.favourite = []string{"changed proposed", "changed effective", "dropped proposed", "dropped effective"}[len(p.favourite)%4]
		}
	},
	"schemas_join":     withJoins,
	"children_of_main": withKeys,
	"children_join":    func(p *shardPlan) { withJoins(p); withKeys(p) },
	"all_leases_end": func(p *shardPlan) {
		p.blackouts, p.stall, p.writeEvery, p.readEvery, p.networkMax, p.length = true, 0, 80*ms, time.Minute, 40*ms, 15*time.Second
	},
	"slow_start": func(p *shardPlan) {
		p.faults, p.faultEvery = []string{"connection lost"}, 600*ms
		p.stall, p.writeEvery, p.aimEvery = 600*ms, 30*ms, 1
	},
}

// cluster is a run with three shards. It plays the clients, the operator and the faults.
type cluster struct {
	w         *world
	plan      shardPlan
	check     *shardCheck
	regions   []*region
	databases int // counts incarnations
	actors    scheduler
	trap      string // a fault strikes the region that reaches this point next
	quiet     bool   // the faults and the load have ended
}

// points are the steps at which a fault can strike.
var points = func() []string {
	points := []string{
		"stream", "captured", "captured in a promotion", "marking", "block clients", "settling", "follow marks", "promoting", "open the log", "open the gate", "resuming",
		"handing over", "repairing", "repaired",
	}
	for _, step := range []string{"apart", "opened", "closed", "folded"} {
		points = append(points, step+" proposed", step+" effective")
	}
	for name, move := range map[string]placement.Move{"unfold": placement.Unfold(), "close": placement.Close(), "fold": placement.Fold()} {
		for _, step := range move {
			points = append(points, name+": "+step.String())
		}
	}
	slices.Sort(points)
	return slices.Compact(points)
}()

// reach springs the trap, as soon as the task waits. Clients also aim at the steps of role changes and moves.
func (c *cluster) reach(r *region, point string) {
	c.check.trace("r%d: %s", r.h.id, point)
	frequent := point == "captured" || point == "marking" || point == "held behind a stream" || slices.Contains(piecePoints, point)
	if !frequent && !c.quiet && c.w.rng.IntN(c.plan.aimEvery) == 0 {
		c.w.after(0, func() {
			c.write(c.anySchema())
			c.drawIn(r)
			c.read()
		})
	}
	if point == c.trap && !c.quiet {
		c.trap = ""
		c.check.did["fault at "+point]++
		c.w.after(0, func() { c.strike(r) })
	}
}

var regionFaults = []struct {
	name   string
	strike func(r *region, lasts time.Duration)
}{
	{"sidecar killed", func(r *region, lasts time.Duration) {
		r.h.end()
		r.h.startAfter(lasts / 2)
	}},
	{"power failure", func(r *region, lasts time.Duration) {
		r.h.crash()
		r.h.startAfter(lasts)
		r.crashDatabase(lasts)
	}},
	{"database crashed", (*region).crashDatabase},
	{"connection lost", func(r *region, _ time.Duration) { r.hangUp() }},
	{"leader resigned", func(r *region, _ time.Duration) { r.sidecar.shards[r.c.w.rng.IntN(shardCount)].resign() }},
	{"sidecar paused", func(r *region, lasts time.Duration) { r.h.pause(lasts) }},
	{"region cut off", func(r *region, lasts time.Duration) {
		for _, other := range r.c.w.hosts {
			r.c.cutFor(link{r.h.id, other.id}, lasts)
			r.c.cutFor(link{other.id, r.h.id}, lasts)
		}
	}},
	{"link cut one way", func(r *region, lasts time.Duration) { r.c.cutFor(link{r.h.id, r.c.anyRegion().h.id}, lasts) }},
	{"database lost", func(r *region, _ time.Duration) {
		r.db.crash()
		r.replace = true
	}},
}

func (c *cluster) strike(r *region) {
	if !r.h.up() || r.sidecar == nil || r.sidecar.life != r.h.life {
		return
	}
	f := regionFaults[c.w.rng.IntN(len(regionFaults))]
	for len(c.plan.faults) > 0 && !slices.Contains(c.plan.faults, f.name) {
		f = regionFaults[c.w.rng.IntN(len(regionFaults))]
	}
	c.check.trace("r%d: %s", r.h.id, f.name)
	c.check.did[f.name]++
	f.strike(r, 20*time.Millisecond+c.w.random(c.plan.faultLasts))
}

// blackout cuts all links for longer than a lease, if each region leads a shard that is apart.
// Otherwise it works toward that.
func (c *cluster) blackout() {
	var leaders []*region
	for log := range shardCount {
		s := c.leader(log)
		if s == nil || len(c.w.cut) > 0 {
			return
		}
		if log != mainShard && !s.placed.Apart {
			c.actors.spawn(func(t *task) { c.moveShard(t, log) })
			return
		}
		if slices.Contains(leaders, s.sc.r) {
			to := c.pick(func(r *region) bool { return !slices.Contains(leaders, r) })
			s.ask(func(t *task, ballot paxosgroup.Ballot) { s.handOver(t, to.h.id, ballot) })
			return
		}
		if !s.open {
			return
		}
		leaders = append(leaders, s.sc.r)
	}
	c.check.did["blackouts"]++
	lasts := 500*ms + c.w.random(300*ms)
	for _, a := range c.regions {
		for _, b := range c.regions {
			c.cutFor(link{a.h.id, b.h.id}, lasts)
		}
	}
}

func (c *cluster) cutFor(l link, d time.Duration) {
	c.w.cut[l] = true
	c.w.after(d, func() { delete(c.w.cut, l) })
}

func (r *region) hangUp() {
	if r.sidecar != nil {
		r.sidecar.hangUp = true
	}
}

func (r *region) crashDatabase(lasts time.Duration) {
	db := r.db
	db.crash()
	r.hangUp()
	r.c.w.after(lasts, func() {
		db.down = false
		r.wake()
	})
}

func (c *cluster) anyRegion() *region { return c.regions[c.w.rng.IntN(len(c.regions))] }

// pick returns one of the regions for which ok holds; nil if there is none.
func (c *cluster) pick(ok func(*region) bool) *region {
	first := c.w.rng.IntN(len(c.regions))
	for i := range c.regions {
		if r := c.regions[(first+i)%len(c.regions)]; ok(r) {
			return r
		}
	}
	return nil
}

// leader returns a log's state in a region that believes that it leads it; nil if none does.
func (c *cluster) leader(log int) *shard {
	r := c.pick(func(r *region) bool {
		return r.h.up() && r.sidecar != nil && r.sidecar.life == r.h.life && r.h.group(paxosgroup.GroupID(log+1)).Brief().Role == paxosgroup.Leader
	})
	if r == nil {
		return nil
	}
	return r.sidecar.shards[log]
}

// every calls do at random times, on average twice in d, until the run is quiet.
func (c *cluster) every(d time.Duration, do func()) {
	c.w.after(c.w.random(d), func() {
		if !c.quiet {
			do()
			c.every(d, do)
		}
	})
}

// start runs a client's transaction in a region, and draws some values in it.
func (c *cluster) start(r *region, t *transaction, values int64) {
	db := r.db
	t.id = len(c.check.transactions)
	c.check.transactions = append(c.check.transactions, t)
	if c.plan.refers && t.log != noLog {
		c.refer(db, t)
	}
	db.begin(t, values)
	c.check.trace("%v begins in log %d, with values %d to %d", t, t.log, t.first, t.last)
	if c.plan.pieces && t.log != noLog {
		c.work(r, t, c.w.rng.IntN(statementsMax))
		return
	}
	lasts := 5 * time.Millisecond
	if t.ddl || c.w.rng.IntN(10) == 0 {
		lasts = 120 * time.Millisecond
	}
	c.w.after(c.w.random(lasts), func() {
		if !t.ended {
			db.commit(t)
			c.check.trace("%v commits at %d", t, t.end)
			r.wake()
		}
	})
}

// write starts a transaction in any region whose gate lets it pass, as a client without a gateway
// might. It returns nil if there is none.
func (c *cluster) write(shard int) *transaction {
	r := c.pick(func(r *region) bool {
		db, gate := r.db, r.db.owner[shard]
		return !db.down && !db.blocked && db.gate[gate] != noLog && db.closing[gate] == 0 && !db.locked[shard] && db.joining[shard] == (arrival{}) && len(db.sessions) < 20
	})
	if r == nil {
		return nil
	}
	t := &transaction{shard: shard, gate: r.db.owner[shard], log: r.db.gate[r.db.owner[shard]]}
	if t.database() != 0 {
		c.start(r, t, 0)
		return t
	}
	if head := r.db.head[shard]; shard != mainShard && t.log == mainShard {
		drops := head != nil && head.joined
		t.joined = !drops && !c.quiet && c.w.rng.IntN(12) == 0
		t.ddl = drops || t.joined
	}
	c.start(r, t, c.w.rng.Int64N(30))
	return t
}

// drawIn calls nextval in a region: no gate stops that.
func (c *cluster) drawIn(r *region) {
	if !r.db.down && !r.db.blocked {
		c.start(r, &transaction{shard: c.w.rng.IntN(shardCount), log: noLog}, 1+c.w.rng.Int64N(30))
	}
}

func (c *cluster) read() {
	if r := c.anyRegion(); r.sidecar != nil {
		r.sidecar.tasks.spawn(r.sidecar.freshRead)
	}
}

// obstacle is how long a reader or a slow entry holds up replay.
const obstacle = 2 * pauseMax

func (c *cluster) blockReplay() {
	r, log := c.anyRegion(), c.w.rng.IntN(shardCount)
	if db := r.db; !db.reader[log] {
		db.reader[log] = true
		c.w.after(obstacle, func() {
			db.reader[log] = false
			r.wake()
		})
	}
}

// operate folds and unfolds shards, and transfers leadership, one command after the other.
func (c *cluster) operate(t *task) {
	for t.sleep(c.w.random(400 * time.Millisecond)); !c.quiet; t.sleep(c.w.random(400 * time.Millisecond)) {
		if !c.plan.calm && c.w.rng.IntN(4) == 0 {
			if s, to := c.leader(c.w.rng.IntN(shardCount)), c.anyRegion(); s != nil && s.sc.r != to {
				s.ask(func(t *task, ballot paxosgroup.Ballot) { s.handOver(t, to.h.id, ballot) })
			}
			continue
		}
		index := 1 + c.w.rng.IntN(shardCount-1)
		if c.plan.joins && c.w.rng.IntN(8) > 0 {
			c.workTowardJoin(t)
			continue
		}
		if c.plan.redefines && c.w.rng.IntN(2) == 0 {
			c.redefine(t, index)
			continue
		}
		if c.plan.calm && c.w.rng.IntN(4) == 0 {
			if migration := c.write(index); migration != nil {
				migration.replay = obstacle
				c.poll(t, time.Second, func() bool { return migration.ended })
			}
		}
		c.moveShard(t, index)
	}
}

// poll waits for a condition on any region.
func (c *cluster) poll(t *task, d time.Duration, cond func() bool) bool {
	for until := c.w.now + d; !cond(); t.sleep(10 * time.Millisecond) {
		if c.w.now > until || c.quiet {
			return false
		}
	}
	return true
}

// moveShard unfolds a shard that is folded, and folds one that is apart.
func (c *cluster) moveShard(t *task, index int) {
	main, own := c.leader(mainShard), c.leader(index)
	if main == nil || own == nil {
		return
	}
	x := main.sc.shards[index]
	unfold, patience := !x.placed.Apart, 500*time.Millisecond
	if c.plan.calm {
		patience = 2 * obstacle
	}
	_, err := x.placed.Prepare(unfold).Run(func(placement.Step) error {
		from := x // the log that the shard leaves, in the region that writes next
		if unfold {
			from = own.sc.shards[mainShard]
		}
		goal := paxosgroup.Slot(len(c.w.groups[from.index].log))
		if !c.poll(t, patience, func() bool { return from.applied >= goal }) {
			return errAborted
		}
		return nil
	})
	switch {
	case err != nil:
		return
	case unfold:
		main.ask(func(t *task, ballot paxosgroup.Ballot) { main.unfold(t, x, ballot) })
	default:
		own.ask(own.closeLog)
	}
	want := mainShard
	if unfold {
		want = index
	}
	c.poll(t, 500*time.Millisecond, func() bool { return c.check.log[index] == want })
}

func (c *cluster) dbs() (dbs []*database) {
	for _, r := range c.regions {
		dbs = append(dbs, r.db)
	}
	return dbs
}

// runUntil is world.runUntil with the regions and the operator.
func (c *cluster) runUntil(d time.Duration, ok func() bool) bool {
	return c.w.runUntil(d, func() bool {
		c.check.observe()
		c.actors.run()
		for _, r := range c.regions {
			r.step()
		}
		return c.w.err != nil || ok()
	}) && c.w.err == nil
}

// finish checks that the cluster heals: each shard takes a commit, and all databases become equal.
func (c *cluster) finish() {
	c.quiet = true
	last := make([]*transaction, shardCount+c.plan.further)
	healed := false
	c.actors.spawn(func(t *task) {
		for !healed {
			t.sleep(100 * time.Millisecond)
			healed = !c.plan.pieces || !c.pinned()
			for shard, tx := range last {
				if tx == nil || tx.ended && !tx.acknowledged {
					last[shard] = c.write(shard)
				}
				healed = healed && tx != nil && tx.acknowledged
			}
			for _, db := range c.dbs() {
				healed = healed && db.head == c.check.head && !db.blocked && !db.mixed && len(db.sessions) == 0
			}
		}
	})
	if !c.runUntil(healFor, func() bool { return healed }) {
		if c.plan.pieces && c.pinned() {
			c.w.fail("a log cannot be truncated %v after the faults ended:%s", healFor, c.describe())
			return
		}
		c.w.fail("not all shards take writes, or not all databases are equal, %v after the faults ended:%s", healFor, c.describe())
		return
	}
	c.check.outcomes(c.dbs())
}

func (c *cluster) describe() (text string) {
	for _, r := range c.regions {
		if r.sidecar == nil || r.h.engine == nil {
			continue
		}
		text += fmt.Sprintf("\n\tr%d: defect %d, blocked %v, mixed %v, sessions %v, coverage %+v", r.h.id, r.gravestDefect(), r.db.blocked, r.db.mixed, r.db.sessions, r.sidecar.ledger.Coverage(0))
		for i, s := range r.sidecar.shards {
			text += fmt.Sprintf("\n\tr%d %s: gate %d, applied %d of %d, at %v, %+v, %+v", r.h.id, shardNames[i], r.db.gate[i], s.applied, s.learned, r.db.head[i], s.placed, s.inputs())
		}
	}
	return text
}

// runShards runs a seed. narrow, unless it is nil, changes the plan.
func runShards(seed uint64, narrow func(*shardPlan)) (res result) {
	regions := 3
	if seed%8 == 0 {
		regions = 5
	}
	w := newWorld(seed, voters(regions), shardCount, func(c *paxosgroup.Config) {
		c.LeaseDuration, c.HeartbeatInterval, c.ElectionTimeoutMin = 400*time.Millisecond, 60*time.Millisecond, 100*time.Millisecond
		c.AppliesFirst = true
	})
	c := &cluster{w: w, check: newShardCheck(w), actors: scheduler{w: w}, plan: drawShardPlan(w, seed)}
	if narrow != nil {
		c.plan.calm = false
		narrow(&c.plan)
	}
	if c.plan.further > 0 {
		c.plan.drawDatabases(w)
	}
	if c.plan.pieces {
		c.plan.drawPieces(w)
	}
	if c.plan.outages.on {
		c.plan.drawOutages(w)
		c.check.mayLose = c.plan.outages.mayLose
	}
	w.shared, w.segmentBytes, w.delayMin, w.delayMax = true, 64<<10, 200*time.Microsecond, c.plan.networkMax
	defer func() {
		if x := recover(); x != nil {
			if *simSeed != 0 {
				panic(x) // to see where
			}
			w.fail("panic: %v", x)
		}
		c.actors.killAll()
		for _, r := range c.regions {
			if r.sidecar != nil {
				r.sidecar.tasks.killAll()
			}
		}
		if res = (result{steps: w.steps, trace: w.trace, did: c.check.did}); w.err != nil {
			res.err = fmt.Errorf("at %v: %w", w.now, w.err)
		}
	}()
	for i, h := range w.begin().hosts {
		if w.first.Members[i].Kind == paxosgroup.Witness {
			continue
		}
		c.regions = append(c.regions, &region{c: c, h: h, schemas: [shardCount][]string{shardSchema[:1], shardSchema[1:2], shardSchema[2:]}, db: newDatabase(c.check, h.id, 0)})
	}
	if !c.plan.blackouts && (!c.plan.outages.on || c.plan.outages.moves) {
		c.actors.spawn(c.operate)
	}
	if c.plan.watch != nil {
		c.plan.watch(w, c.check.did)
	}
	c.every(c.plan.writeEvery, func() { c.write(c.anySchema()) })
	c.every(2*c.plan.writeEvery, func() { c.drawIn(c.anyRegion()) })
	c.every(c.plan.readEvery, c.read)
	c.every(c.plan.saveEvery, c.saveSlot)
	switch {
	case c.plan.blackouts:
		c.every(300*ms, c.blackout)
		c.every(20*ms, func() { c.check.someSource(c.dbs()) })
	case c.plan.calm:
		c.plan.length, c.plan.stall = 2*c.plan.length, 0
		c.every(2*time.Second, c.blockReplay)
		c.every(50*time.Millisecond, func() { c.check.pauses(c.dbs()) })
	default:
		if c.plan.outages.on {
			c.every(c.plan.faultEvery, c.provokeOutage)
		}
		c.every(c.plan.faultEvery, func() { c.strike(c.anyRegion()) })
		c.every(c.plan.faultEvery/2, func() { c.trap = cmp.Or(c.plan.favourite, points[w.rng.IntN(len(points))]) })
	}
	switch c.runUntil(c.plan.length, func() bool { return false }); {
	case w.err != nil:
	case c.plan.outages.on:
		c.finishOutage()
	default:
		c.finish()
	}
	return res
}

// runShardSeeds runs n seeds, or as many as the flags say. It returns how many that were, and what
// happened in them.
func runShardSeeds(t *testing.T, n int, narrow func(*shardPlan)) (seeds int, total map[string]int) {
	from := *simFrom
	flag.Visit(func(f *flag.Flag) {
		if f.Name == "sim.seeds" {
			n = *simSeeds
		}
	})
	if *simSeed != 0 {
		from, n = *simSeed, 1
	}
	total, failed := map[string]int{}, 0
	runSeeds(from, n, func(seed uint64) result { return runShards(seed, narrow) }, func(seed uint64, r result) (goOn bool) {
		for k, v := range r.did {
			total[k] += v
		}
		if r.err != nil {
			failed++
			t.Errorf("seed %d: %v\nreplay: go test ./test/sim -run '^%s$' -v -sim.seed=%d", seed, r.err, t.Name(), seed)
		}
		return failed == 0 || !*simFirst && failed < 15
	})
	var kinds []string
	for _, k := range slices.Sorted(maps.Keys(total)) {
		kinds = append(kinds, fmt.Sprintf("%s %d", k, total[k]))
	}
	if failed == 0 {
		t.Logf("%d seeds: %s", n, strings.Join(kinds, ", "))
	}
	return n, total
}

func TestShardsInNarrowPlans(t *testing.T) {
	for _, name := range slices.Sorted(maps.Keys(narrowPlans)) {
		t.Run(name, func(t *testing.T) { runShardSeeds(t, seedsOf(5), narrowPlans[name]) })
	}
}

// TestShardsUnderFaults runs packages ledger, role and placement: see doc.go.
func TestShardsUnderFaults(t *testing.T) {
	n := 100
	if skip.Brief() {
		n = 10
	}
	n, total := runShardSeeds(t, n, nil)
	if t.Failed() || n < 100 || !*simCover {
		return
	}
	// What these seeds have missed must be reached by a plan that aims at it.
	want := map[string]func(*shardPlan){
		"action admit":                 narrowPlans["deposed_beside_a_busy_shard"],
		"entry dropped":                narrowPlans["schemas_move"],
		"changes refused":              narrowPlans["schemas_move"],
		"schemas moved between shards": narrowPlans["schemas_move"],
		"entry admitted":               withJoins,
		"joins in doubt":               withJoins,
		"joins cancelled":              withJoins,
		"children replayed":            withKeys,
		"children withheld":            withKeys,
		"children that waited for their parent's commit": withKeys,
		"readers ended for writers":                      narrowPlans["readers_and_slow_entries"],
	}
	for _, k := range []string{
		"action quarantine", "action lead", "action resume", "action diverge", "action settle", "action promote",
		"entry apart", "entry opened", "entry closed", "entry folded", "moves in doubt", "moves taken back", "unfolds refused", "transfers",
		"commits apart", "commits folded", "commits undone", "commits delivered again after a move", "streams started over", "outcomes never",
		"marks", "values without a commit", "reads", "databases replaced",
	} {
		want[k] = nil
	}
	for _, f := range regionFaults {
		want[f.name] = nil
	}
	for _, point := range points {
		want["fault at "+point] = func(p *shardPlan) { p.favourite, p.faultEvery, p.aimEvery = point, time.Second, 1 }
	}
	for _, k := range slices.Sorted(maps.Keys(want)) {
		for seed := uint64(1); total[k] == 0 && seed <= 100; seed++ {
			r := runShards(seed, want[k])
			if total[k] = r.did[k]; r.err != nil {
				t.Fatalf("aiming at %q, seed %d: %v", k, seed, r.err)
			}
		}
		if total[k] == 0 {
			t.Errorf("no run had any %q: the simulator does not exercise it", k)
		}
	}
}

func TestSameSeedSameShards(t *testing.T) {
	for i, narrow := range []func(*shardPlan){nil, nil, nil, withDatabases, withPieces, withOutages} {
		seed := uint64(i + 1)
		if a, b := runShards(seed, narrow), runShards(seed, narrow); a.trace != b.trace || a.steps != b.steps || !maps.Equal(a.did, b.did) {
			t.Errorf("seed %d: two runs differ", seed)
		}
	}
}
