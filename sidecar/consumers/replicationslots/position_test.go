package replicationslots

import (
	"math/rand/v2"
	"slices"
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// A reader that goes by numbers meets exactly the slots that order a shard's commits, each once and in order,
// wherever it begins.
func TestNumbersFollowTheMoves(t *testing.T) {
	type place struct {
		own  bool
		slot paxosgroup.Slot
	}
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var r registry
		var ordered []place
		var main, own paxosgroup.Slot
		apart := false
		for range rng.IntN(movesKept) {
			for range rng.IntN(4) {
				if main++; !apart {
					ordered = append(ordered, place{false, main})
				}
			}
			step := &entry.Placement{Shard: "eu", Step: entry.Apart}
			if main++; apart {
				for range 2 + rng.IntN(4) { // at least Opened and Closed
					own++
					ordered = append(ordered, place{true, own})
				}
				step.Step, step.After = entry.Folded, uint64(own)
			} else {
				ordered = append(ordered, place{false, main})
			}
			r.place(main, step)
			apart = !apart
		}
		h := r.Shards["eu"]
		end := h.latest(position{})
		if want := (position{main, own, apart}); end != want {
			t.Fatalf("seed %d: the moves end at %+v, want %+v", seed, end, want)
		}
		var read []place
		var start position
		for number := uint64(0); number < end.number(); {
			p, last := h.locate(start, number)
			if fromZero, _ := h.locate(position{}, number); p != fromZero || p.number() < number {
				t.Fatalf("seed %d: number %d is at %+v from %+v, and at %+v from the beginning", seed, number, p, start, fromZero)
			}
			if rng.IntN(3) == 0 { // it is confirmed
				start = p
			}
			if p.number() > number {
				number = p.number()
				continue
			}
			slot, _ := p.moving()
			inMain, inOwn := h.needs(p)
			if needed := map[bool]paxosgroup.Slot{false: inMain, true: inOwn}[p.Apart]; slot >= last || needed != slot {
				t.Fatalf("seed %d: %+v reads up to slot %d, and keeps the log after slot %d", seed, p, last, needed)
			}
			read, number = append(read, place{p.Apart, slot + 1}), number+1
		}
		if !slices.Equal(read, ordered) {
			t.Fatalf("seed %d: read %v, want %v", seed, read, ordered)
		}
	}
}
