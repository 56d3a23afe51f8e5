package cluster

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/host/config"
)

func TestWhoseServerOfTheFeedEnds(t *testing.T) {
	remove := func(r *config.Record) { r.Region("r1").Leaving = true }
	makeWitness := func(r *config.Record) { r.Region("r1").Kind = config.KindWitness }
	keep := func(*config.Record) {}
	for _, tc := range []struct {
		name        string
		regions     int
		withoutFeed bool
		external    bool
		routed      bool // the record has the routes too
		edit        func(*config.Record)
		replaced    int
		want        string
	}{
		{name: "nothing changes", regions: 3, edit: keep},
		{name: "a removal", regions: 3, edit: remove, want: "r1"},
		{name: "a removal without a feed", regions: 3, withoutFeed: true, edit: remove},
		{name: "a removal where only this file has no feed", regions: 3, withoutFeed: true, routed: true, edit: remove, want: "r1"},
		{name: "a new machine where only this file has an external feed", regions: 3, external: true, routed: true, edit: keep, replaced: 1, want: "r1"},
		{name: "a removal with an external feed", regions: 3, external: true, edit: remove},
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
		if tc.external {
			file.Feed.ExternalURL = "nats://elsewhere:4222"
		}
		before, record := recordIn(t, now), recordIn(t, now)
		for i := range file.Regions {
			route := fmt.Sprintf("host%d:2", i+1)
			if file.Regions[i].NATSRoute = route; tc.routed {
				before.Regions[i].NATSRoute, record.Regions[i].NATSRoute = route, route
			}
		}
		tc.edit(record)
		var leavers []string
		for _, m := range feedLeavers(file.With(before), now, now.Members[:tc.replaced], record) {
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
