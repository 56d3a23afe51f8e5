package sim

import (
	"slices"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster/role"
)

// image is a copy of a database. The model's new database replays the logs from their start, and passes
// every entry that its image has.
type image struct {
	adoption *adoption
	slots    [shardCount]paxosgroup.Slot
}

// runs reports whether the region has a sidecar that is not about to end.
func (r *region) runs() bool {
	return r.h.up() && r.sidecar != nil && r.sidecar.life == r.h.life && !r.replace
}

func (r *region) votes() bool { return r.c.w.first.Votes(r.h.id) }

// gravestDefect is what identity.json says of the database.
func (r *region) gravestDefect() role.Defect {
	if r.repair {
		return max(r.defect, role.Void)
	}
	return r.defect
}

// isUnsound reports whether the region knows its database to be defective or empty.
func (r *region) isUnsound() bool {
	return r.gravestDefect() != role.NoDefect || r.replace && r.loaded == nil
}

// follows reports whether the region's database follows or leads each log.
func (r *region) follows() bool {
	return r.runs() && r.gravestDefect() == role.NoDefect && !r.db.down && r.sidecar.synchronous && !r.sidecar.divergent && r.sidecar.directory().Decided()
}

func (h *host) reaches(other *host) bool {
	return other.up() && !h.w.cut[link{h.id, other.id}] && !h.w.cut[link{other.id, h.id}]
}

func (r *region) image() *image {
	im := &image{adoption: r.db.adoption}
	for i, s := range r.sidecar.shards {
		im.slots[i] = max(s.applied, r.db.image[i])
	}
	return im
}

// canTakeFrom reports whether the other region's image would have this database's own commits, and the entry at which its replay has stopped.
func (sc *sidecar) canTakeFrom(other *region) bool {
	if !other.follows() || !sc.r.h.reaches(other.h) {
		return false
	}
	has := other.image().slots
	return !slices.ContainsFunc(sc.shards, func(s *shard) bool {
		return has[s.index] < sc.db.stoppedAt[s.index] || s.holds() && has[s.index] < s.lastOwn
	})
}

// load fills the new database of a region. Without an image it stays empty and closed.
func (r *region) load() {
	im := r.loaded
	if r.loaded, r.defect = nil, role.NoDefect; im == nil {
		r.defect, r.db.blocked = role.Shortfall, true
		return
	}
	r.c.check.trace("r%d has loaded an image", r.h.id)
	r.c.check.did["images loaded"]++
	r.db.image = im.slots
	if im.adoption != nil {
		r.db.beginWith(im.adoption)
	}
}

// checkSlot makes a new replication slot if the old one is lost and no commit can have been lost with it.
func (sc *sidecar) checkSlot() {
	switch db := sc.db; {
	case !db.slotLost:
	case slices.Contains(db.unsettled[:], true) || !db.intact || sc.r.gravestDefect() != role.NoDefect:
		sc.r.defect = max(sc.r.defect, role.Surplus)
	default:
		sc.r.c.check.did["slots renewed"]++
		db.renewSlot()
	}
}

func (db *database) renewSlot() {
	db.slotLost, db.slot[0], db.savedSlot[0] = false, db.walEnd(), db.walEnd()
}

// defectOfStoppedStream is Void if a term was lost: no stream will show whether it has left commits behind.
func (sc *sidecar) defectOfStoppedStream() role.Defect {
	if slices.ContainsFunc(sc.shards, func(s *shard) bool { return !s.settled && !s.lineage() }) {
		return role.Void
	}
	return role.Surplus
}

// stepAside records a defect, and ends the session.
func (sc *sidecar) stepAside(t *task, defect role.Defect, why string) {
	sc.r.c.check.trace("r%d: %s", sc.r.h.id, why)
	sc.r.c.check.did[why]++
	sc.r.defect, sc.held = max(sc.r.defect, defect), true
	sc.quit(t)
}

// holds reports whether the database has opened the log's last term, as far as this region has learned.
func (s *shard) holds() bool { return s.term.Entry.Incarnation == s.sc.db.incarnation }

// standing is what the region knows of itself, given which logs order commits and which it holds.
func (sc *sidecar) standing(orders, holds func(*shard) bool) role.Standing {
	st := role.Standing{Defect: sc.r.gravestDefect(), HoldsAll: true, Intact: sc.db.intact}
	for _, s := range sc.shards {
		if orders(s) {
			st.HoldsSome, st.HoldsAll = st.HoldsSome || holds(s), st.HoldsAll && holds(s)
		}
	}
	for _, other := range sc.r.c.regions {
		switch {
		case !other.follows() || !sc.r.h.reaches(other.h):
		case !other.votes() && sc.canTakeFrom(other):
			st.Source = true
		default:
			st.Successor = true
		}
	}
	return st
}

func (sc *sidecar) ownStanding() role.Standing {
	return sc.standing(sc.directory().Apart, (*shard).holds)
}

// meetFate is the session of a database that has a defect. It performs what role.FateOf decides.
func (sc *sidecar) meetFate(t *task) {
	c := sc.r.c
	sc.divergent, sc.held = true, true
	for _, s := range sc.shards {
		s.resign()
	}
	sc.shards[mainShard].blockClients(t)
	for _, s := range sc.shards {
		s.awaitLearned(t)
	}
	for alone := c.w.now; ; t.sleep(lookEvery) {
		st := sc.ownStanding()
		if st.Successor || st.Source {
			alone = c.w.now
		}
		st.Waited, st.Unrivalled = c.w.now-alone >= adoptAfter, true // tryAdoption asks the others
		fate := role.FateOf(st)
		c.check.did["fate "+fate.String()]++
		switch {
		case fate == role.Adopt:
			c.w.after(c.w.random(4*c.plan.networkMax), sc.tryAdoption)
			t.sleep(adoptAfter / 2)
		case fate != role.Replace:
		case sc.r.defect == role.NoDefect && !st.HoldsSome:
			if sc.copy(t) != nil {
				sc.repair(t)
			}
		default:
			if im := sc.copy(t); im != nil {
				c.check.replaced(sc.db, sc.r.defect, im)
				sc.r.loaded, sc.r.replace = im, true
				t.await(func() bool { return false })
			}
		}
	}
}

// copy fetches rows or an image. It returns nil if there is no source, if that fails meanwhile, or if the fate changes.
func (sc *sidecar) copy(t *task) *image {
	c := sc.r.c
	source := c.pick(sc.canTakeFrom)
	if source == nil {
		return nil
	}
	from, im := source.db, source.image()
	for until := c.w.now + copyLasts; c.w.now < until; {
		t.sleep(lookEvery)
		if !source.runs() || source.db != from || from.down || source.gravestDefect() != role.NoDefect || !sc.r.h.reaches(source.h) || role.FateOf(sc.ownStanding()) != role.Replace {
			c.check.did["copies interrupted"]++
			return nil
		}
	}
	return im
}
