package region

import (
	"slices"
	"testing"
	"time"

	"quorate/paxosgroup"
	"quorate/replication/entry"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard"
)

// A server that was stopped while sessions waited in COMMIT shows these commits once it runs
// again, though nobody was told that they have succeeded.
func TestCommitsBeforeARestartAreNotSuspected(t *testing.T) {
	r := newRegion(&config.Config{})
	r.main.ResumeTerm(paxosgroup.Ballot{Counter: 1, Replica: 1})
	started := time.Now()
	for i, at := range []time.Duration{-time.Minute, time.Second, 2 * time.Second} {
		r.ledger.Pending = append(r.ledger.Pending, shard.Position{LSN: entry.LSN(10 + i), Of: r.main.Account(), Header: entry.Header{Xid: uint64(100 + i), CommitTime: started.Add(at)}})
	}
	if got := r.inSuspense(started); !slices.Equal(got, []uint64{102, 101}) {
		t.Errorf("%v", got)
	}
	r.noteNotWaiting([]uint64{101})
	if got := r.inSuspense(started); !slices.Equal(got, []uint64{102}) {
		t.Errorf("after one was seen: %v", got)
	}
}
