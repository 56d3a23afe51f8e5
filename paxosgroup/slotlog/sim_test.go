package slotlog_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"

	"quorate/paxosgroup"
	"quorate/paxosgroup/slotlog"
	"quorate/paxosgroup/slotlog/simdisk"
	"quorate/test/skip"
)

var (
	simSeed  = flag.Uint64("sim.seed", 0, "replay this seed; 0 takes those of the suite")
	simSeeds = flag.Uint64("sim.seeds", 150, "how many seeds")
)

// TestNothingAcknowledgedIsLost writes to a log, crashes it and makes its disk fail at
// random, and compares the restored records with the appended ones.
func TestNothingAcknowledgedIsLost(t *testing.T) {
	skip.Unless(t, skip.Generated)
	if *simSeed != 0 {
		newWorld(t, *simSeed).run()
		return
	}
	for seed := uint64(1); seed <= *simSeeds; seed++ {
		newWorld(t, seed).run()
		if t.Failed() {
			t.Fatalf("replay: go test ./paxosgroup/slotlog -run '^%s$' -sim.seed=%d", t.Name(), seed)
		}
	}
}

// TestSameSeedSameBytes: a manual log on a simulated disk is deterministic.
func TestSameSeedSameBytes(t *testing.T) {
	first, second := newWorld(t, 7), newWorld(t, 7)
	first.run()
	second.run()
	if !slices.Equal(first.disk.Files(), second.disk.Files()) {
		t.Fatalf("files %v and %v", first.disk.Files(), second.disk.Files())
	}
	for _, name := range first.disk.Files() {
		a, _ := first.disk.ReadFile(name)
		b, _ := second.disk.ReadFile(name)
		if !slices.Equal(a, b) {
			t.Errorf("%s differs", name)
		}
	}
}

// model is what the log must hold for a group. If a slot has several values, the first
// is acknowledged, and any may be found after a crash.
type model struct {
	promised   []paxosgroup.Ballot
	base       []paxosgroup.Slot
	slots      map[paxosgroup.Slot]*cell
	flushed    uint64 // as of the last callback
	top        paxosgroup.Slot
	chosen     paxosgroup.Slot
	nextBallot uint64
}

type cell struct {
	acked    bool // the first version is
	versions []string
}

type world struct {
	t      *testing.T
	seed   uint64
	rng    *rand.Rand
	disk   *simdisk.Disk
	log    manual
	groups []*model
	err    error
}

// manual is a *slotlog.Log, or a *slotlog.Set.
type manual interface {
	Append(g paxosgroup.GroupID, recs []paxosgroup.Record, durable func(error))
	Group(g paxosgroup.GroupID) paxosgroup.Storage
	Flush() bool
	Flushed(g paxosgroup.GroupID) uint64
	Close() error
}

func newWorld(t *testing.T, seed uint64) *world {
	w := &world{t: t, seed: seed, rng: rand.New(rand.NewPCG(seed, 1)), disk: simdisk.New(seed)}
	for range 3 {
		w.groups = append(w.groups, &model{slots: map[paxosgroup.Slot]*cell{}, promised: []paxosgroup.Ballot{{}}, base: []paxosgroup.Slot{0}})
	}
	return w
}

func (w *world) run() {
	w.open()
	for range 400 {
		switch n := w.rng.IntN(100); {
		case n < 55:
			w.append()
		case n < 90:
			w.log.Flush()
		case n < 93:
			w.disk.Crash()
			w.open()
		case n < 95:
			w.disk.Kill()
			w.open()
		case n < 97:
			if err := w.log.Close(); err != nil && w.err == nil {
				w.t.Errorf("seed %d: close: %v", w.seed, err)
			}
			w.open()
		case n < 99:
			w.failOnce()
		default:
			w.fillUp()
		}
		if w.t.Failed() {
			return
		}
	}
}

// failOnce makes the next operation of some kind fail, and restarts the log.
func (w *world) failOnce() {
	fail := []string{simdisk.OpWrite, simdisk.OpSync, simdisk.OpRename, simdisk.OpAllocate, simdisk.OpSyncDir}[w.rng.IntN(5)]
	failed := false
	w.disk.SetFault(func(op, _ string) error {
		if op == fail && !failed {
			failed = true
			return syscall.EIO
		}
		return nil
	})
	for range 5 {
		w.append()
		w.log.Flush()
	}
	w.disk.SetFault(nil)
	if w.rng.IntN(2) == 0 {
		w.disk.Kill()
	} else {
		w.disk.Crash()
	}
	w.open()
}

// fillUp leaves the disk without room for a while. Then the log writes the records that
// have waited, or the power fails meanwhile.
func (w *world) fillUp() {
	w.disk.SetSpace(1)
	for range 20 {
		w.append()
		w.log.Flush()
	}
	w.disk.SetSpace(0)
	if w.rng.IntN(4) > 0 {
		left := w.rng.IntN(6)
		w.disk.SetFault(func(op, _ string) error {
			if op == simdisk.OpSync {
				left--
			}
			if left < 0 {
				return syscall.EIO
			}
			return nil
		})
		w.log.Flush()
		w.disk.SetFault(nil)
		w.disk.Crash()
		w.open()
	}
}

