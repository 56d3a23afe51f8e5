package changefeed

import (
	"errors"
	"testing"
	"time"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/replication/feed"
	"quorate/sidecar/shard/shardlog"
)

// youngLog is that of r1, which begins after slot 50.
type youngLog struct{ shardlog.Group }

func (youngLog) Status() paxosgroup.Status {
	return paxosgroup.Status{Base: 50, Membership: paxosgroup.Membership{Members: []paxosgroup.Member{{ID: 1, Region: "r1"}, {ID: 2, Region: "r2"}}}}
}

type allDown struct{}

func (allDown) Conn(string) (*grpc.ClientConn, error) { return nil, errors.New("down") }

func TestWaitForASilentRegionHasABound(t *testing.T) {
	silent := &shardlog.UnreachableError{Regions: []string{"r2"}}
	for name, tc := range map[string]struct {
		err      error
		lastBase paxosgroup.Slot // of r2
		every    time.Duration   // the publisher reads
		gapAfter time.Duration   // negative: not within an hour
	}{
		"all regions have truncated the slot": {&shardlog.TruncatedError{Base: 50}, 0, time.Second, 0},
		"the silent one may have it":          {silent, 9, 5 * time.Second, holderWithin},
		"it had truncated it too":             {silent, 10, time.Second, 0},
		"it was silent now and then":          {silent, 9, 2 * waitForgotten, -1},
		"the disk fails":                      {errors.New("input/output error"), 10, time.Second, -1},
	} {
		l := &longestLog{own: youngLog{}, remote: &shardlog.Remote{Clients: allDown{}, Region: "r1"}, lastBase: func(string) paxosgroup.Slot { return tc.lastBase }}
		begun, gapAfter := time.Now(), time.Duration(-1)
		for after := time.Duration(0); after < time.Hour && gapAfter < 0; after += tc.every {
			if cut, ok := errors.AsType[*feed.CutError](l.failure(t.Context(), 10, tc.err, begun.Add(after))); ok {
				if gapAfter = after; cut.Base != 50 {
					t.Errorf("%s: the gap ends at slot %d", name, cut.Base)
				}
			}
		}
		if gapAfter != tc.gapAfter {
			t.Errorf("%s: a gap after %v, want %v", name, gapAfter, tc.gapAfter)
		}
	}
}
