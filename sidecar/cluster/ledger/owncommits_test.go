package ledger

import (
	"math"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

func header(xid uint64, end entry.LSN) entry.Header {
	return entry.Header{Xid: xid, EndLSN: end, CommitTime: time.UnixMicro(int64(xid)), Checksum: uint32(xid) * 7, Changes: 1, BodyBytes: 10}
}

func TestOwnCommitsRecogniseByContent(t *testing.T) {
	var o OwnCommits
	for i := uint64(1); i <= 10; i++ {
		o.Add(paxosgroup.Slot(100+i), header(i, entry.LSN(i*10)))
	}
	other := header(5, 50)
	other.Checksum++
	for _, tc := range []struct {
		name string
		h    entry.Header
		want bool
	}{
		{"the same commit", header(5, 50), true},
		{"another content at the same position", other, false},
		{"the same transaction elsewhere", header(5, 51), false},
		{"another transaction at the same position", header(6, 50), false},
		{"behind the last", header(11, 110), false},
		{"before the first, while none was forgotten", header(1, 5), false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if got := o.Matches(tc.h); got != tc.want {
				t.Errorf("matches: %v, want %v", got, tc.want)
			}
		})
	}
	for _, tc := range []struct {
		lsn  entry.LSN
		slot paxosgroup.Slot
		ok   bool
	}{{9, 0, false}, {10, 101, true}, {19, 101, true}, {100, 110, true}, {1000, 110, true}} {
		if slot, ok := o.SlotAt(tc.lsn); slot != tc.slot || ok != tc.ok {
			t.Errorf("slotAt(%d): %d, %v, want %d, %v", tc.lsn, slot, ok, tc.slot, tc.ok)
		}
	}
}

func TestOwnCommitsForgetTheOldest(t *testing.T) {
	var o OwnCommits
	const extra = 5
	for i := uint64(1); i <= ownCommitsMax+extra; i++ {
		o.Add(paxosgroup.Slot(i), header(i, entry.LSN(i*10)))
	}
	if len(o.ring) != ownCommitsMax {
		t.Fatalf("%d are kept, want %d", len(o.ring), ownCommitsMax)
	}
	if !o.Matches(header(extra+1, (extra+1)*10)) || !o.Matches(header(ownCommitsMax+extra, (ownCommitsMax+extra)*10)) {
		t.Error("the oldest or the newest kept is not recognised")
	}
	if o.Matches(header(extra+2, (extra+1)*10)) {
		t.Error("a commit of another transaction is taken for the oldest kept")
	}
}

// TestNothingRedeliverableIsCut: an own commit that the server may send again stays in
// the log, even if the sidecar has made more commits since than it remembers.
func TestNothingRedeliverableIsCut(t *testing.T) {
	var o OwnCommits
	if got := o.Through(50); got != math.MaxUint64 {
		t.Errorf("without own commits: %d", got)
	}
	const made = ownCommitsMax + 3*forgottenEvery
	for i := uint64(1); i <= made; i++ {
		o.Add(paxosgroup.Slot(2*i), header(i, entry.LSN(i*10)))
	}
	for lsn, want := range map[entry.LSN]paxosgroup.Slot{
		5:                            0, // the first may be handed over
		10:                           2,
		10 * forgottenEvery:          2, // the next that is known lies above
		10*forgottenEvery + 10:       2 * (forgottenEvery + 1),
		10 * (3*forgottenEvery + 1):  2*(3*forgottenEvery+2) - 1, // remembered, exactly
		10*(3*forgottenEvery+1) + 9:  2*(3*forgottenEvery+2) - 1,
		10 * made:                    math.MaxUint64,
		10*(made-1) + 5:              2*made - 1,
		10*(3*forgottenEvery) + 0:    2 * (2*forgottenEvery + 1),
		10*(2*forgottenEvery+1) - 10: 2 * (forgottenEvery + 1),
	} {
		if got := o.Through(lsn); got != want {
			t.Errorf("handed over again above %d: %d, want %d", lsn, got, want)
		}
	}
}

// If the commits just above a region's slot are forgotten, the sidecar does not know
// what the region shows.
func TestAppliedFarBehind(t *testing.T) {
	var o OwnCommits
	for i := paxosgroup.Slot(1); i <= ownCommitsMax+5; i++ {
		o.Add(i, header(uint64(i), entry.LSN(i*10)))
	}
	if to := o.Within(3); to != 0 {
		t.Errorf("applied up to %d, and commits above slot 3 are forgotten", to)
	}
	if to := o.Within(7); to != 79 {
		t.Errorf("applied up to %d, want 79", to)
	}
}
