package sim

import (
	"slices"

	"quorate/paxosgroup"
	"quorate/paxosgroup/slotlog/simdisk"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/operator/recovery/merge"
)

// adoption is the content with which a cluster began again.
type adoption struct {
	head     [schemaCount]*transaction
	sequence [shardCount]int64
	commits  []*transaction                // that were in no log
	copies   map[paxosgroup.ReplicaID]bool // the regions whose databases have had them
}

func (db *database) beginWith(a *adoption) {
	db.adoption, db.head, db.sequence = a, a.head, a.sequence
	a.copies[db.region] = true
}

// tryAdoption freezes the regions that it reaches, merges their logs, and switches, all at one moment.
func (sc *sidecar) tryAdoption() {
	c := sc.r.c
	if !sc.r.runs() || sc.r.sidecar != sc || sc.db.down {
		return
	}
	frozen := func(id paxosgroup.ReplicaID) bool { return id == sc.r.h.id || sc.r.h.reaches(c.w.host(id)) }
	databases := slices.DeleteFunc(slices.Clone(c.regions), func(r *region) bool { return !frozen(r.h.id) })
	if !c.w.first.HasPhase1(frozen) || !role.MayFollowAdoption(len(databases), c.plan.outages.mayLose) {
		return
	}
	var logs []merge.Holder
	for _, h := range c.w.hosts {
		if frozen(h.id) {
			logs = append(logs, h.survey())
		}
	}
	plan, err := merge.MergeQuorum(logs)
	if err != nil {
		c.w.fail("r%d cannot merge the logs: %w", sc.r.h.id, err)
		return
	}
	st := sc.standing(
		func(s *shard) bool { return sc.directory().Apart(s) || isApartIn(plan, s.account.Group) },
		func(s *shard) bool { return plan.Shard(s.account.Group).LedWith == sc.db.incarnation })
	st.Unrivalled = !slices.ContainsFunc(c.regions, func(r *region) bool { return r != sc.r && !(frozen(r.h.id) && r.isUnsound()) })
	if st.Waited = true; role.FateOf(st) != role.Adopt {
		c.check.did["adoptions cancelled"]++
		return
	}
	c.adopt(sc.r)
}

func (h *host) survey() merge.Holder {
	holder := merge.Holder{Name: h.region, Logs: map[paxosgroup.GroupID]*merge.Log{}, Database: true}
	stored, err := h.log.Stored()
	for g, state := range stored {
		if err == nil {
			holder.Logs[g], err = new(merge.Scanner).Scan(state, h.log.Group(g))
		}
	}
	if err != nil {
		panic(err)
	}
	return holder
}

func isApartIn(plan *merge.Plan, g paxosgroup.GroupID) bool {
	var placed placement.Record
	for _, p := range plan.Shard(merge.Main).Placements {
		if p.Number == uint32(g) {
			placed.Learn(p.Slot, &p.Placement)
		}
	}
	return placed.Apart
}

// adopt begins a new cluster with the database of one region. Its logs are empty, and its shards are folded.
func (c *cluster) adopt(holder *region) {
	db := holder.db
	c.check.observe()
	c.check.trace("r%d adopts its database", holder.h.id)
	a := &adoption{head: db.head, sequence: db.sequence, copies: map[paxosgroup.ReplicaID]bool{}}
	for shard, head := range db.head[:shardCount] {
		if a.sequence[shard] = max(db.sequence[shard], db.lastMark[shard]); head != nil {
			a.sequence[shard] = max(a.sequence[shard], head.highest)
		}
	}
	c.check.adopted(db, a)
	for _, r := range c.regions {
		if r != holder && !r.isUnsound() {
			c.w.fail("r%d is adopted, and the sound database of r%d is given up", holder.h.id, r.h.id)
		}
	}

	*db = database{
		check: db.check, region: db.region, incarnation: db.incarnation, blocked: true,
		wal: db.wal, nextXid: db.nextXid, gate: [shardCount]int{noLog, noLog, noLog}, owner: db.owner,
	}
	db.beginWith(a)
	db.renewSlot()
	for _, r := range c.regions {
		r.placed, r.repair, r.defect, r.loaded = [shardCount]placement.Record{}, false, role.NoDefect, nil
		if r != holder {
			r.db.crash()
			r.replace = true
		}
	}

	c.w.found(c.w.first)
	for _, h := range c.w.hosts {
		running := h.engine != nil
		if running {
			h.end()
		}
		h.disks, h.views = []*simdisk.Disk{simdisk.New(c.w.rng.Uint64())}, make([]view, len(c.w.groups))
		if running {
			h.start()
		}
	}
}

// awaitCopies keeps the region from being elected until the first term after an adoption may be opened.
func (sc *sidecar) awaitCopies(t *task) {
	c := sc.r.c
	for ; sc.awaitsCopies; t.sleep(lookEvery) {
		copies := 0
		for _, other := range c.regions {
			if other.follows() && sc.r.h.reaches(other.h) {
				copies++
			}
		}
		opened := slices.ContainsFunc(sc.shards, func(s *shard) bool { return !s.ballot().IsZero() })
		sc.awaitsCopies = !opened && !role.MayFollowAdoption(copies, c.plan.outages.mayLose)
	}
}
