package paxosgroup

import (
	"math/rand/v2"
	"testing"
	"time"
)

// newFarLink returns a group whose third replica is a round trip of 230 ms away, on 100 Mbit/s.
func newFarLink(t *testing.T) *slowLink {
	w := newSlowLink(t, nil)
	w.near, w.delay, w.rate = 5*time.Millisecond, 115*time.Millisecond, 12.5e6
	w.write(3*time.Second, 100_000, 1000) // so that the leader knows the distances
	return w
}

// write proposes entries of a size at a rate in bytes per second, and returns how many bytes the leader has taken.
func (w *slowLink) write(d time.Duration, rate, size int) (taken int) {
	for end, due := w.now.Add(d), 0; w.now < end; {
		due += rate / 1000
		taken += size * w.pass(due/size, size)
		due %= size
	}
	return taken
}

// cut loses what is on its way to or from a replica, and all that follows.
func (w *slowLink) cut(id ReplicaID) {
	w.gone = id
	for ends, l := range w.links {
		if ends.from == id || ends.to == id {
			*l = link{}
		}
	}
}

// catchUp goes on writing until replica 3 has all that was chosen a second before, and returns how long that has taken.
func (w *slowLink) catchUp(rate, size int) (took time.Duration, written int) {
	const step = 250 * time.Millisecond
	chosen := []Slot{w.rs[0].chosen}
	for ; w.rs[2].chosen < chosen[max(0, len(chosen)-5)]; chosen = append(chosen, w.rs[0].chosen) {
		written += w.write(step, rate, size)
		if took += step; took > 5*time.Minute {
			w.t.Fatalf("it has %d slots of %d: %+v", w.rs[2].chosen, w.rs[0].chosen, w.peer())
		}
	}
	return took, written
}

// The time of these tests is simulated. A standby would need the gap divided by what the writes leave of the link.
func TestAGapIsClosedAsFastAsTheLinkAllows(t *testing.T) {
	for seed := range uint64(8) {
		random := rand.New(rand.NewPCG(seed, 0))
		size := []int{500, 8000, 52_000, 104_000}[seed%4]
		rate, outage := 1_000_000+random.IntN(5_000_000), time.Duration(2000+random.IntN(8000))*time.Millisecond
		w := newFarLink(t)
		w.write(3*time.Second, rate, size)
		if seed%3 == 0 {
			w.rate = 125_000
		} else {
			w.cut(3)
		}
		gap := w.write(outage, rate, size)
		w.gone, w.rate, w.carried = 0, 12.5e6, [2]int{}
		took, written := w.catchUp(rate, size)
		standby := time.Duration(float64(gap) / (w.rate - float64(rate)) * float64(time.Second))
		t.Logf("seed %d: %d MB at %d kB/s in entries of %d bytes took %v, of %v at least; carried %v of %d", seed, gap>>20, rate/1000, size, took, standby.Round(time.Millisecond), w.carried, gap+written)
		if took > standby*3/2+3*time.Second { // the window has to grow first
			t.Errorf("seed %d: it took %v, and the link needs %v", seed, took, standby)
		}
		if w.carried[1] > gap/4 { // here fetches have a link of their own, which is always warm
			t.Errorf("seed %d: %d bytes were fetched, of a gap of %d", seed, w.carried[1], gap)
		}
		if crossed := w.carried[0] + w.carried[1]; crossed > (gap+written)*11/10+rate {
			t.Errorf("seed %d: %d bytes have crossed the link for %d", seed, crossed, gap+written)
		}
	}
}

func TestAFarFollowerKeepsUpWithHalfOfItsLink(t *testing.T) {
	for _, size := range []int{500, 52_000, 104_000} {
		w := newFarLink(t)
		w.write(5*time.Second, 6_250_000, size)
		for second := range 12 {
			chosen := w.rs[0].chosen
			if w.write(time.Second, 6_250_000, size); w.rs[2].chosen < chosen {
				t.Fatalf("entries of %d bytes: after %d s it is more than a second behind: %+v", size, second, w.peer())
			}
		}
	}
}

