package seeding

import (
	"slices"
	"testing"

	"quorate/sidecar/status/admin"
)

func TestRankSources(t *testing.T) {
	answers := []admin.RegionStatus{{Name: "near", State: admin.StateFollowing}, {Name: "leader", State: admin.StateLeading}, {Name: "far", State: admin.StateFollowing}}
	if got, want := rankSources(answers), []string{"near", "far", "leader"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	answers[1].Comparison.Differ = true
	if got, want := rankSources(answers), []string{"leader", "near", "far"}; !slices.Equal(got, want) {
		t.Errorf("while the regions differ: got %v, want %v", got, want)
	}
	answers[0].LogLevel = 1
	if got, want := rankSources(answers), []string{"leader", "far"}; !slices.Equal(got, want) {
		t.Errorf("beside a follower at level 1: got %v, want %v", got, want)
	}
}
