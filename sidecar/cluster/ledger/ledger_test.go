package ledger

import (
	"math/rand/v2"
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// event is one call of the ledger, about commits of one shard.
type event func(l *Ledger[struct{}], a *Account)

func commitOf(xid uint64, end entry.LSN) event {
	return func(l *Ledger[struct{}], a *Account) {
		l.Add(Position[struct{}]{LSN: end, Of: a, Header: header(xid, end)})
	}
}

func reached(lsn entry.LSN) event {
	return func(l *Ledger[struct{}], _ *Account) { l.Add(Position[struct{}]{LSN: lsn}) }
}

func effective(xid uint64, end entry.LSN) event {
	return func(_ *Ledger[struct{}], a *Account) {
		a.Effective = end
		a.Own.Add(paxosgroup.Slot(xid), header(xid, end))
	}
}

func undone(through entry.LSN) event {
	return func(_ *Ledger[struct{}], a *Account) { a.Repaired = through }
}

func made(xid uint64) event {
	return func(l *Ledger[struct{}], _ *Account) { l.NoteDDL(entry.FirstDatabase, xid) }
}

func marked() event {
	return func(l *Ledger[struct{}], _ *Account) { l.Coverage(entry.FirstDatabase).Covered = l.Arrivals }
}

// confirmable returns only positions that are safe to confirm, given what was captured
// and what the log has.
func TestLedger(t *testing.T) {
	for _, tc := range []struct {
		name       string
		events     []event
		confirm    entry.LSN // 0: nothing
		stranger   uint64    // the transaction that shows that this is another database
		unresolved int
	}{
		{"nothing", nil, 0, 0, 0},
		{"a position with nothing before it", []event{reached(50)}, 50, 0, 0},
		{"a commit that is not effective", []event{commitOf(1, 100)}, 0, 0, 1},
		{"an effective commit", []event{commitOf(1, 100), effective(1, 100)}, 100, 0, 0},
		{"effective before it is handed over", []event{effective(1, 100), commitOf(1, 100)}, 100, 0, 0},
		{"up to the first that is not effective", []event{commitOf(1, 100), reached(150), commitOf(2, 200), reached(250), effective(1, 100)}, 150, 0, 1},
		{"a position behind a commit in suspense", []event{commitOf(1, 100), reached(150)}, 0, 0, 1},
		{"handed over again, and another now", []event{effective(1, 100), commitOf(7, 100)}, 0, 7, 0},
		{"a commit that the log lacks, below one that it has", []event{effective(1, 100), effective(3, 300), commitOf(1, 100), commitOf(2, 200)}, 100, 2, 0},
		{"undone commits", []event{commitOf(1, 100), undone(100)}, 100, 0, 0},
		{"undone, and a commit behind it", []event{commitOf(1, 100), undone(100), commitOf(2, 200)}, 100, 0, 1},
		{"sequence values that no mark covers", []event{made(1), commitOf(1, 100), effective(1, 100)}, 0, 0, 0},
		{"and those that one does", []event{made(1), commitOf(1, 100), effective(1, 100), marked()}, 100, 0, 0},
		{"a position that came after the sample", []event{made(1), commitOf(1, 100), effective(1, 100), marked(), reached(150)}, 100, 0, 0},
		{"a new stream hands over again", []event{commitOf(1, 100), func(l *Ledger[struct{}], _ *Account) { l.StartOver() }, effective(1, 100), commitOf(1, 100)}, 100, 0, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var l Ledger[struct{}]
			var a Account
			for _, e := range tc.events {
				e(&l, &a)
			}
			n, stranger := l.Confirmable()
			var to entry.LSN
			if n > 0 {
				to = l.Pending[n-1].LSN
			}
			if to != tc.confirm {
				t.Errorf("confirm up to %v, want %v", to, tc.confirm)
			}
			if (stranger != nil) != (tc.stranger != 0) || stranger != nil && stranger.Xid != tc.stranger {
				t.Errorf("stranger %+v, want transaction %d", stranger, tc.stranger)
			}
			if n := l.Unresolved(&a); n != tc.unresolved {
				t.Errorf("%d commits in suspense, want %d", n, tc.unresolved)
			}
		})
	}
}

func TestLedgerDecidesOnTransactions(t *testing.T) {
	term := paxosgroup.Ballot{Counter: 3, Replica: 1}
	for _, tc := range []struct {
		name    string
		xid     uint64
		at      entry.LSN
		term    paxosgroup.Ballot
		events  []event
		propose bool
		late    bool
	}{
		{"while this region leads", 50, 900, term, nil, true, false},
		{"while it does not", 50, 900, paxosgroup.Ballot{}, nil, false, false},
		{"that is in the log already", 50, 900, term, []event{effective(60, 1000)}, false, false},
		{"that was undone", 50, 900, term, []event{undone(1000)}, false, false},
		{"behind one that was not proposed", 50, 900, term, []event{func(_ *Ledger[struct{}], a *Account) { a.Unproposed = true }}, false, false},
		{"that began to write before another region's term", 39, 900, term, nil, false, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var l Ledger[struct{}]
			var a Account
			for _, e := range tc.events {
				e(&l, &a)
			}
			d := l.Begin(&a, Commit{Xid: tc.xid, LSN: tc.at}, tc.term, 40)
			late := d == Late
			if (d == Propose) != tc.propose || late != tc.late {
				t.Errorf("verdict %d, late %v; want proposed %v, late %v", d, late, tc.propose, tc.late)
			}
			if l.Capturing.Of != &a || l.Capturing.Term.IsZero() == tc.propose {
				t.Errorf("it is handed over as %+v", l.Capturing)
			}
		})
	}
}

// In any order of events, no position at or above a commit that is in no log is
// confirmed, and all positions are once every commit is effective.
func TestLedgerNeverConfirmsWhatIsNotEffective(t *testing.T) {
	for seed := range uint64(2000) {
		r := rand.New(rand.NewPCG(seed, 1))
		var l Ledger[struct{}]
		var a Account
		var commits []uint64 // in order; a commit's position is ten times its number
		next, done, told := uint64(1), 0, entry.LSN(0)
		for range 60 {
			switch r.IntN(5) {
			case 0, 1:
				commitOf(next, entry.LSN(next*10))(&l, &a)
				commits = append(commits, next)
				next++
			case 2:
				reached(entry.LSN(next*10-5))(&l, &a)
			case 3:
				if done < len(commits) {
					effective(commits[done], entry.LSN(commits[done]*10))(&l, &a)
					done++
				}
			case 4:
				n, stranger := l.Confirmable()
				if stranger != nil {
					t.Fatalf("seed %d: transaction %d is a stranger", seed, stranger.Xid)
				}
				if n > 0 {
					told = l.Pending[n-1].LSN
					l.Drop(n)
				}
			}
			if done < len(commits) && told >= entry.LSN(commits[done]*10) {
				t.Fatalf("seed %d: confirmed up to %v, and the commit at %d is not effective", seed, told, commits[done]*10)
			}
		}
		for ; done < len(commits); done++ {
			effective(commits[done], entry.LSN(commits[done]*10))(&l, &a)
		}
		if n, _ := l.Confirmable(); n != len(l.Pending) || l.Unresolved(&a) != 0 {
			t.Fatalf("seed %d: all is effective, %d of %d positions may be confirmed and %d commits are in suspense", seed, n, len(l.Pending), l.Unresolved(&a))
		}
	}
}
