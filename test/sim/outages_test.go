package sim

import (
	"testing"
	"time"

	"quorate/paxosgroup"
)

// Durations in runs with outages. An election takes about half a second.
const (
	copyLasts  = 2 * time.Second // a repair or a seeding
	adoptAfter = time.Second     // a holder waits so long for a successor
	lookEvery  = 50 * ms

	// comeBackWithin allows for an election, which candidates may split, and for an adoption with one seeding.
	comeBackWithin = 2*time.Second + adoptAfter + copyLasts
)

// outagePlan is the part of a plan that only runs with outages have.
type outagePlan struct {
	on      bool
	mayLose int  // regions
	moves   bool // the operator moves shards and leaders
}

func withOutages(p *shardPlan) { p.outages.on = true }

// drawOutages completes a plan that has outages, and chooses the members.
func (p *shardPlan) drawOutages(w *world) {
	members := voters(3)
	p.outages.mayLose = 1
	switch w.rng.IntN(6) {
	case 0:
		members.Members[2].Kind = paxosgroup.Witness
	case 1:
		members = voters(4)
		members.Members[3].Kind = paxosgroup.Learner
	case 2:
		members, p.outages.mayLose = voters(5), 2
	}
	w.found(members)
	p.outages.moves = w.rng.IntN(2) == 0
	p.length, p.faultEvery, p.stall = 2*time.Second+w.random(8*time.Second), 2*p.faultEvery, 0
	p.writeEvery = max(p.writeEvery, 100*ms)
}

// loseSlot drops a replication slot, which is possible only while the sidecar is stopped.
func loseSlot(r *region, lasts time.Duration) {
	r.h.end()
	r.h.startAfter(lasts / 2)
	r.db.slotLost = true
}

// provokeOutage aims a fault at one region, at all, or at each new leader; or it starts a client that does harm.
func (c *cluster) provokeOutage() {
	name, strike := "slot lost", loseSlot
	if c.w.rng.IntN(2) == 0 {
		f := regionFaults[c.w.rng.IntN(len(regionFaults))]
		name, strike = f.name, f.strike
	}
	hit := func(r *region, target string) {
		if r.runs() {
			c.check.trace("r%d: %s", r.h.id, name)
			c.check.did[name+target]++
			strike(r, 20*ms+c.w.random(c.plan.faultLasts))
		}
	}
	switch c.w.rng.IntN(7) {
	case 6: // a sound region is stopped, as for an upgrade, while all others lose their slots
		silent := c.anyRegion()
		if silent.follows() {
			c.check.did["sound and silent"]++
			silent.h.end()
			silent.h.startAfter(2*adoptAfter + c.w.random(c.plan.faultLasts))
		}
		name, strike = "slot lost", loseSlot
		for _, r := range c.regions {
			hit(r, " beside a silent region")
		}
	case 0:
		hit(c.anyRegion(), "")
	case 1:
		for _, r := range c.regions {
			hit(r, " everywhere")
		}
	case 2:
		c.actors.spawn(func(t *task) { c.eachLeader(t, func(r *region) { hit(r, " in each leader") }) })
	case 3:
		if tx := c.write(c.anySchema()); tx != nil {
			tx.unfit = true
		}
	default:
		c.actors.spawn(c.repeatUncapturable)
	}
}

// eachLeader strikes as many leaders of main in turn as there are databases.
func (c *cluster) eachLeader(t *task, strike func(*region)) {
	var last *shard
	for range c.regions {
		var s *shard
		if !c.poll(t, 3*time.Second, func() bool { s = c.leader(mainShard); return s != nil && s != last && s.open }) {
			return
		}
		last = s
		c.w.after(c.w.random(100*ms), func() {
			if !c.quiet {
				strike(s.sc.r)
			}
		})
	}
}

