package replicationslots

import (
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/shard/shardlog"
)

// chosenLog is a log that begins at slot 1.
type chosenLog struct {
	shardlog.Group
	entries []paxosgroup.Delivered
}

func (l chosenLog) Chosen() (paxosgroup.Slot, <-chan struct{}) {
	return paxosgroup.Slot(len(l.entries)), nil
}

func (l chosenLog) Read(from paxosgroup.Slot, _ int) ([]paxosgroup.Delivered, error) {
	return l.entries[from-1:], nil
}

func TestOnlyEffectiveTransactionsAreRead(t *testing.T) {
	var log chosenLog
	add := func(verdict paxosgroup.Verdict, p entry.Payload) {
		log.entries = append(log.entries, paxosgroup.Delivered{
			Slot: paxosgroup.Slot(len(log.entries) + 1), Verdict: verdict, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Payload: p.Append(nil)},
		})
	}
	transaction := entry.Payload{Type: entry.TypeTransaction}
	add(paxosgroup.Void, transaction)
	add(paxosgroup.Effective, entry.Payload{Type: entry.TypeReplicationSlot, Body: []byte("{}")})
	add(paxosgroup.Effective, transaction)
	add(paxosgroup.Effective, transaction) // after the shard has moved to another log
	s := &source{delivered: func(uint64) {}}
	b, err := s.read(t.Context(), log, 1, 3, 100)
	if err != nil || len(b.Items) != 1 || b.Items[0].Slot != 103 || b.Next != 104 {
		t.Errorf("got %+v, %v; want the transaction with number 103", b, err)
	}
}

// A commit of a further database shows nothing, but ends the fragments that precede it.
func TestFurtherDatabasesAreNotRead(t *testing.T) {
	var log chosenLog
	further := entry.Header{Database: 7}
	for _, p := range []entry.Payload{
		{Type: entry.TypeMarks, Header: further, Marks: []entry.Mark{{Schema: "public", Name: "ids", Value: 1}}},
		{Type: entry.TypeTransaction, Header: further},
	} {
		log.entries = append(log.entries, paxosgroup.Delivered{
			Slot: paxosgroup.Slot(len(log.entries) + 1), Verdict: paxosgroup.Effective, Entry: paxosgroup.Entry{Kind: paxosgroup.KindData, Payload: p.Append(nil)},
		})
	}
	s := &source{delivered: func(number uint64) { t.Errorf("transaction %d is delivered", number) }}
	b, err := s.read(t.Context(), log, 1, 2, 0)
	if err != nil || len(b.Items) != 1 || b.Items[0].Slot != 2 || b.Items[0].Payload.Type != 0 || b.Next != 3 {
		t.Errorf("got %+v, %v; want an empty item in slot 2", b, err)
	}
}
