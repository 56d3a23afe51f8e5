package shardlog

import (
	"fmt"
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

// logOf is a log in memory.
type logOf []paxosgroup.Delivered

func (l logOf) Read(from paxosgroup.Slot, maxBytes int) ([]paxosgroup.Delivered, error) {
	if from < 1 || int(from) > len(l) {
		return nil, fmt.Errorf("slot %d is not in the log", from)
	}
	n := 1
	for size := 0; int(from)-1+n < len(l) && size < maxBytes; n++ {
		size += len(l[int(from)-1+n].Entry.Payload)
	}
	return l[from-1 : int(from)-1+n], nil
}

func TestFragmentsAreFoundAmongOtherEntries(t *testing.T) {
	term := paxosgroup.Ballot{Counter: 3, Replica: 1}
	var log logOf
	add := func(v paxosgroup.Verdict, kind paxosgroup.EntryKind, p *entry.Payload) paxosgroup.Delivered {
		d := paxosgroup.Delivered{Slot: paxosgroup.Slot(len(log) + 1), Verdict: v, Entry: paxosgroup.Entry{Kind: kind, Term: term, Incarnation: 9}}
		if p != nil {
			d.Entry.Payload = p.Append(nil)
		}
		log = append(log, d)
		return d
	}
	fragment := func(attempt uint64, n uint32) *entry.Payload {
		b := []byte{byte(n)}
		return &entry.Payload{Type: entry.TypeFragment, Header: entry.Header{Xid: 77}, Attempt: attempt, Fragment: n, Body: b}
	}
	add(paxosgroup.Effective, paxosgroup.KindOpening, nil)
	add(paxosgroup.Void, paxosgroup.KindData, fragment(1, 1)) // of an attempt that came to nothing
	add(paxosgroup.Effective, paxosgroup.KindData, fragment(2, 1))
	add(paxosgroup.Void, paxosgroup.KindNoOp, nil)
	add(paxosgroup.Effective, paxosgroup.KindData, fragment(2, 2))
	add(paxosgroup.Effective, paxosgroup.KindData, &entry.Payload{Type: entry.TypeMarks, Marks: []entry.Mark{{Schema: "s", Name: "q", Value: 1}}})
	add(paxosgroup.Effective, paxosgroup.KindData, fragment(2, 3))
	c := entry.Payload{Type: entry.TypeCommit, Header: entry.Header{Xid: 77, EndLSN: 100}, Attempt: 2, Fragment: 3}
	commit := add(paxosgroup.Effective, paxosgroup.KindData, &c)

	var got []byte
	collect := func(b []byte) error { got = append(got, b...); return nil }
	if err := Fragments(log, commit, c, collect); err != nil || string(got) != "\x01\x02\x03" {
		t.Errorf("got %v, %v; want fragments 1, 2, 3", got, err)
	}
	c.Fragment, got = 4, nil
	if err := Fragments(log, commit, c, collect); err == nil {
		t.Error("a commit that counts more fragments than the log holds was read")
	}
	c.Fragment, c.Attempt = 3, 5
	if err := Fragments(log, commit, c, collect); err == nil {
		t.Error("fragments of another attempt were read")
	}
}
