package health

import (
	"slices"
	"testing"
)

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
