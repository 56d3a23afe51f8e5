package upgrade

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/sidecar/cluster/sidecarpb"
)

const last, newest = catalog.LevelMin, catalog.LevelMax

func TestDoor(t *testing.T) {
	var answers []*sidecarpb.RegionReply
	asked := 0
	d := &Door{Ask: func(context.Context, paxosgroup.ReplicaID) []*sidecarpb.RegionReply { asked++; return answers }}
	reads := func(replica, level uint32) []*sidecarpb.RegionReply {
		return []*sidecarpb.RegionReply{{Region: "r2", ReplicaId: replica, LogLevelMax: level}}
	}
	for _, step := range []struct {
		name    string
		start   uint64
		stated  uint32
		answers []*sidecarpb.RegionReply
		want    codes.Code
		asks    int
	}{
		{name: "this release states its level", start: 1, stated: newest},
		{name: "no answer admits nobody", start: 2, want: codes.Unavailable, asks: 1},
		{name: "the answer of another replica counts for nothing", start: 2, answers: reads(3, last), want: codes.Unavailable, asks: 1},
		{name: "the last release", start: 2, answers: reads(2, last), asks: 1},
		{name: "its next stream", start: 2},
		{name: "an older program has been started there", start: 3, answers: reads(2, last-1), want: codes.FailedPrecondition, asks: 1},
		{name: "the first release knows no levels", answers: reads(2, 0), want: codes.FailedPrecondition, asks: 1},
	} {
		answers, asked = step.answers, 0
		if err := d.Admit(2, step.start, step.stated); status.Code(err) != step.want || asked != step.asks {
			t.Errorf("%s: %v after %d questions, want %v after %d", step.name, err, asked, step.want, step.asks)
		}
	}
}

func TestBefore(t *testing.T) {
	type answers = []*sidecarpb.RegionReply
	older, low := catalog.Former{Level: last - 1}, catalog.Former{Level: 1, OfLastRelease: true}
	raisedLeader := &sidecarpb.RegionReply{LogLevelMax: newest, LogLevel: last, LevelRaised: true, Writable: true}
	for _, tc := range []struct {
		name     string
		database catalog.Former
		answers  answers
		want     Scope
		refusal  string
	}{
		{name: "the first region of a cold upgrade", database: older, want: WholeCluster},
		{name: "its last region, under a leader that has joined since", database: older, answers: answers{{LogLevelMax: newest, LogLevel: last, Writable: true}}, want: WholeCluster},
		{name: "an older sidecar runs", database: older, answers: answers{raisedLeader, {Region: "r3", LogLevelMax: last - 1}}, refusal: "region r3 is older than"},
		{name: "the last release has not reached its level", database: low, answers: answers{{LogLevelMax: last, LogLevel: last - 1, Writable: true}}, refusal: "needs level"},
		{name: "only its witness answers", database: low, answers: answers{{LogLevelMax: last}}, refusal: "needs level"},
		{name: "the same cluster with all sidecars stopped", database: low, answers: answers{raisedLeader}, want: WholeCluster},
		{name: "below a leader of the last release", database: low, answers: answers{{LogLevelMax: last, LogLevel: last, Writable: true}}, want: ThisRegion},
		{name: "below a leader that is upgraded already", database: low, answers: answers{{LogLevelMax: newest, LogLevel: last, Writable: true}}, want: ThisRegion},
		{name: "cut off", database: low, want: Undecided},
		{name: "only another such follower answers", database: low, answers: answers{{LogLevelMax: newest, LogLevel: last, LevelRaised: true}}, want: Undecided},
	} {
		got, err := Before(tc.database, tc.answers)
		if got != tc.want || (err != nil) != (tc.refusal != "") || err != nil && !strings.Contains(err.Error(), tc.refusal) {
			t.Errorf("%s: scope %q and %v, want %q and %q", tc.name, got, err, tc.want, tc.refusal)
		}
	}
}