func (w *world) append() {
	g := w.rng.IntN(len(w.groups))
	m := w.groups[g]
	var recs []paxosgroup.Record
	var acks []func()
	for range 1 + w.rng.IntN(3) {
		switch n := w.rng.IntN(10); {
		case n < 6:
			slot := m.chosen + 1 + paxosgroup.Slot(w.rng.IntN(8))
			m.nextBallot++
			payload := fmt.Sprintf("%d/%d/%d %s", g, slot, m.nextBallot, strings.Repeat(string(rune('a'+w.rng.IntN(26))), w.rng.IntN(2000)))
			ballot := paxosgroup.Ballot{Counter: m.nextBallot, Replica: 1}
			recs = append(recs, paxosgroup.Record{Kind: paxosgroup.RecordAccept, Slot: slot, Ballot: ballot,
				Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Term: ballot, Number: 1, Region: "r", Payload: []byte(payload)}})
			c := m.slots[slot]
			if c == nil {
				c = &cell{}
				m.slots[slot] = c
			}
			c.versions = append(c.versions, payload)
			m.promised = append(m.promised, ballot)
			m.top = max(m.top, slot)
			acks = append(acks, func() {
				if i := slices.Index(c.versions, payload); i >= 0 {
					c.acked, c.versions = true, c.versions[i:]
				}
				m.promise(ballot)
			})
		case n < 7:
			m.nextBallot++
			ballot := paxosgroup.Ballot{Counter: m.nextBallot, Replica: 2}
			recs = append(recs, paxosgroup.Record{Kind: paxosgroup.RecordPromise, Ballot: ballot})
			m.promised = append(m.promised, ballot)
			acks = append(acks, func() { m.promise(ballot) })
		case n < 9:
			// RecordChosen is written only for slots that hold something.
			for m.slots[m.chosen+1] != nil && w.rng.IntN(4) > 0 {
				m.chosen++
			}
			recs = append(recs, paxosgroup.Record{Kind: paxosgroup.RecordChosen, Slot: m.chosen})
		default:
			b := paxosgroup.Base{Slot: m.chosen, Membership: paxosgroup.Membership{NextID: 2, Members: []paxosgroup.Member{{ID: 1, Region: "r", Kind: paxosgroup.Voter}}}}
			recs = append(recs, paxosgroup.Record{Kind: paxosgroup.RecordBase, Base: &b})
			m.base = append(m.base, b.Slot)
			acks = append(acks, func() {
				for len(m.base) > 1 && m.base[0] < b.Slot {
					m.base = m.base[1:]
				}
			})
		}
	}
	w.log.Append(paxosgroup.GroupID(g+1), recs, func(err error) {
		if err != nil {
			w.err = err
			return
		}
		for _, ack := range acks {
			ack()
		}
		m.flushed = max(m.flushed, w.log.Flushed(paxosgroup.GroupID(g+1)))
	})
}

func (m *model) promise(b paxosgroup.Ballot) {
	for len(m.promised) > 1 && m.promised[0].Less(b) {
		m.promised = m.promised[1:]
	}
}

// open starts the log again and checks what it gives back.
func (w *world) open() {
	l, restored, err := slotlog.Open(slotlog.Config{Dir: "/log", SegmentBytes: 8 << 10, FS: w.disk, Manual: true})
	if err != nil {
		w.t.Fatalf("seed %d: %v", w.seed, err)
	}
	w.log, w.err = l, nil
	for g, m := range w.groups {
		m.check(w.t, l, w.seed, g, restored[paxosgroup.GroupID(g+1)])
	}
}

