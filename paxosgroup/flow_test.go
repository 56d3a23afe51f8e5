package paxosgroup

import (
	"fmt"
	"testing"
	"time"
)

// slowLink is a group of three replicas, the third of which is reached over links of a
// limited rate. Chosen entries that it fetches use other links.
type slowLink struct {
	t     *testing.T
	now   Instant
	rs    []*Replica
	links map[linkID]*link
	rate  float64 // bytes per second from and to 3; 0: it takes no time
	delay time.Duration
	dead  bool // 3 takes nothing, and nothing is lost

	near    time.Duration // between 1 and 2; 0: delay
	gone    ReplicaID     // all messages from and to it are lost
	carried [2]int        // bytes of payload that 3 has got in Accepts, and in answers to fetches
}

type linkID struct {
	from, to ReplicaID
	bulk     bool
}

type link struct {
	queue []Message
	bytes int
	sent  float64 // of the first in the queue
	due   []flight
}

type slowStore struct {
	entries []SlotEntry
	read    int // bytes of payload
}

func (s *slowStore) Chosen(from, to Slot, maxBytes int) ([]SlotEntry, error) {
	n := 0
	for i := from - 1; i < to; i++ {
		n += len(s.entries[i].Entry.Payload)
		if n > maxBytes && i >= from {
			to = i
			break
		}
	}
	s.read += n
	return s.entries[from-1 : to], nil
}

func newSlowLink(t *testing.T, change func(*Config)) *slowLink {
	w := &slowLink{t: t, links: make(map[linkID]*link), delay: time.Millisecond}
	m := Membership{NextID: 4}
	for id := ReplicaID(1); id <= 3; id++ {
		m.Members = append(m.Members, Member{ID: id, Region: fmt.Sprintf("r%d", id), Kind: Voter})
	}
	for id := ReplicaID(1); id <= 3; id++ {
		cfg := Config{ID: id, Region: fmt.Sprintf("r%d", id), Seed: 1}
		if change != nil {
			change(&cfg)
		}
		r, err := New(cfg, Restored{Base: Base{Membership: m}}, &slowStore{}, w.now)
		if err != nil {
			t.Fatal(err)
		}
		r.SetElectable(w.now, id == 1)
		w.rs = append(w.rs, r)
	}
	for w.rs[0].role != Leader {
		w.pass(0, 0)
	}
	return w
}

func bytesOf(m Message) int {
	n := 40 + 8*len(m.Slots)
	for _, e := range m.Entries {
		n += flowEntryBytes + len(e.Entry.Payload)
	}
	for _, a := range m.Accepted {
		n += flowEntryBytes + len(a.Entry.Payload)
	}
	return n
}

func (w *slowLink) settle(r *Replica) {
	for {
		rd, ok := r.Ready()
		if !ok {
			return
		}
		for _, d := range rd.Delivered {
			r.store.(*slowStore).entries = append(r.store.(*slowStore).entries, SlotEntry{d.Slot, d.Entry})
		}
		for _, m := range append(rd.Send, rd.AfterSync...) {
			if m.From == w.gone || m.To == w.gone {
				continue
			}
			id := linkID{m.From, m.To, m.Kind == MsgLearn || m.Kind == MsgPromise && bytesOf(m) > flowLargeBytes}
			if w.links[id] == nil {
				w.links[id] = &link{}
			}
			w.links[id].queue = append(w.links[id].queue, m)
			w.links[id].bytes += bytesOf(m)
		}
		r.Persisted(w.now, rd.Seq)
	}
}

// zeroes is the payload of all entries, so that a long log takes little memory.
var zeroes = make([]byte, 1<<20)

// pass advances the time by a millisecond, and proposes up to count entries of size
// bytes, as far as there is room for them. It returns how many were proposed.
func (w *slowLink) pass(count, size int) (taken int) {
	w.now = w.now.Add(time.Millisecond)
	for from := ReplicaID(1); from <= 3; from++ {
		for to := ReplicaID(1); to <= 3; to++ {
			for _, bulk := range []bool{false, true} {
				w.carry(w.links[linkID{from, to, bulk}], from == 3 || to == 3)
			}
		}
	}
	for range count {
		if _, _, err := w.rs[0].Propose(w.now, zeroes[:size]); err != nil {
			break
		}
		taken++
	}
	for _, r := range w.rs {
		r.Tick(w.now)
		w.settle(r)
	}
	return taken
}