// The leader still has the shortest round trip of the old route, which is far less than answers take now.
func TestAFollowerKeepsUpWhenItsRouteGetsLonger(t *testing.T) {
	for _, size := range []int{500, 8000, 104_000} {
		w := newSlowLink(t, nil)
		w.near, w.delay, w.rate = 5*time.Millisecond, 20*time.Millisecond, 12.5e6
		w.write(3*time.Second, 100_000, 1000)
		w.delay, w.rate = 150*time.Millisecond, 125_000
		w.write(3*time.Second, 1_250_000, size)
		w.rate = 12.5e6
		if took, _ := w.catchUp(1_250_000, size); took > 4*time.Second {
			t.Errorf("entries of %d bytes: a bad spell of 3 s was made up for in %v: %+v", size, took, w.peer())
		}
	}
}

func TestNewEntriesGoFirstWhenTheQuorumNeedsAFollowerThatLags(t *testing.T) {
	w := newFarLink(t)
	w.cut(3)
	for gap := 0; gap < 1<<30; {
		gap += w.write(time.Second, 200<<20, 1<<20)
	}
	w.gone = 0
	w.write(5*time.Second, 10_000, 1000)
	if w.carried[0] < 10<<20 || !w.rs[0].lags(w.rs[0].peers[1]) {
		t.Fatalf("it is not being sent the gap: %v, %+v", w.carried, w.peer())
	}
	w.cut(2)
	first := w.rs[0].lead.next
	if w.write(1500*time.Millisecond, 10_000, 1000); w.rs[0].chosen <= first { // the leader has to notice, and the window to empty
		t.Fatal("commits wait for the gap")
	}
	for second, before := 0, w.rs[2].chosen; second < 10; second++ {
		proposed := w.rs[0].lead.next
		if w.write(time.Second, 10_000, 1000); w.rs[0].chosen < proposed {
			t.Fatalf("after %d s, slot %d has not been chosen for a second, but only %d", second, proposed, w.rs[0].chosen)
		}
		if second == 9 && (w.rs[2].chosen <= before+20 || w.rs[2].chosen >= proposed) {
			t.Errorf("meanwhile the follower has come from slot %d to %d, of %d", before, w.rs[2].chosen, proposed)
		}
	}
	w.gone = 0
	w.catchUp(10_000, 1000)
}

// A follower has taken as many new entries as it may hold, while the quorum needed it.
func TestAFollowerThatIsFullStillTakesItsGap(t *testing.T) {
	w := newFarLink(t)
	w.cut(3)
	w.write(time.Second, 200<<20, 8000)
	w.write(2*time.Second, 200<<20, 1<<20)
	w.cut(2)
	w.write(10*time.Second, 5<<20, 8000)
	if w.rs[2].logBytes <= 2*w.rs[2].cfg.WindowBytesMax {
		t.Fatalf("it holds only %d bytes", w.rs[2].logBytes)
	}
	w.gone = 0
	if took, _ := w.catchUp(10_000, 1000); took > 70*time.Second {
		t.Errorf("it took %v", took)
	}
}

func TestTheLogIsReadOnceAndInBoundedPieces(t *testing.T) {
	w := newFarLink(t)
	w.cut(3)
	gap := w.write(5*time.Second, 20<<20, 100_000)
	w.gone = 0
	store, most := w.rs[0].store.(*slowStore), 0
	for store.read = 0; w.rs[2].chosen < w.rs[0].chosen; {
		before := store.read
		w.pass(0, 0)
		most = max(most, store.read-before)
	}
	if most > 2*catchUpBurstBytes || store.read > 2*gap {
		t.Errorf("%d bytes were read for %d, up to %d at a time", store.read, gap, most)
	}
}
