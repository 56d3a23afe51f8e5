package cluster

import (
	"fmt"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
)

func TestWhenARegionOfTheFeedMayLeave(t *testing.T) {
	const goes, warned, refused, repeated = "goes", "goes with a warning", "is refused", "is asked again"
	for _, tc := range []struct {
		voters  int
		answers bool
		holder  string
		want    string
	}{
		{2, true, "", goes},
		{2, true, "r2", goes},
		{2, true, "r1", refused},
		{2, false, "", repeated},
		{2, false, "r1", repeated},
		{3, true, "r1", refused},
		{3, false, "", goes},
		{3, false, "r1", warned},
	} {
		var now paxosgroup.Membership
		for id := 1; id <= tc.voters; id++ {
			now.Members = append(now.Members, paxosgroup.Member{ID: paxosgroup.ReplicaID(id), Region: fmt.Sprint("r", id), Kind: paxosgroup.Voter})
		}
		answers := func(m paxosgroup.Member) bool { return m.Region != "r1" || tc.answers }
		warnings, err := judgeFeedLeavers(now, now.Members[:1], answers, func(region string) bool { return region == tc.holder })
		got := goes
		switch {
		case status.Code(err) == codes.Aborted:
			got = repeated
		case err != nil:
			got = refused
		case len(warnings) > 0:
			got = warned
		}
		if got != tc.want {
			t.Errorf("%+v: r1 %s (%v)", tc, got, err)
		}
	}
}
