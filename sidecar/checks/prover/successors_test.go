package prover

import (
	"slices"
	"testing"
	"time"

	"quorate/sidecar/cluster/succession"
	"quorate/sidecar/status/liveness"
)

// Only the links of r2 are better than the leader's.
func TestSuccessorsOfALeaderOnATrickle(t *testing.T) {
	p := &Prover{limits: liveness.Limits{Overdue: time.Hour}, contest: contest{at: time.Now(), faster: []string{"r2"}}}
	for _, tc := range []struct {
		name   string
		r2, r3 succession.Handicaps
		want   []string
	}{
		{"both are sound", 0, 0, []string{"r2"}},
		{"better links are not worth wrong values", succession.Differs, 0, nil},
		{"unless no other region could lead", succession.Differs, succession.Silent, []string{"r2"}},
	} {
		var got []string
		for _, r := range p.successors(0, []succession.Region{{Name: "r2", Handicaps: tc.r2}, {Name: "r3", Handicaps: tc.r3}}) {
			got = append(got, r.Name)
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %v, want %v", tc.name, got, tc.want)
		}
	}
}