func (w *slowLink) carry(l *link, slow bool) {
	if l == nil || slow && w.dead {
		return
	}
	room := 1e12
	if slow && w.rate > 0 {
		room = w.rate / 1000
	}
	l.sent += room
	for len(l.queue) > 0 && l.sent >= float64(bytesOf(l.queue[0])) {
		m := l.queue[0]
		l.sent -= float64(bytesOf(m))
		l.bytes -= bytesOf(m)
		l.queue = l.queue[1:]
		delay := w.delay
		if !slow && w.near != 0 {
			delay = w.near
		}
		l.due = append(l.due, flight{w.now.Add(delay), m})
	}
	if len(l.queue) == 0 {
		l.sent = 0
	}
	for len(l.due) > 0 && l.due[0].at <= w.now {
		m := l.due[0].m
		l.due = l.due[1:]
		for _, e := range m.Entries {
			if m.To == 3 && m.Kind == MsgAccept {
				w.carried[0] += len(e.Entry.Payload)
			} else if m.To == 3 {
				w.carried[1] += len(e.Entry.Payload)
			}
		}
		if err := w.rs[m.To-1].Step(w.now, m); err != nil {
			w.t.Fatal(err)
		}
		w.settle(w.rs[m.To-1])
	}
}

func (w *slowLink) peer() PeerStatus { return w.rs[0].Status().Peers[1] }

// queued returns the bytes that wait on the link by which a quorum's Accepts would
// reach replica 3.
func (w *slowLink) queued() int { return w.links[linkID{1, 3, false}].bytes }

func TestWindowFollowsTheLink(t *testing.T) {
	w := newSlowLink(t, nil)
	load := func(d time.Duration) (taken int) {
		for end := w.now.Add(d); w.now < end; {
			taken += w.pass(20, 500)
		}
		return taken
	}
	before := load(2 * time.Second)
	if p := w.peer(); p.WindowBytes < flowFirstBytes || w.rs[2].chosen+100 < w.rs[0].chosen {
		t.Fatalf("a fast link: %+v, chosen up to %d of %d", p, w.rs[2].chosen, w.rs[0].chosen)
	}
	w.rate = 250_000 // 2 Mbit/s, of 10 MB/s that are proposed
	most := 0
	for k := range 100 {
		taken := 0
		for range 10 {
			taken += load(10 * time.Millisecond)
			most = max(most, w.queued())
		}
		if taken < before/20*9/10 {
			t.Fatalf("%d proposals taken in 100 ms, %d before", taken, before/20)
		}
		if p := w.peer(); k > 30 && w.queued() > 2*(flowFloorBytes+acceptBytesMax/16) {
			t.Fatalf("after %d ms: %d bytes queued: %+v", (k+1)*100, w.queued(), p)
		}
	}
	// That the link has fallen is to show before it has more to carry than a second takes.
	if most > int(w.rate) {
		t.Errorf("%d bytes were queued when the link had fallen", most)
	}
	t.Logf("slow: at most %d bytes queued; %+v, %d bytes queued, chosen up to %d of %d", most, w.peer(), w.queued(), w.rs[2].chosen, w.rs[0].chosen)
	w.rate = 0
	healed := w.now
	for w.rs[2].chosen+100 < w.rs[0].chosen || w.peer().Behind {
		if load(time.Millisecond); w.now > healed.Add(5*time.Second) {
			t.Fatalf("not at full rate within 5 s: %+v, chosen up to %d of %d", w.peer(), w.rs[2].chosen, w.rs[0].chosen)
		}
	}
	t.Logf("caught up after %v: %+v", w.now.Sub(healed), w.peer())
}

func TestStalledFollowerIsNotSentMoreThanItsWindow(t *testing.T) {
	w := newSlowLink(t, nil)
	for range 500 {
		w.pass(10, 500)
	}
	w.dead = true
	chosen := w.rs[0].chosen
	for range 100_000 {
		w.pass(1, 500)
	}
	if w.rs[0].chosen < chosen+99_000 {
		t.Errorf("the others chose %d entries of 100000", w.rs[0].chosen-chosen)
	}
	// Heartbeats continue; a transport closes such a link after 2 s.
	if w.queued() > flowFirstBytes+100_000/100*bytesOf(Message{})*3 {
		t.Errorf("%d bytes queued in %d messages", w.queued(), len(w.links[linkID{1, 3, false}].queue))
	}
	if f := &w.rs[0].peers[1].flow; len(f.flights) > 10_000 || len(f.again) > 0 {
		t.Errorf("%d Accepts remembered, %d to be repeated", len(f.flights), len(f.again))
	}
	w.dead = false
	healed := w.now
	for w.rs[2].chosen+10 < w.rs[0].chosen || w.peer().Behind {
		if w.pass(1, 500); w.now > healed.Add(5*time.Second) {
			t.Fatalf("not caught up within 5 s: %+v, chosen up to %d of %d", w.peer(), w.rs[2].chosen, w.rs[0].chosen)
		}
	}
}

