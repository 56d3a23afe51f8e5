package paxosgroup

import (
	"testing"
	"time"
)

// inheriting returns a leader that applies first, and has inherited the opening and one entry of a database.
func inheriting(t *testing.T, from Incarnation) (*lab, Ballot) {
	t.Helper()
	l := newLab(t, 1, false)
	l.r.cfg.AppliesFirst = true
	l.r.SetIncarnation(1)
	former := Ballot{1, 2}
	l.step(heartbeat(2, former, 1))
	b := l.prepare()
	l.step(Message{Kind: MsgPromise, From: 2, Ballot: b, Accepted: []AcceptedEntry{
		{Slot: 1, Ballot: former, Entry: Entry{Kind: KindOpening, Term: former, Region: "r", Incarnation: from}},
		{Slot: 2, Ballot: former, Entry: data(former, 1, "x")},
	}})
	l.step(Message{Kind: MsgPromise, From: 3, Ballot: b})
	if s := l.r.Status(); s.Role != Leader || s.Opened || s.LastSlot != 2 {
		t.Fatalf("before the inherited entries are chosen: %+v", s)
	}
	for id := ReplicaID(2); id <= 3; id++ {
		l.step(Message{Kind: MsgAccepted, From: id, Ballot: b, Slots: []Slot{1, 2}})
	}
	return l, b
}

func TestOpeningWaitsUntilTheLogIsApplied(t *testing.T) {
	l, _ := inheriting(t, 2)
	l.r.SetApplied(1)
	l.pass(50 * time.Millisecond)
	if _, _, err := l.r.Propose(l.now, []byte("y")); l.r.Status().Opened || err != ErrWindowFull {
		t.Fatalf("one slot is not applied, and a proposal gives %v: %+v", err, l.r.Status())
	}
	l.r.SetApplied(2)
	if s := l.r.Status(); !s.Opened || s.LastSlot != 3 {
		t.Errorf("everything is applied: %+v", s)
	}
}

func TestOpeningAfterAnOwnTermWaitsForNoReplay(t *testing.T) {
	if l, _ := inheriting(t, 1); !l.r.Status().Opened {
		t.Errorf("not opened: %+v", l.r.Status())
	}
}

func TestLeaderThatWithdrawsOpensNoTerm(t *testing.T) {
	for name, withdraw := range map[string]func(*lab){
		"its replay has stopped":      func(l *lab) { l.r.SetElectable(l.now, false) },
		"its database is now at risk": func(l *lab) { l.r.cfg.AtRisk = func(Instant) bool { return true } },
	} {
		t.Run(name, func(t *testing.T) {
			l, _ := inheriting(t, 2)
			withdraw(l)
			l.r.SetApplied(2)
			l.pass(20 * time.Millisecond)
			if s := l.r.Status(); s.Role == Leader || l.r.log.at(3) != nil {
				t.Errorf("it leads, or has proposed an opening: %+v", s)
			}
		})
	}
}
