package health

import (
	"slices"
	"testing"
)

// The texts are those of the last release that sent no codes.
func TestReceived(t *testing.T) {
	const held = "ok, but replay waits at a schema change until this region has sent an image; replay is 1m0s behind"
	for _, tc := range []struct {
		codes []string
		text  string
		want  Kinds
	}{
		{nil, "ok", nil},
		{nil, "ok, but the region is drained", Kinds{Unclassified}},
		{nil, held, Kinds{ReplayHeld, Unclassified}},
		{nil, "conflict in slot 4; this region cannot be re-seeded yet", Kinds{Unseedable, Unclassified}},
		{nil, "this region cannot be re-seeded (this server has version 150018, the source 180001: upgrade this one first)", Kinds{Unseedable, ServerTooOld, Unclassified}},
		{nil, "ok, but this region is not elected and gives no copy until indexes are rebuilt: collation de", Kinds{StaleIndexes, Unclassified}},
		{[]string{"replay_behind", "of_a_later_version"}, held, Kinds{ReplayLag, "of_a_later_version"}},
	} {
		if got := Received(tc.codes, tc.text); !slices.Equal(got, tc.want) {
			t.Errorf("%v, %q: %v, want %v", tc.codes, tc.text, got, tc.want)
		}
	}
}

func TestTextOfTwoKindsIsToldOnce(t *testing.T) {
	var r Report
	for _, kind := range []Kind{Drained, ServerTooOld, Unseedable, Drained} {
		r.Add(kind, Of(string(kind.Severity()), ""))
	}
	if want := (Kinds{Unseedable, ServerTooOld, Drained}); r.String() != "fault; also: note" || !slices.Equal(r.Kinds(), want) {
		t.Errorf("%q with %v, want %v", r.String(), r.Kinds(), want)
	}
}

func TestJoiningRegionThatLoadsIsSeeding(t *testing.T) {
	for refusal, loads := range map[string]bool{"loading an image from region r1: 43 % of the data": true, "waiting for the other regions": false} {
		if got := OfJoining(refusal); !got.Has(NotJoined) || got.Has(Seeding) != loads {
			t.Errorf("%s: %v", refusal, got)
		}
	}
}
