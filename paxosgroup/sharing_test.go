package paxosgroup

import (
	"math/rand/v2"
	"testing"
	"time"
)

// newSiblings returns groups whose leaders are in one process. Each has links of its own, so only the windows are shared.
func newSiblings(t *testing.T, n int) []*slowLink {
	var groups []*slowLink
	var leaders []*Replica
	for range n {
		w := newSlowLink(t, func(c *Config) {
			if c.ID == 1 {
				c.Siblings = func() []*Replica { return leaders }
			}
		})
		w.near, w.delay, w.rate = 50*time.Millisecond, 115*time.Millisecond, 50e6
		groups, leaders = append(groups, w), append(leaders, w.rs[0])
	}
	return groups
}

func TestGroupsShareTheirWindows(t *testing.T) {
	for seed := range uint64(3) {
		random := rand.New(rand.NewPCG(seed, 0))
		groups := newSiblings(t, 20)
		small, busy, cfg := groups[0], groups[1:], groups[0].rs[0].cfg
		size := 64<<10 + random.IntN(200<<10)
		own := len(groups) * (cfg.WindowBytesMax/ownWindowShare + entrySize(&Entry{Payload: zeroes[:size]}))
		pass := func(entries int) {
			if small.pass(1, 100) != 1 {
				t.Fatalf("seed %d: a small proposal has to wait for the other groups", seed)
			}
			undecided, inFlight := 0, 0
			for _, w := range busy {
				w.pass(random.IntN(entries+1), size)
			}
			for _, w := range groups {
				undecided += w.rs[0].lead.windowBytes
				inFlight += w.rs[0].peer(3).flow.bytes
			}
			if undecided > 2*cfg.WindowBytesMax+own || inFlight > cfg.FollowerBytesMax+own {
				t.Fatalf("seed %d: %d bytes are undecided, and %d in flight to one follower", seed, undecided, inFlight)
			}
		}
		for range 3000 {
			pass(2)
		}
		for range 10_000 {
			pass(0)
		}
		for i, w := range busy {
			if w.rs[0].chosen < 20 || w.rs[2].chosen != w.rs[0].chosen {
				t.Errorf("seed %d: group %d has chosen %d slots, and its far follower has %d", seed, i, w.rs[0].chosen, w.rs[2].chosen)
			}
		}
	}
}

func TestASilentFollowerOfOneGroupSlowsNoOtherForLong(t *testing.T) {
	groups := newSiblings(t, 2)
	silent, other := groups[0], groups[1]
	silent.rate = 1e9
	silent.write(5*time.Second, 200<<20, 1<<20)
	silent.cut(3)
	silent.write(time.Second, 200<<20, 1<<20)
	other.write(6*time.Second, 1000, 100)
	most := other.rs[0].cfg.FollowerBytesMax
	left := func() int {
		return other.rs[0].sharedWindow(&peer{id: 3, flow: flow{bytes: most}}, most)
	}
	if left() > most/2 {
		t.Fatalf("%d bytes are left beside a full window", left())
	}
	if other.write(silenceMax, 1000, 100); left() != most {
		t.Errorf("%d bytes are left of %d", left(), most)
	}
}
