package sim

import (
	"slices"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/role"
)

// isVoid reports whether a database has a commit of which clients may have been told that it is lost.
func (c *shardCheck) isVoid(t *transaction) bool {
	return t != nil && t.log != noLog && !t.effective && !t.undone && c.never(t)
}

// opens checks the holder's invariant: a database that opens a term has all commits of that log, and none that is void there.
func (c *shardCheck) opens(log int, d paxosgroup.Delivered) {
	db := c.databases[d.Entry.Incarnation]
	for schema, t := range c.last[log] {
		if !db.head[schema].contains(t) && !db.mixed {
			c.w.fail("r%d opens a term of %s without %v", db.region, shardNames[log], t)
		}
	}
	if i := slices.IndexFunc(db.wal, func(t *transaction) bool { return c.isVoid(t) && t.log == log }); i >= 0 {
		c.w.fail("r%d opens a term of %s with %v, whose outcome is never", db.region, shardNames[log], db.wal[i])
	}
	c.openings[log] = append(c.openings[log], d)
	if c.adoption == nil {
		return
	}
	if i := slices.IndexFunc(c.adoption.commits, c.never); i >= 0 {
		c.w.fail("%v was adopted, and its outcome is never", c.adoption.commits[i])
	}
}

// holder returns the database that has opened the last effective term of a log; nil if there is no term.
func (c *shardCheck) holder(log int) *database {
	if n := len(c.openings[log]); n > 0 {
		return c.databases[c.openings[log][n-1].Entry.Incarnation]
	}
	return nil
}

// replaced checks that an image does not overwrite a holder's acknowledged commit that no other database can apply.
func (c *shardCheck) replaced(db *database, defect role.Defect, by *image) {
	for _, t := range db.wal {
		if t != nil && t.unfit && t.acknowledged && t.adoption == c.adoption && c.holder(t.log) == db && by.slots[t.log] < t.slot {
			c.w.fail("r%d is the holder and has defect %d, and an image that lacks %v replaces it", db.region, defect, t)
		}
	}
}

// adopted checks promises 1 and 13 for a database that becomes the cluster's, and forgets the old logs.
func (c *shardCheck) adopted(db *database, a *adoption) {
	c.did["adoptions"]++
	for schema, head := range db.head {
		if !head.contains(c.head[schema]) {
			c.w.fail("r%d is adopted without %v, which is effective", db.region, c.head[schema])
		}
		for t := head; t != nil && !t.effective; t = t.prev {
			if c.never(t) {
				c.w.fail("%v is adopted, although its outcome is never", t)
			}
			c.did["commits adopted"]++
			t.effective, a.commits = true, append(a.commits, t)
		}
	}
	for _, t := range c.transactions {
		t.neverBefore = t.log != noLog && !t.effective && c.never(t)
	}
	c.logsCheck, c.adoption, c.head = newLogsCheck(), a, a.head
}

// durable checks promise 1 for a commit that depends on adopted ones.
func (c *shardCheck) durable(t *transaction) {
	if c.adoption == nil {
		return
	}
	if c.did["commits after an adoption"]++; len(c.adoption.copies) <= c.mayLose {
		c.w.fail("%v is confirmed, and only %d databases have had the adopted commits before it", t, len(c.adoption.copies))
	}
}

// voidCommits returns those that a linearizable read must not show if it begins now.
func (c *shardCheck) voidCommits(db *database) (void []*transaction) {
	for _, head := range db.head {
		for t := head; t != nil && !t.effective; t = t.prev {
			if c.isVoid(t) {
				void = append(void, t)
			}
		}
	}
	return void
}

// served checks promise 5.
func (c *shardCheck) served(db *database, void []*transaction) {
	for _, t := range void {
		if db.visible(t.shard).contains(t) {
			c.w.fail("a linearizable read in r%d shows %v, whose outcome is never", db.region, t)
		}
	}
}

// The states from which a majority does not come back by itself.
const (
	tooFewCopies    = "too few databases for the copies of an adoption"
	holderIsLost    = "no sound database, and the holder is absent or lacks commits"
	holdersDiffer   = "no sound database, and the shards have different holders"
	holderIsVoid    = "no sound database, and the holder may have void commits"
	holderRestarted = "no sound database, and the holder's server may have been restored"
	rivalIsSilent   = "no sound database, and a region that may have one is silent"
	holderIsUnknown = "no sound database, and it is undecided or unknown which is the holder"
)

// needsOperator names the state of the regions that run, if the design has no way out of it.
func (c *cluster) needsOperator() string {
	running := slices.DeleteFunc(slices.Clone(c.regions), func(r *region) bool { return !r.runs() })
	for _, r := range running {
		switch {
		case r.gravestDefect() != role.NoDefect:
		case c.check.adoption != nil && len(running) <= c.plan.outages.mayLose && r.sidecar.awaitsCopies:
			return tooFewCopies
		case r.votes() || slices.ContainsFunc(running, func(v *region) bool { return v.votes() && v.sidecar.canTakeFrom(r) }):
			return ""
		}
	}
	db := c.check.holder(mainShard)
	i := slices.IndexFunc(running, func(r *region) bool { return r.db == db && r.defect != role.Shortfall })
	if i < 0 {
		return holderIsLost
	}
	for log, s := range running[i].sidecar.shards {
		orders, holds := c.check.log[log] == log || c.check.log[log] == noLog, c.check.holder(log) == db
		switch {
		case orders && !holds:
			return holdersDiffer
		case running[i].gravestDefect() == role.Void:
			return holderIsVoid
		case !db.intact:
			return holderRestarted
		case (orders || s.placed.Apart) && !s.holds(), (orders || s.placed.Apart) && c.undecided(log, db):
			return holderIsUnknown
		}
	}
	if len(running) < len(c.regions) {
		return rivalIsSilent
	}
	if len(running) <= c.plan.outages.mayLose {
		return tooFewCopies
	}
	return ""
}

// undecided reports whether a region that runs has accepted an unfold or another database's opening, which may be chosen.
func (c *cluster) undecided(log int, holder *database) bool {
	g := c.w.groups[log]
	for slot, votes := range g.votes {
		for _, v := range votes {
			matters := v.entry.Kind == paxosgroup.KindOpening && v.entry.Incarnation != holder.incarnation && g.order.term.Less(v.entry.Term) ||
				v.entry.Kind == paxosgroup.KindData && entry.IsPlacement(v.entry.Payload)
			if int(slot) > len(g.log) && matters && slices.ContainsFunc(c.w.hosts, func(h *host) bool { return h.up() && v.by[h.id] }) {
				return true
			}
		}
	}
	return false
}
