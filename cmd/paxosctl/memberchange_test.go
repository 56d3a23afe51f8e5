package main

import (
	"strings"
	"testing"

	"quorate/paxosgroup"
)

func TestFewVotersLeft(t *testing.T) {
	m := paxosgroup.Membership{Members: []paxosgroup.Member{
		{ID: 1, Region: "r1", Kind: paxosgroup.Voter}, {ID: 2, Region: "r2", Kind: paxosgroup.Voter}, {ID: 3, Region: "r3", Kind: paxosgroup.Voter},
		{ID: 4, Region: "witness", Kind: paxosgroup.Witness}, {ID: 5, Region: "learner", Kind: paxosgroup.Learner},
	}}
	for removed, want := range map[string]string{"r1": "", "r1 learner": "", "r1 witness": "2 voting regions", "r2 r3 witness": "1 voting region:"} {
		if got := fewVotersLeft(m, strings.Fields(removed)); (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("without %s: %q", removed, got)
		}
	}
	m.Members = m.Members[2:]
	if got := fewVotersLeft(m, []string{"learner"}); got != "" {
		t.Errorf("a removal that takes no vote: %q", got)
	}
}
