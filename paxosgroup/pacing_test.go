package paxosgroup

import (
	"fmt"
	"testing"
	"time"
)

// places is a group whose leader, replica 1, has a round trip of its own to each follower.
type places struct {
	t       *testing.T
	now     Instant
	rs      []*Replica
	away    map[ReplicaID]time.Duration // round trips from replica 1
	silent  ReplicaID                   // gets nothing
	flights []flight
	flushed Instant // followers answer no Accept before this

	accepts  map[ReplicaID]int // with entries, by receiver
	fetches  int
	proposed map[Slot]Instant
	took     []time.Duration // until they were chosen
	reads    []ReadResult
}

const placesTick = 250 * time.Microsecond

func newPlaces(t *testing.T, millis ...time.Duration) *places {
	w := &places{t: t, away: map[ReplicaID]time.Duration{}, accepts: map[ReplicaID]int{}, proposed: map[Slot]Instant{}}
	n := ReplicaID(len(millis) + 1)
	m := Membership{NextID: n + 1}
	for id := ReplicaID(1); id <= n; id++ {
		m.Members = append(m.Members, Member{ID: id, Region: fmt.Sprintf("r%d", id), Kind: Voter})
	}
	for i, member := range m.Members {
		r, err := New(Config{ID: member.ID, Region: member.Region, Seed: 1}, Restored{Base: Base{Membership: m}}, &slowStore{}, w.now)
		if err != nil {
			t.Fatal(err)
		}
		r.SetElectable(w.now, i == 0)
		w.rs = append(w.rs, r)
		if i > 0 {
			w.away[member.ID] = millis[i-1] * time.Millisecond
		}
	}
	for !w.rs[0].openingChosen() {
		w.pass(placesTick)
	}
	w.load(2*time.Second, time.Millisecond) // so that the leader knows which replicas are near
	w.forget()
	return w
}

func (w *places) forget() { w.accepts, w.fetches, w.took = map[ReplicaID]int{}, 0, nil }

func (w *places) settle(r *Replica) {
	for rd, ok := r.Ready(); ok; rd, ok = r.Ready() {
		for _, d := range rd.Delivered {
			r.store.(*slowStore).entries = append(r.store.(*slowStore).entries, SlotEntry{d.Slot, d.Entry})
			if at, ok := w.proposed[d.Slot]; ok && r == w.rs[0] {
				w.took = append(w.took, w.now.Sub(at))
			}
		}
		w.reads = append(w.reads, rd.Reads...)
		for _, m := range append(rd.Send, rd.AfterSync...) {
			if m.Kind == MsgAccept && len(m.Entries) > 0 {
				w.accepts[m.To]++
			}
			if m.Kind == MsgFetch {
				w.fetches++
			}
			leaves := w.now
			if m.Kind == MsgAccepted {
				leaves = max(leaves, w.flushed)
			}
			if m.To != w.silent {
				w.flights = append(w.flights, flight{leaves.Add(max(w.away[m.From], w.away[m.To]) / 2), m})
			}
		}
		r.Persisted(w.now, rd.Seq)
	}
}

// pass lets time go by. A replica is ticked only when it has asked for that.
func (w *places) pass(d time.Duration) {
	for end := w.now.Add(d); w.now < end; {
		w.now = w.now.Add(placesTick)
		flights := w.flights
		w.flights = nil
		var later []flight
		for _, f := range flights {
			if f.at > w.now {
				later = append(later, f)
				continue
			}
			if err := w.rs[f.m.To-1].Step(w.now, f.m); err != nil {
				w.t.Fatal(err)
			}
			w.settle(w.rs[f.m.To-1])
		}
		w.flights = append(later, w.flights...)
		for _, r := range w.rs {
			if r.NextDeadline() <= w.now {
				r.Tick(w.now)
				w.settle(r)
			}
		}
	}
}

// load proposes an entry at each interval.
func (w *places) load(d, interval time.Duration) {
	for range d / interval {
		w.proposed[w.rs[0].lead.next] = w.now
		if _, _, err := w.rs[0].Propose(w.now, []byte("row")); err != nil {
			w.t.Fatal(err)
		}
		w.settle(w.rs[0])
		w.pass(interval)
	}
}

func (w *places) longest() (d time.Duration) {
	for _, took := range w.took {
		d = max(d, took)
	}
	return d
}

func TestOnlyOneFollowerIsSentEveryEntryAlone(t *testing.T) {
	w := newPlaces(t, 12, 25, 60, 80)
	w.load(time.Second, time.Millisecond)
	if got := w.longest(); got != 25*time.Millisecond {
		t.Errorf("the slowest of %d entries was chosen after %v, want the round trip to the second nearest", len(w.took), got)
	}
	for id, most := range map[ReplicaID]int{2: 160, 3: 1000, 4: 81, 5: 81} {
		if w.accepts[id] > most {
			t.Errorf("replica %d was sent %d Accepts, want at most %d", id, w.accepts[id], most)
		}
	}
	for _, r := range w.rs[1:] {
		// One entry is chosen in each millisecond.
		if behind, most := w.rs[0].chosen-r.chosen, Slot((w.away[r.cfg.ID]/2 + 13*time.Millisecond).Milliseconds()); behind > most {
			t.Errorf("replica %d is %d slots behind, want at most %d", r.cfg.ID, behind, most)
		}
	}
	if w.fetches > 0 {
		t.Errorf("followers asked %d times for what was held for them", w.fetches)
	}
}

