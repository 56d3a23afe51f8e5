package runner

import (
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"quorate/paxosgroup"
)

func TestRecentKeepsTheNewest(t *testing.T) {
	r := recent{bytesMax: 10 * (deliveredWeight + 100), entriesMax: 1 << 20}
	for s := paxosgroup.Slot(1); s <= 10_000; s++ {
		r.add(&paxosgroup.Delivered{Slot: s, Entry: paxosgroup.Entry{Payload: make([]byte, 100)}})
		first := max(1, int(s)-9)
		if r.first() != paxosgroup.Slot(first) {
			t.Fatalf("after slot %d the first is %d, want %d", s, r.first(), first)
		}
	}
	behind := 0
	for _, c := range r.chunks {
		behind += len(c.entries)
	}
	if behind > 4*10 {
		t.Errorf("%d entries are in memory for 10", behind)
	}
	// A chunk may end before maxBytes; all chunks together have no gap.
	for next := paxosgroup.Slot(9_991); next <= 10_000; {
		got := r.read(next, 250)
		if len(got) < 1 || len(got) > 2 {
			t.Fatalf("read %d entries", len(got))
		}
		for _, d := range got {
			if d.Slot != next {
				t.Fatalf("read slot %d, want %d", d.Slot, next)
			}
			next++
		}
	}
	for _, c := range []struct {
		from, to paxosgroup.Slot
		maxBytes int
		want     int
	}{{9_991, 20_000, 1 << 20, 10}, {9_995, 9_996, 1 << 20, 2}, {9_991, 10_000, 250, 2}, {9_991, 10_000, 1, 1}, {10_001, 10_001, 1, 0}} {
		if got := r.chosen(c.from, c.to, c.maxBytes); len(got) != c.want || c.want > 0 && got[0].Slot != c.from {
			t.Errorf("chosen from %d to %d, at most %d bytes: %d entries, want %d", c.from, c.to, c.maxBytes, len(got), c.want)
		}
	}
	// An entry that exceeds the whole limit is kept alone.
	r.add(&paxosgroup.Delivered{Slot: 10_001, Entry: paxosgroup.Entry{Payload: make([]byte, 1<<20)}})
	if r.first() != 10_001 {
		t.Errorf("first is %d", r.first())
	}
}

func TestMissedTime(t *testing.T) {
	wall := time.Unix(1_000_000, 0)
	boot := paxosgroup.Instant(5 * time.Second)
	var m missedTime
	for _, step := range []struct {
		name       string
		wall, boot time.Duration
		want       time.Duration
	}{
		{"first look", 0, 0, 0},
		{"both go on", time.Second, time.Second, 0},
		{"both counted a suspend", time.Hour, time.Hour, 0},
		{"the wall clock was slewed", 1100 * time.Millisecond, time.Second, 0},
		{"the machine stood still unnoticed", 11 * time.Second, time.Second, 10 * time.Second},
		{"and goes on", time.Second, time.Second, 0},
		{"the wall clock was set back", -time.Hour, time.Second, -time.Hour - time.Second},
	} {
		wall, boot = wall.Add(step.wall), boot.Add(step.boot)
		if got := m.look(wall, boot); got != step.want {
			t.Errorf("%s: %v, want %v", step.name, got, step.want)
		}
	}
}

func TestBootTimeGoesOn(t *testing.T) {
	before := time.Now()
	a := BootTime()
	time.Sleep(2 * time.Millisecond)
	d := BootTime().Sub(a)
	if around := time.Since(before); d < 2*time.Millisecond || d > around+time.Millisecond {
		t.Errorf("%v passed within %v", d, around)
	}
}

func TestGroupsShareTheMemoryForRecentEntries(t *testing.T) {
	var e Engine
	for range 20 {
		e.order = append(e.order, &EngineGroup{guard: new(sync.Mutex), recent: recent{bytesMax: recentBytesDefault, entriesMax: recentEntriesDefault}})
	}
	random, payload, last := rand.New(rand.NewPCG(1, 0)), make([]byte, 2<<20), make([]paxosgroup.Slot, len(e.order))
	add := func(i, size int) {
		last[i]++
		d := &paxosgroup.Delivered{Slot: last[i], Entry: paxosgroup.Entry{Payload: payload[:size]}}
		e.order[i].recent.add(d)
		e.shareRecent(weight(d))
	}
	add(0, 100)
	for range 5000 {
		add(1+random.IntN(len(last)-1), random.IntN(1<<random.IntN(22)))
		together := 0
		for i, g := range e.order {
			if together += g.recent.bytes; g.recent.count > 0 && g.recent.first()+paxosgroup.Slot(g.recent.count) != last[i]+1 {
				t.Fatalf("group %d holds %d entries from slot %d, and its last is %d", i, g.recent.count, g.recent.first(), last[i])
			}
		}
		if together > recentTogetherMax+chunkBytesMax {
			t.Fatalf("the groups hold %d bytes", together)
		}
	}
	if e.order[0].recent.count != 1 {
		t.Error("the group with one small entry has lost it")
	}
}