// TestLostAcceptsAreSentAgainOnce: an Accept is sent again when the answer to a later
// one proves that it was lost, and only then.
func TestLostAcceptsAreSentAgainOnce(t *testing.T) {
	w := newSlowLink(t, nil)
	w.pass(1, 10)
	lost := linkID{1, 2, false}
	other := linkID{1, 3, false}
	for range 20 {
		w.pass(0, 0)
	}
	// 3 hears nothing at all, so that nothing is chosen; 2 loses one Accept.
	for range 3 {
		if _, _, err := w.rs[0].Propose(w.now, []byte("x")); err != nil {
			t.Fatal(err)
		}
		w.settle(w.rs[0])
	}
	q := w.links[lost].queue
	if len(q) != 3 {
		t.Fatalf("%d messages to 2", len(q))
	}
	w.links[lost].queue = append(q[:1:1], q[2])
	w.links[other].queue = nil
	sent := 0
	for range 10 {
		w.pass(0, 0)
		w.links[other].queue = nil
		for _, m := range w.links[lost].queue {
			if m.Kind == MsgAccept {
				sent += len(m.Entries)
			}
		}
	}
	if sent != 1 || w.rs[0].chosen != w.rs[0].lead.next-1 {
		t.Fatalf("%d entries sent again, chosen up to %d of %d", sent, w.rs[0].chosen, w.rs[0].lead.next-1)
	}
}

// A round trip of 250 ms must not count as the sign of a narrow link.
func TestFollowerCatchesUpOnALongRoute(t *testing.T) {
	w := newSlowLink(t, nil)
	w.dead = true
	for range 1000 {
		w.pass(1, 20_000)
	}
	for _, l := range w.links { // what was on its way is lost
		*l = link{}
	}
	w.dead, w.delay, w.rate = false, 125*time.Millisecond, 5e6
	// The link carries the 20 MB in 4 s.
	for missed, end := w.rs[0].chosen, w.now.Add(12*time.Second); w.rs[2].chosen < missed; w.pass(0, 0) {
		if w.now > end {
			t.Fatalf("after 12 s it has %d slots of %d, and asks for %d bytes at a time", w.rs[2].chosen, missed, w.rs[2].fetch.bytesMax)
		}
	}
}

// TestFarFollowersNeedNotFetch: entries that are held back for followers outside the
// nearest quorum stay in memory until they are sent, however large they are.
func TestFarFollowersNeedNotFetch(t *testing.T) {
	for _, size := range []int{100, 100_000, 900_000} {
		w := newSlowLink(t, nil)
		for range 20 {
			w.pass(1, 10) // so that the leader knows which replicas are near
		}
		fetched := 0
		for k := range 200 {
			w.pass(max(0, 2-k%4), size)
			if w.rs[1].fetch.until != 0 || w.rs[2].fetch.until != 0 {
				fetched++
			}
		}
		if fetched > 0 || w.rs[1].chosen+20 < w.rs[0].chosen || w.rs[2].chosen+20 < w.rs[0].chosen {
			t.Errorf("entries of %d bytes: for %d ms asked for, chosen up to %d, %d and %d", size, fetched, w.rs[0].chosen, w.rs[1].chosen, w.rs[2].chosen)
		}
	}
}

func TestLargeEntryEndsAnAccept(t *testing.T) {
	var r Replica
	for i, size := range []int{10, flowLargeBytes, flowLargeBytes, 10, 10} {
		r.lead.tail.add(SlotEntry{Slot: Slot(i + 1), Entry: Entry{Payload: make([]byte, size)}})
	}
	r.lead.next = 6
	for first, want := range map[Slot]int{1: 2, 3: 1, 4: 2} {
		if got := len(r.gather(first).entries); got != want {
			t.Errorf("the Accept from slot %d has %d entries, want %d", first, got, want)
		}
	}
}
