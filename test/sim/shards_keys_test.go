package sim

import (
	"slices"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/cluster/placement"
)

// In runs with keys, some commits of main add a parent, and each commit of another shard refers to the newest parent that its
// database shows. The steps follow sidecar/shard/foreignkeys.go.

func withKeys(p *shardPlan) {
	p.refers, p.writeEvery, p.readEvery = true, 40*ms, time.Second
}

// refer decides what a transaction that begins does about keys.
func (c *cluster) refer(db *database, t *transaction) {
	if t.shard == mainShard {
		t.addsKey = c.w.rng.IntN(2) == 0
		t.unawaited = t.addsKey && !c.quiet && c.w.rng.IntN(3) == 0
		return
	}
	for t.parent = db.visible(mainShard); t.parent != nil && !t.parent.addsKey; {
		t.parent = t.parent.prev
	}
}

// noteKeys is what capture reports of a record of the WAL, after the ledger has seen its commit begin.
func (sc *sidecar) noteKeys(tx *transaction, end entry.LSN) {
	if tx == nil && sc.db.replayedKeys[end] {
		sc.keys.Add(0)
	} else if tx != nil && tx.addsKey {
		sc.keys.Add(end)
	}
}

// proposeNeeds precedes the proposal of a commit, and reports whether that may follow.
func (s *shard) proposeNeeds(t *task, term paxosgroup.Ballot) bool {
	sc, did := s.sc, s.sc.r.c.check.did
	var need placement.Need
	var after paxosgroup.Slot
	decided := func() bool {
		need, after = sc.directory().NextNeed(&sc.keys, s, term, 0)
		return need != placement.AwaitKeys
	}
	if !decided() {
		did["children that waited for their parent's commit"]++
		t.await(func() bool { return decided() || sc.restarting() })
	}
	switch need {
	case placement.AwaitKeys, placement.WithholdKeys:
		did["children withheld"]++
		s.withhold(term)
	case placement.NoteNeed:
		sc.keys.Covered(s.account.Group, term)
		p := &entry.Placement{Shard: shardNames[s.index], Number: uint32(s.account.Group), Step: entry.Needs, After: uint64(after)}
		s.proposeCaptured(t, term, entry.Payload{Type: entry.TypePlacement, Placement: p})
	}
	return !s.account.Unproposed
}

// awaitMain is what replay does at another region's Needs or Admitted.
func (s *shard) awaitMain(t *task, p *entry.Placement) {
	sc, after := s.sc, paxosgroup.Slot(p.After)
	s.awaits = after
	t.await(func() bool {
		waits := func(tx *transaction) bool { return tx.log == mainShard && tx.effective && tx.slot <= after }
		return sc.directory().MayApply(s, s, p) && !slices.ContainsFunc(sc.db.sessions, waits)
	})
}

// hasParent checks a child that replay applies.
func (c *shardCheck) hasParent(db *database, t *transaction) {
	if t.parent == nil {
		return
	}
	c.did["children replayed"]++
	if !db.head[mainShard].contains(t.parent) || t.parent.db == db && !t.parent.ended {
		c.w.fail("r%d shows %v without its parent, %v", db.region, t, t.parent)
	}
}
