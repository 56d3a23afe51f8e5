package upgrade

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/catalog"
	"quorate/sidecar/cluster/sidecarpb"
)

const last, newest = catalog.LevelMin, catalog.LevelMax

func TestDoor(t *testing.T) {
	for stated, want := range map[uint32]codes.Code{newest: codes.OK, last: codes.OK, last - 1: codes.FailedPrecondition, 0: codes.FailedPrecondition} {
		if err := Admit(2, stated); status.Code(err) != want {
			t.Errorf("a hello with level %d: %v, want %v", stated, err, want)
		}
	}
}

func TestBefore(t *testing.T) {
	type answers = []*sidecarpb.RegionReply
	older, low := catalog.Former{Level: ValuesLevel - 1}, catalog.Former{Level: 1, Since09: true}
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
		{name: "the last release still has the level of 0.9", database: catalog.Former{Level: ValuesLevel, Since09: true},
			answers: answers{{LogLevelMax: last, LogLevel: ValuesLevel, Writable: true}}, refusal: "needs level"},
		{name: "an upgraded region does not prove the level of the last release", database: catalog.Former{Level: ValuesLevel, Since09: true},
			answers: answers{{LogLevelMax: newest, LogLevel: last}, {LogLevelMax: last, LogLevel: ValuesLevel}}, refusal: "needs level"},
		{name: "the last release has risen from an older level", database: catalog.Former{Level: ValuesLevel, Since09: true},
			answers: answers{{LogLevelMax: last, LogLevel: last, LevelRaised: true, Writable: true}}, want: WholeCluster},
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
