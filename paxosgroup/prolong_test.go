package paxosgroup

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"
)

// narrowGroup is a group whose links all have the same rate. Replica 1 leads at first.
type narrowGroup struct {
	slowLink
	stuck map[linkID]bool // these links carry nothing
}

func newNarrowGroup(t *testing.T, n ReplicaID, seed uint64, told bool) *narrowGroup {
	w := &narrowGroup{slowLink{t: t, links: map[linkID]*link{}, delay: 30 * time.Millisecond}, map[linkID]bool{}}
	m := Membership{NextID: n + 1}
	for id := ReplicaID(1); id <= n; id++ {
		m.Members = append(m.Members, Member{ID: id, Region: fmt.Sprint("r", id), Kind: Voter})
	}
	for _, member := range m.Members {
		cfg := Config{ID: member.ID, Region: member.Region, Seed: seed + uint64(member.ID)}
		if told {
			cfg.Receiving = func(from ReplicaID) bool {
				id := linkID{from, member.ID, true}
				l := w.links[id]
				return l != nil && len(l.queue)+len(l.due) > 0 && !w.stuck[id]
			}
		}
		r, err := New(cfg, Restored{Base: Base{Membership: m}}, &slowStore{}, w.now)
		if err != nil {
			t.Fatal(err)
		}
		r.SetElectable(w.now, member.ID == 1)
		w.rs = append(w.rs, r)
	}
	w.until(time.Minute, w.rs[0].openingChosen)
	for _, r := range w.rs {
		r.SetElectable(w.now, true)
	}
	return w
}

// until lets time pass, and reports whether the condition came to hold. A replica is ticked only when it has asked for that.
func (w *narrowGroup) until(limit time.Duration, holds func() bool) bool {
	for end := w.now.Add(limit); w.now < end && !holds(); {
		w.now = w.now.Add(time.Millisecond)
		w.eachLink(func(id linkID) {
			if !w.stuck[id] {
				w.carry(w.links[id], true)
			}
		})
		for _, r := range w.rs {
			if r.NextDeadline() <= w.now {
				r.Tick(w.now)
				w.settle(r)
			}
		}
	}
	return holds()
}

func (w *narrowGroup) eachLink(do func(linkID)) {
	for _, from := range w.rs {
		for _, to := range w.rs {
			do(linkID{from.cfg.ID, to.cfg.ID, false})
			do(linkID{from.cfg.ID, to.cfg.ID, true})
		}
	}
}

func (w *narrowGroup) cut(which func(linkID) bool) {
	w.eachLink(func(id linkID) { w.stuck[id] = w.stuck[id] || which(id) })
}

func (w *narrowGroup) kill(dead ReplicaID) {
	w.cut(func(id linkID) bool { return id.from == dead || id.to == dead })
}

// leaderDiesWith has all followers accept an entry, of whose fate they never hear. The links then become narrow.
func (w *narrowGroup) leaderDiesWith(bytes int, rate float64) {
	if _, _, err := w.rs[0].Propose(w.now, make([]byte, bytes)); err != nil {
		w.t.Fatal(err)
	}
	w.settle(w.rs[0])
	w.cut(func(id linkID) bool { return id.to == 1 })
	w.until(3*w.delay, func() bool { return false })
	w.kill(1)
	w.rate = rate
}

// survivor returns one that has reached a stage, or nil.
func (w *narrowGroup) survivor(s stage) *Replica {
	for _, r := range w.rs[1:] {
		if r.stage == s {
			return r
		}
	}
	return nil
}

func TestElectionTakesAsLongAsItsPromises(t *testing.T) {
	for seed := range uint64(12) {
		random := rand.New(rand.NewPCG(seed, 0))
		n, bytes, takes := ReplicaID(3+2*random.IntN(2)), 200_000+random.IntN(800_000), time.Duration(3+random.IntN(20))*time.Second
		w := newNarrowGroup(t, n, 10*seed, true)
		w.leaderDiesWith(bytes, float64(bytes)/takes.Seconds())
		if !w.until(takes+5*time.Second, func() bool { return w.survivor(proposing) != nil }) {
			t.Errorf("seed %d: %d replicas whose promises take %v have no leader, at ballot %v", seed, n, takes, w.rs[1].highest)
		}
	}
}

// The test above would pass in vain if the usual timeouts were enough.
func TestLargePromisesOutlastTheUsualTimeouts(t *testing.T) {
	w := newNarrowGroup(t, 3, 0, false)
	w.leaderDiesWith(1_000_000, 125_000)
	if w.until(30*time.Second, func() bool { return w.survivor(proposing) != nil }) {
		t.Error("a candidate has won although it was not told of the transfer")
	}
}

func TestProlongedCandidacyDoesNotDelayTheNext(t *testing.T) {
	for name, fail := range map[string]func(*narrowGroup, ReplicaID){
		"the candidate dies":       (*narrowGroup).kill,
		"its large packets vanish": func(w *narrowGroup, c ReplicaID) { w.cut(func(id linkID) bool { return id.to == c && id.bulk }) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newNarrowGroup(t, 5, 0, true)
			w.leaderDiesWith(1_000_000, 50_000)
			w.until(10*time.Second, func() bool { return false })
			candidate := w.survivor(preparing)
			if candidate == nil || w.now.Sub(candidate.candidacy.startedAt) < 5*time.Second {
				t.Fatal("no candidate has waited for the promises")
			}
			ballot := candidate.ballot
			fail(w, ballot.Replica)
			if !w.until(3*time.Second, func() bool { return ballot.Less(w.rs[1].promised) || ballot.Less(w.rs[2].promised) }) {
				t.Error("no other election has begun")
			}
		})
	}
}

func TestInheritingLeaderAsksForBeatsAtOnce(t *testing.T) {
	w := newNarrowGroup(t, 3, 0, true)
	w.leaderDiesWith(1_000_000, 125_000)
	for _, r := range w.rs[1:] {
		r.cfg.AppliesFirst = true
		r.Share(NewBeats(r.cfg.ID, uint64(r.cfg.ID), r.cfg.HeartbeatInterval))
	}
	if !w.until(time.Minute, func() bool { return w.survivor(proposing) != nil }) {
		t.Fatal("nobody has won")
	}
	leader := w.survivor(proposing)
	follower := w.survivor(idle)
	w.until(time.Second, func() bool { return false })
	if leader.lead.opened || leader.peer(follower.cfg.ID).covering.life == 0 {
		t.Errorf("while its entries are on their way, beats do not renew the new leader's lease; opened: %t", leader.lead.opened)
	}
}

func TestSlowAnswerIsFetchedOnce(t *testing.T) {
	const bytes = 1_000_000
	w := newNarrowGroup(t, 3, 0, true)
	w.kill(3)
	if _, _, err := w.rs[0].Propose(w.now, make([]byte, bytes)); err != nil {
		t.Fatal(err)
	}
	w.settle(w.rs[0])
	w.until(time.Second, func() bool { return false })
	w.eachLink(func(id linkID) {
		if w.stuck[id] {
			delete(w.links, id)
		}
	})
	clear(w.stuck)
	w.rate = bytes / 10
	if !w.until(15*time.Second, func() bool { return w.rs[2].chosen == w.rs[0].chosen }) {
		t.Fatal("the follower has not caught up")
	}
	for id, l := range w.links {
		if id.to == 3 && l.bytes > bytes/2 {
			t.Errorf("another copy is on its way from replica %d", id.from)
		}
	}
}
