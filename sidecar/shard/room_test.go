package shard

import (
	"testing"

	"quorate/paxosgroup"
	"quorate/replication/entry"
)

func TestPiecesOfACommitAreNotDisowned(t *testing.T) {
	var s Shard
	term := paxosgroup.Ballot{Counter: 1, Replica: 1}
	for attempt, pieces := range map[uint64]int{1: 5, 2: 3, 3: 1} {
		for range pieces {
			s.view.sending.add(&entry.Payload{Attempt: attempt, Header: entry.Header{Xid: 100 + attempt}, Body: make([]byte, 10)}, term)
		}
	}
	s.ConcludePieces(1)
	if largest := s.view.sending.disown(); largest == nil || largest.xid != 102 || largest.bytes != 30 {
		t.Errorf("the largest transaction that is running is %+v", largest)
	}
	if s.TermOfPieces(1) != term || !s.ConcludePieces(2).IsZero() || !s.TermOfPieces(3).IsZero() {
		t.Errorf("%+v are left, want only the one that commits", s.view.sending.attempts)
	}
}
