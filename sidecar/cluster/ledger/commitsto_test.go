package ledger

import (
	"math/rand/v2"
	"slices"
	"testing"

	"quorate/replication/entry"
)

// CommitsTo names all that keeps a position from being confirmed: if exactly those commits become effective, it is.
func TestCommitsTo(t *testing.T) {
	answers := map[bool]int{}
	for seed := range uint64(2000) {
		r := rand.New(rand.NewPCG(seed, 0))
		l, a := &Ledger[struct{}]{Vetting: Vetting{Needed: true}}, &Account{}
		l.Coverage(entry.FirstDatabase).Needed = true
		for lsn := entry.LSN(10); lsn < 80; lsn += 10 {
			if r.IntN(2) == 0 {
				commitOf(uint64(lsn), lsn)(l, a)
			} else {
				reached(lsn)(l, a)
			}
			if r.IntN(2) == 0 {
				marked()(l, a)
			}
			if r.IntN(2) == 0 {
				l.Vetting.Vetted = l.Arrivals
			}
		}
		end := entry.LSN(r.IntN(90))
		xids, only := l.CommitsTo(end)
		if answers[only]++; !only {
			continue
		}
		for _, xid := range slices.Sorted(slices.Values(xids)) {
			effective(xid, entry.LSN(xid))(l, a)
		}
		if n, _ := l.Confirmable(); n == 0 || l.Pending[n-1].LSN < end {
			t.Fatalf("seed %d: %v are effective, and %d is not confirmed", seed, xids, end)
		}
	}
	if answers[true] == 0 || answers[false] == 0 {
		t.Errorf("the answers were %v, want both", answers)
	}
}