// repeatUncapturable is a client whose commit cannot be captured. It tries again whenever it is told that the commit is lost.
func (c *cluster) repeatUncapturable(t *task) {
	schema := c.anySchema()
	for range 2 * len(c.regions) {
		var tx *transaction
		if !c.poll(t, 3*time.Second, func() bool { tx = c.write(schema); return tx != nil }) {
			return
		}
		tx.uncapturable = true
		if !c.poll(t, 3*time.Second, func() bool { return tx.ended && (tx.end == 0 || c.check.never(tx)) }) {
			return
		}
		c.check.did["commits repeated"]++
	}
}

// heal ends all faults of the hosts for which runs holds, and switches the others off.
func (c *cluster) heal(runs func(*host) bool) {
	clear(c.w.cut)
	for _, h := range c.w.hosts {
		switch h.gone = !runs(h); {
		case h.gone && h.engine != nil:
			h.crash()
		case !h.gone && h.engine == nil:
			h.start()
		case !h.gone && !h.up():
			h.pausedUntil, h.wakeAt = c.w.now, 0
			h.wake(c.w.now)
		}
	}
	for _, r := range c.regions {
		if r.h.gone {
			r.db.crash()
		} else {
			r.db.down = false
			r.wake()
		}
	}
}

// anyMajority chooses as few voters as are a majority, and perhaps the learner.
func (c *cluster) anyMajority() func(*host) bool {
	chosen, missing := map[paxosgroup.ReplicaID]bool{}, c.w.first.Voters()/2+1
	for _, i := range c.w.rng.Perm(len(c.w.hosts)) {
		if m := c.w.first.Members[i]; m.Kind == paxosgroup.Learner {
			chosen[m.ID] = c.w.rng.IntN(2) == 0
		} else if missing > 0 {
			chosen[m.ID] = true
			missing--
		}
	}
	return func(h *host) bool { return chosen[h.id] }
}

// comesBack heals some hosts, and reports whether each shard then takes a write in time. If not, the
// cluster must be in a state that needs an operator.
func (c *cluster) comesBack(who string, runs func(*host) bool) bool {
	c.check.trace("%s runs from now on", who)
	c.heal(runs)
	var last [shardCount]*transaction
	written, over := false, false
	defer func() { over = true }()
	c.actors.spawn(func(t *task) {
		for t.sleep(lookEvery); !over; t.sleep(lookEvery) {
			written = true
			for shard, tx := range last {
				if tx == nil || tx.ended && !tx.acknowledged {
					last[shard] = c.write(shard)
				}
				written = written && tx != nil && tx.acknowledged
			}
		}
	})
	if c.runUntil(comeBackWithin, func() bool { return written }) {
		c.check.did[who+" comes back"]++
		return true
	}
	if why := c.needsOperator(); why != "" {
		c.check.did[who+" waits: "+why]++
	} else {
		c.w.fail("%s runs and could go on, but not all shards take writes after %v:%s", who, comeBackWithin, c.describe())
	}
	return false
}

// finishOutage freezes the faults. First a majority must come back, and then the whole cluster.
func (c *cluster) finishOutage() {
	c.quiet = true
	if c.comesBack("a majority", c.anyMajority()); c.w.err == nil && c.comesBack("every region", anyone) {
		c.finish()
	}
}

// TestOutages runs role.FateOf and role.MayFollowAdoption: see doc.go.
func TestOutages(t *testing.T) {
	n, total := runShardSeeds(t, seedsOf(40), withOutages)
	if t.Failed() || n < 40 || !*simCover {
		return
	}
	for _, k := range []string{
		"slots renewed", "slot lost everywhere", "replay stopped", "commits repeated", "commits undone",
		"images loaded", "copies interrupted", "adoptions", "commits adopted", "commits after an adoption",
		"fate await a successor", "sound and silent", "adoptions cancelled", "a majority comes back", "a majority waits: " + holderIsLost,
	} {
		if total[k] == 0 {
			t.Errorf("no run had any %q: the simulator does not exercise it", k)
		}
	}
}
