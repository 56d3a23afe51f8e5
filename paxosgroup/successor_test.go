package paxosgroup

import (
	"testing"
	"time"
)

func TestResignAsksTheRanking(t *testing.T) {
	for name, tc := range map[string]struct{ named, told ReplicaID }{
		"a voter that has applied less": {4, 4}, "no replica": {0, 0}, "the leader itself": {1, 0}, "a stranger": {9, 0},
	} {
		l := newLab(t, 1, false)
		b := l.lead()
		l.step(Message{Kind: MsgHeartbeatAck, From: 3, Ballot: b, Applied: 2, SentAt: l.now, Granted: true})
		l.step(Message{Kind: MsgHeartbeatAck, From: 4, Ballot: b, Applied: 1, SentAt: l.now, Granted: true})
		l.r.SetRanking(func(possible []Successor) ReplicaID {
			if len(possible) < 2 || possible[0].ID != 3 || possible[0].Applied != 2 || possible[1].ID != 4 {
				t.Errorf("%s: the ranking gets %+v", name, possible)
			}
			return tc.named
		})
		l.r.Resign(l.now, "")
		var told ReplicaID
		for _, m := range only(l.pass(30*time.Millisecond), MsgTimeoutNow) {
			told = m.To
		}
		if told != tc.told || l.r.Status().Role != Follower {
			t.Errorf("%s: replica %d is told to campaign, want %d, and the leader is now a %v", name, told, tc.told, l.r.Status().Role)
		}
	}
}