func (m *model) check(t testing.TB, log manual, seed uint64, g int, r paxosgroup.Restored) {
	fail := func(format string, args ...any) {
		t.Helper()
		t.Errorf("seed %d: group %d: %s", seed, g+1, fmt.Sprintf(format, args...))
	}
	if n := log.Flushed(paxosgroup.GroupID(g + 1)); n < m.flushed {
		fail("%d batches, and %d were flushed: it would be taken for one put back", n, m.flushed)
	}
	if r.Promised.Less(m.promised[0]) {
		fail("promised %v, was %v", r.Promised, m.promised[0])
	}
	if !slices.Contains(m.base, r.Base.Slot) || r.Base.Slot < m.base[0] {
		fail("base %d, may be %v", r.Base.Slot, m.base)
	}
	if r.Chosen > m.chosen {
		fail("chosen %d, was at most %d", r.Chosen, m.chosen)
	}
	got := map[paxosgroup.Slot]string{}
	for _, a := range r.Accepted {
		got[a.Slot] = string(a.Entry.Payload)
	}
	entries, err := log.Group(paxosgroup.GroupID(g+1)).Chosen(r.Base.Slot+1, r.Chosen, 1<<30)
	if err != nil {
		fail("%v", err)
	}
	for _, e := range entries {
		got[e.Slot] = string(e.Entry.Payload)
	}
	for slot := r.Base.Slot + 1; slot <= m.top; slot++ {
		p, ok := got[slot]
		c := m.slots[slot]
		switch {
		case !ok && c != nil && c.acked:
			fail("slot %d is lost", slot)
		case ok && (c == nil || !slices.Contains(c.versions, p)):
			fail("slot %d holds %.20q", slot, p)
		}
	}
	// What came back is what there is.
	m.promised, m.base, m.chosen = []paxosgroup.Ballot{r.Promised}, []paxosgroup.Slot{r.Base.Slot}, r.Chosen
	clear(m.slots)
	for slot, p := range got {
		m.slots[slot] = &cell{acked: true, versions: []string{p}}
	}
}

// TestPowerFailureWhenRoomReturns: several batches have waited for room, and the power
// fails while they are being written.
func TestPowerFailureWhenRoomReturns(t *testing.T) {
	for seed := uint64(1); seed <= 200; seed++ {
		disk := simdisk.New(seed)
		disk.SetSpace(20 << 10)
		cfg := slotlog.Config{Dir: "/log", SegmentBytes: 8 << 10, FS: disk, Manual: true}
		l, _, err := slotlog.Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		acked := paxosgroup.Slot(0)
		slot := paxosgroup.Slot(0)
		for slot < 30 {
			slot++
			s := slot
			term := paxosgroup.Ballot{Counter: 1, Replica: 1}
			l.Append(1, []paxosgroup.Record{{Kind: paxosgroup.RecordAccept, Slot: s, Ballot: term,
				Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Term: term, Number: uint64(s), Region: "r", Payload: []byte(strings.Repeat("x", 700))}}},
				func(err error) {
					if err == nil {
						acked = s
					}
				})
			l.Flush()
		}
		if acked == slot {
			t.Fatal("the disk did not fill")
		}
		disk.SetSpace(0)
		// The flushes are that of the new segment's header, then those of what waited.
		flushes, failAt := 0, 2+int(seed%3)
		disk.SetFault(func(op, name string) error {
			if op == simdisk.OpSync {
				flushes++
			}
			if flushes == failAt {
				return syscall.EIO
			}
			return nil
		})
		l.Flush()
		disk.SetFault(nil)
		if flushes < failAt {
			t.Fatalf("%d flushes: the power was to fail in number %d", flushes, failAt)
		}
		disk.Crash()
		l, restored, err := slotlog.Open(cfg)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if got := paxosgroup.Slot(len(restored[1].Accepted)); got < acked {
			t.Fatalf("seed %d: %d slots of %d are there", seed, got, acked)
		}
		l.Close()
	}
}

// TestRotMetWhileRunning checks that reading a corrupted record returns an error and
// stops the log, because other parts of the disk may be corrupted too.
func TestRotMetWhileRunning(t *testing.T) {
	disk := simdisk.New(1)
	l, _, err := slotlog.Open(slotlog.Config{Dir: "/log", SegmentBytes: 64 << 10, FS: disk, Manual: true})
	if err != nil {
		t.Fatal(err)
	}
	var last error
	propose := func(s paxosgroup.Slot) {
		term := paxosgroup.Ballot{Counter: 1, Replica: 1}
		l.Append(1, []paxosgroup.Record{{Kind: paxosgroup.RecordAccept, Slot: s, Ballot: term,
			Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Term: term, Number: uint64(s), Region: "r", Payload: []byte(strings.Repeat("x", 700))}}},
			func(err error) { last = err })
		l.Flush()
	}
	for s := paxosgroup.Slot(1); s <= 10; s++ {
		propose(s)
	}
	name := disk.Files()[0]
	for _, n := range disk.Files() {
		if strings.HasSuffix(n, ".log") {
			name = n
		}
	}
	if err := disk.Rot(name, 5000, 3); err != nil {
		t.Fatal(err)
	}
	entries, err := l.Group(1).Chosen(1, 10, 1<<20)
	bad, ok := errors.AsType[*slotlog.CorruptError](err)
	if !ok || len(entries) == 0 || len(entries) == 10 || bad.Slot != paxosgroup.Slot(len(entries)+1) {
		t.Fatalf("%d entries read, and %v", len(entries), err)
	}
	if l.Stats().Damaged != 1 || !errors.Is(l.Lost(1), bad) {
		t.Errorf("%d reads counted, stopped by %v", l.Stats().Damaged, l.Lost(1))
	}
	if propose(11); !errors.Is(last, bad) {
		t.Errorf("an entry is acknowledged by a damaged log: %v", last)
	}
}
