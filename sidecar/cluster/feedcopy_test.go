package cluster

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/config"
)

func TestWhoseServerOfTheFeedEnds(t *testing.T) {
	remove := func(r *config.Record) { r.Region("r1").Leaving = true }
	makeWitness := func(r *config.Record) { r.Region("r1").Kind = config.KindWitness }
	keep := func(*config.Record) {}
	for _, tc := range []struct {
		name        string
		regions     int
		withoutFeed bool
		edit        func(*config.Record)
		replaced    int
		want        string
	}{
		{name: "nothing changes", regions: 3, edit: keep},
		{name: "a removal", regions: 3, edit: remove, want: "r1"},
		{name: "a removal without a feed", regions: 3, withoutFeed: true, edit: remove},
		{name: "a new machine", regions: 3, edit: keep, replaced: 1, want: "r1"},
		{name: "a witness beside one database", regions: 2, edit: makeWitness, want: "r1"},
		{name: "a witness beside two databases", regions: 3, edit: makeWitness},
		{name: "a witness beside two databases, of which one leaves", regions: 3, want: "r1 r3", edit: func(r *config.Record) {
			makeWitness(r)
			r.Region("r3").Leaving = true
		}},
	} {
		file, now := recorded(t, tc.regions)
		file.Feed.Enabled = !tc.withoutFeed
		for i := range file.Regions { // Only the file has the routes.
			file.Regions[i].NATSRoute = fmt.Sprintf("host%d:2", i+1)
		}
		record := recordIn(t, now)
		tc.edit(record)
		var leavers []string
		for _, m := range feedLeavers(file.With(recordIn(t, now)), now, now.Members[:tc.replaced], record) {
			leavers = append(leavers, m.Region)
		}
		if got := strings.Join(leavers, " "); got != tc.want {
			t.Errorf("%s: the servers of %q end, want those of %q", tc.name, got, tc.want)
		}
	}
}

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