func TestFollowersAtOneDistanceAreNotPaced(t *testing.T) {
	w := newPlaces(t, 24, 25, 60, 80)
	w.load(time.Second, time.Millisecond)
	if got := w.longest(); got != 25*time.Millisecond || w.accepts[2] != 1000 {
		t.Errorf("chosen after %v at most, with %d Accepts to the nearest; want 25ms and 1000", got, w.accepts[2])
	}
}

func TestAnEntryThatComesAloneIsVisibleAfterOneWay(t *testing.T) {
	w := newPlaces(t, 12, 25, 60, 80)
	w.pass(time.Second)
	w.load(25*time.Millisecond, 25*time.Millisecond)
	chosen, waited := w.rs[0].chosen, time.Duration(0)
	if chosen != w.rs[0].lead.next-1 {
		t.Fatal("not chosen after a round trip")
	}
	for _, r := range w.rs[1:] {
		due := w.away[r.cfg.ID]/2 + noticeSoonMax
		w.pass(due - waited)
		if waited = due; r.chosen != chosen {
			t.Errorf("replica %d does not know after %v", r.cfg.ID, due)
		}
	}
}

func TestPacedFollowersTakeOverFromASilentOne(t *testing.T) {
	for _, silent := range []ReplicaID{2, 3} {
		w := newPlaces(t, 12, 25, 60, 80)
		w.silent = silent
		w.load(500*time.Millisecond, time.Millisecond)
		if got, most := w.longest(), 73*time.Millisecond; got > most || len(w.took) < 450 {
			t.Errorf("without replica %d: %d entries chosen, after up to %v; want at most %v", silent, len(w.took), got, most)
		}
		w.forget()
		w.load(500*time.Millisecond, time.Millisecond)
		if got := w.longest(); got != 60*time.Millisecond {
			t.Errorf("without replica %d: then chosen after up to %v, want the round trip to the next one", silent, got)
		}
	}
}

// A link that has lost a packet is silent for a round trip.
func TestAFollowerNearlyAsNearCoversALostPacket(t *testing.T) {
	w := newPlaces(t, 60, 70)
	w.load(time.Second, time.Millisecond)
	if most := int(time.Second/trailDelay) + 1; w.accepts[3] > most {
		t.Errorf("the further follower was sent %d Accepts, want at most %d", w.accepts[3], most)
	}
	w.silent = 2
	w.load(200*time.Millisecond, time.Millisecond)
	if got, most := w.longest(), 70*time.Millisecond+trailDelay; got > most {
		t.Errorf("an entry was chosen after %v, want at most %v", got, most)
	}
}

func TestAReadEndsThePauseOfItsFollower(t *testing.T) {
	w := newPlaces(t, 12, 25, 60, 80)
	for id := range uint64(20) { // in each part of the pause
		reader := w.rs[3]
		reader.ReadIndex(w.now, id)
		w.settle(reader)
		w.load(60*time.Millisecond, time.Millisecond)
		if len(w.reads) != 1 || !w.reads[0].OK || reader.chosen < w.reads[0].Slot {
			t.Fatalf("after a round trip: answers %+v, chosen there up to %d", w.reads, reader.chosen)
		}
		w.reads = nil
		w.load(time.Millisecond, time.Millisecond)
	}
	if w.fetches > 0 {
		t.Errorf("it asked %d times for what was held for it", w.fetches)
	}
}

func TestSparseEntriesAreNotHeldOnceChosen(t *testing.T) {
	w := newPlaces(t, 1, 2)
	w.load(time.Second, 10*time.Millisecond)
	w.load(2500*time.Microsecond, 10*time.Millisecond) // a round trip to the nearer one, and one way to the other
	for _, r := range w.rs {
		if proposed := w.rs[0].lead.next - 1; r.chosen != proposed {
			t.Errorf("replica %d knows of slot %d, want %d", r.cfg.ID, r.chosen, proposed)
		}
	}
}

// A slow flush makes the followers' answers overdue. What is proposed meanwhile arrives after the flush, and must not wait for it.
func TestASlowFlushDelaysOnlyItsOwnEntries(t *testing.T) {
	w := newPlaces(t, 60, 80)
	w.load(time.Second, 10*time.Millisecond)
	w.flushed = w.now.Add(70 * time.Millisecond)
	w.load(40*time.Millisecond, 10*time.Millisecond)
	delayed := len(w.took) + int(w.rs[0].lead.next-1-w.rs[0].chosen)
	w.load(time.Second, 10*time.Millisecond)
	if w.longest() < 90*time.Millisecond {
		t.Fatalf("the flush has delayed no entry: the slowest took %v", w.longest())
	}
	if w.took = w.took[delayed:]; w.longest() > 60*time.Millisecond+trailDelay {
		t.Errorf("a later entry was chosen after %v, want the round trip of 60ms", w.longest())
	}
}

// A link stays known as narrow after an upload. Small entries make no queue there, so none is drained.
func TestSmallEntriesAreNotHeldOnANarrowLink(t *testing.T) {
	w := newPlaces(t, 60, 80)
	w.pass(time.Second)
	w.forget()
	for _, p := range w.rs[0].peers {
		p.flow.limited = true
	}
	w.load(25*time.Second, 10*time.Millisecond)
	if got := w.longest(); got != 60*time.Millisecond {
		t.Errorf("the slowest of %d entries was chosen after %v, want the round trip of 60ms", len(w.took), got)
	}
}
