package sim

import (
	"slices"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
)

// Read implements shardlog.Log. A truncation only hides entries, from here and from learnRuns. What else a
// sidecar learns from them stands for its checkpoint.
func (s *shard) Read(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
	if from <= s.sc.r.base[s.index] {
		return nil, runner.ErrCompacted
	}
	return s.group().Read(from, min(maxBytes, recentBytes))
}

// learnRuns is the part of Shard.learnOne for large transactions.
func (s *shard) learnRuns(d paxosgroup.Delivered) {
	if d.Verdict != paxosgroup.Effective || d.Slot <= s.sc.r.base[s.index] {
		return
	}
	var p entry.Payload
	if d.Entry.Kind == paxosgroup.KindData {
		p = mustDecode(d)
	}
	switch s.runs.Learn(&d, &p); {
	case d.Entry.Kind == paxosgroup.KindOpening:
		s.large.Finish(d.Slot)
		clear(s.attempts)
	case p.Type == entry.TypeFragment && p.Fragment == 1:
		s.large.Begin(d.Slot)
	case p.Type == entry.TypeCommit:
		s.large.Finish(d.Slot)
		delete(s.attempts, p.Attempt)
	case p.Type == entry.TypeGivenUp:
		delete(s.attempts, p.Attempt)
	}
}

// keptAfter returns the slot after which the database needs the log; 0 if that is not known yet.
func (s *shard) keptAfter() paxosgroup.Slot {
	if s.applied > s.learned || s.applied < s.sc.db.image[s.index] {
		return 0
	}
	return s.runs.Needs(s.large.Whole(s.applied))
}

// upkeep gives up orphans, and truncates each log as far as this region's database allows.
func (sc *sidecar) upkeep(t *task) {
	c := sc.r.c
	for {
		t.sleep(c.w.random(200 * ms))
		for _, s := range sc.shards {
			s.giveUpOrphans(t)
			if to := s.keptAfter(); to > sc.r.base[s.index] {
				if to < s.large.Whole(s.applied) {
					c.check.did["truncations that keep pieces"]++
				}
				sc.r.base[s.index], sc.db.progress[s.index] = to, s.applied
				s.large.Forget(to)
				s.runs.Forget(to)
			}
		}
	}
}

// seed gives a new database the image of another region, and logs that begin where that image needs them.
// If no region can give one, it gets the whole logs.
func (r *region) seed() {
	clear(r.base[:])
	source := r.c.pick(func(other *region) bool {
		return other.sidecar != nil && !slices.ContainsFunc(other.sidecar.shards, func(s *shard) bool { return s.keptAfter() < other.base[s.index] })
	})
	if source == nil {
		return
	}
	for i, s := range source.sidecar.shards {
		r.db.image[i], r.base[i] = s.applied, s.keptAfter()
	}
}

// assemble reads the body of a commit from this region's log as replay does, unless the image has that commit.
func (s *shard) assemble(d paxosgroup.Delivered) {
	c, db := s.sc.r.c, s.sc.db
	if d.Slot <= db.image[s.index] {
		return
	}
	tx, err := shardlog.ReplayTransaction(s, d, 0)
	if err != nil {
		panic(err)
	}
	body := tx.Payload.Body
	if tx.Fragments != nil {
		err = tx.Fragments(func(part []byte) error {
			body = append(body, part...)
			return nil
		})
	}
	if err != nil {
		c.w.fail("r%d cannot read %v: %w", db.region, c.check.transactionOf(tx.Payload), err)
		return
	}
	c.check.assembled(db, tx.Payload, body)
	switch run, ok := s.runs.Of(tx.Payload.Attempt); {
	case !ok:
	case run.First <= db.image[s.index]:
		c.check.did["pieces applied from before an image"]++
	case run.First <= s.chosenAtStart:
		c.check.did["pieces applied from before a restart"]++
	}
}

// pinned reports whether a log that takes writes is kept for a transaction that has no end in it.
func (c *cluster) pinned() bool {
	for _, r := range c.regions {
		if r.sidecar != nil && slices.ContainsFunc(r.sidecar.shards, func(s *shard) bool { return c.check.log[s.index] == s.index && s.keptAfter() < s.applied }) {
			return true
		}
	}
	return false
}
