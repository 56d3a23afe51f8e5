package profile

import (
	"fmt"
	"strings"
	"testing"

	"quorate/sidecar/checks/profile/profilepb"
)

func TestNobodyIsToldToCopyALeadersTypo(t *testing.T) {
	sound := []*profilepb.Rule{{Text: "local all all peer"}}
	mistyped := []*profilepb.Rule{sound[0], {Text: invalidLine}}
	c := comparison{leader: "r1"}
	if got := fmt.Sprint(c.compareRules("pg_hba.conf", sound, mistyped)); !strings.Contains(got, "r1, which has a line with an error") || strings.Contains(got, "copied") {
		t.Errorf("with a typo in the leader: %s", got)
	}
	if got := fmt.Sprint(c.compareRules("pg_hba.conf", mistyped, sound)); !strings.Contains(got, "in rule 2") {
		t.Errorf("with a typo here: %s", got)
	}
}
