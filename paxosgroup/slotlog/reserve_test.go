package slotlog_test

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"

	"quorate/paxosgroup"
	"quorate/paxosgroup/slotlog"
	"quorate/paxosgroup/slotlog/simdisk"
)

// TestFullDiskGivesUpSpace fills a disk until several segments wait for room, again and again. Each
// time a base must free it, also after a restart.
func TestFullDiskGivesUpSpace(t *testing.T) {
	disk := simdisk.New(1)
	disk.SetSpace(64 << 10)
	cfg := slotlog.Config{Dir: "/log", SegmentBytes: 8 << 10, FS: disk, Manual: true}
	l, _, err := slotlog.Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	term := paxosgroup.Ballot{Counter: 1, Replica: 1}
	var last, acked paxosgroup.Slot
	for round := range 6 {
		for last < acked+20 {
			last++
			slot := last
			entry := paxosgroup.Entry{Kind: paxosgroup.KindData, Term: term, Number: uint64(slot), Region: "r", Payload: []byte(strings.Repeat("x", 900))}
			l.Append(1, []paxosgroup.Record{{Kind: paxosgroup.RecordAccept, Slot: slot, Ballot: term, Entry: entry}, {Kind: paxosgroup.RecordChosen, Slot: slot}},
				func(err error) {
					if err != nil || slot != acked+1 {
						t.Errorf("slot %d is acknowledged after slot %d: %v", slot, acked, err)
					}
					acked = slot
				})
			l.Flush()
		}
		if round%2 == 1 {
			disk.Crash()
			var restored map[paxosgroup.GroupID]paxosgroup.Restored
			if l, restored, err = slotlog.Open(cfg); err != nil {
				t.Fatalf("start on the full disk: %v", err)
			}
			if last = restored[1].Chosen; last < acked {
				t.Fatalf("%d slots are restored, and %d were acknowledged", last, acked)
			}
			acked = last
			l.Flush()
		}
		if !l.Full() {
			t.Fatalf("round %d: the disk is not full", round)
		}
		base, cut := paxosgroup.Base{Slot: acked - 3}, errors.New("the base is not flushed")
		l.Append(1, []paxosgroup.Record{{Kind: paxosgroup.RecordBase, Base: &base}}, func(err error) { cut = err })
		for l.Flush() {
		}
		if cut != nil || l.Full() || acked != last {
			t.Fatalf("round %d: %v; full %v, %d of %d slots acknowledged", round, cut, l.Full(), acked, last)
		}
		if entries, err := l.Group(1).Chosen(base.Slot+1, last, 1<<20); err != nil || len(entries) != int(last-base.Slot) {
			t.Fatalf("round %d: %d entries of %d are readable: %v", round, len(entries), last-base.Slot, err)
		}
		if !slices.Contains(disk.Files(), "/log/reserve.unused") {
			t.Fatalf("round %d: no new reserve among %v", round, disk.Files())
		}
	}
}

// TestNothingAcknowledgedIsLostOnASmallDisk lets three groups truncate at random on a disk that is full
// much of the time, and has the power fail at any operation.
func TestNothingAcknowledgedIsLostOnASmallDisk(t *testing.T) {
	reserves := 0
	for seed := uint64(1); seed <= 60 && !t.Failed(); seed++ {
		w := newWorld(t, seed)
		w.disk.SetSpace(90 << 10)
		w.open()
		rng := rand.New(rand.NewPCG(seed, 2))
		for range 8 {
			left := 20 + rng.IntN(600)
			w.disk.SetFault(func(op, name string) error {
				if op == simdisk.OpWrite && strings.HasSuffix(name, "reserve.unused") {
					reserves++
					left = min(left, rng.IntN(60))
				}
				if left--; left < 0 && op != simdisk.OpRead {
					return syscall.EIO
				}
				return nil
			})
			for step := 0; step < 200 && left >= 0; step++ {
				w.append()
				w.log.Flush()
			}
			w.disk.SetFault(nil)
			w.disk.Crash()
			w.open()
		}
	}
	if reserves < 100 {
		t.Errorf("the reserve was written to %d times; that is no test", reserves)
	}
}
