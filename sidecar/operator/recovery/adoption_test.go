package recovery

import (
	"strings"
	"testing"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/operator/recovery/merge"
	"quorate/sidecar/postgres/pgserver"
)

// stranded returns the reports of two regions of three, of which the third has no database. The database of r1, incarnation 7, has led last and has written slot 10.
func stranded() []*report {
	members := paxosgroup.Membership{NextID: 4}
	var reports []*report
	for i, name := range []string{"r1", "r2", "r3"} {
		members.Members = append(members.Members, paxosgroup.Member{ID: paxosgroup.ReplicaID(i + 1), Region: name, Kind: paxosgroup.Voter})
	}
	for _, m := range members.Members[:2] {
		judge := paxosgroup.Judge{Term: paxosgroup.Ballot{Counter: 1, Replica: 1}, Incarnation: 7}
		log := &merge.Log{Chosen: 10, Membership: members, Judge: judge, Wrote: merge.Wrote{7: 10}}
		reports = append(reports, &report{Name: m.Region, Logs: map[paxosgroup.GroupID]*merge.Log{merge.Main: log}, Replica: m.ID})
	}
	reports[0].Database, reports[0].WithoutDatabase, reports[1].Unsound = true, []string{"r3"}, true
	reports[0].Candidate = &candidate{Position: pgserver.Adoption{Former: 7, First: 3, Further: map[string]paxosgroup.Slot{"shop": 2}}, Defect: role.Surplus, Intact: true, HasLed: true}
	return reports
}

func TestAdoptionKeepsTheMembersAndPassesOwnEntries(t *testing.T) {
	p, err := (&Coordinator{}).plan(t.Context(), Options{FromDatabase: "r1", SequenceMargin: 1000, unattended: true}, stranded())
	if err != nil {
		t.Fatal(err)
	}
	if at := p.Adoption.Database; at.First != 10 || at.Further["shop"] != 10 || at.Incarnation == at.Former || !p.Adoption.AwaitsCopies {
		t.Errorf("the adoption is %+v", p.Adoption)
	}
	if len(p.Members.Members) != 3 || p.KnownBelow != cluster.NobodyRetires || p.SequenceMargin != 0 || strings.Join(p.summary.Absent, ",") != "r3" {
		t.Errorf("members %v, known below %d, summary %+v", p.Members, p.KnownBelow, p.summary)
	}
}

func TestRegionThatHasLedSinceIsNamed(t *testing.T) {
	reports := stranded()
	reports[1].Logs[merge.Main].Chosen = 11
	reports[1].Logs[merge.Main].Judge = paxosgroup.Judge{Term: paxosgroup.Ballot{Counter: 2, Replica: 2}, Incarnation: 8}
	if _, err := (&Coordinator{}).plan(t.Context(), Options{FromDatabase: "r1", unattended: true}, reports); err == nil || !strings.Contains(err.Error(), "r2 has led since") {
		t.Errorf("got %v", err)
	}
}

func TestWhatAnAdoptionRisks(t *testing.T) {
	succeeded := func(reports []*report) {
		opening := paxosgroup.Entry{Kind: paxosgroup.KindOpening, Term: paxosgroup.Ballot{Counter: 2, Replica: 3}, Incarnation: 9}
		reports[1].Logs[merge.Main].Accepted = []paxosgroup.AcceptedEntry{
			{Slot: 11, Ballot: paxosgroup.Ballot{Counter: 1, Replica: 1}, Entry: paxosgroup.Entry{Kind: paxosgroup.KindNoOp}},
			{Slot: 12, Ballot: opening.Term, Entry: opening},
		}
	}
	for name, c := range map[string]struct {
		change        func([]*report)
		risk, refusal string // for an operator
	}{
		"its server was restarted":             {change: func(r []*report) { r[0].Candidate.Intact = false }, risk: "restored"},
		"its server has changed":               {change: func(r []*report) { r[0].Candidate.Defect = role.Shortfall }, risk: "restored"},
		"it has void commits":                  {change: func(r []*report) { r[0].Candidate.Defect = role.Void }, risk: "had failed"},
		"the absent region may have led since": {change: succeeded, risk: "had failed"},
		"a region with a database is silent":   {change: func(r []*report) { r[0].WithoutDatabase = nil }},
		"the other database may be sound":      {change: func(r []*report) { r[1].Unsound = false }},
		"it is an exchanged follower":          {change: func(r []*report) { r[0].Candidate.Defect, r[0].Candidate.Position.First = role.Shortfall, 10 }, risk: "exchanged"},
		"it is a restored follower": {change: func(r []*report) {
			c := r[0].Candidate
			c.Defect, c.Restored, c.Intact, c.Position.First = role.Shortfall, true, false, 10
		}},
		"the other region is a witness":       {change: func(r []*report) { r[1].Witness = true }},
		"the other region is another replica": {change: func(r []*report) { r[1].Replica = 9 }, refusal: "no quorum"},
		"a region takes writes":               {change: func(r []*report) { r[1].Writable = true }, refusal: "takes writes"},
		"its position is lost":                {change: func(r []*report) { succeeded(r); r[0].Candidate.Unplaced = true }, refusal: "replication origin"},
	} {
		t.Run(name, func(t *testing.T) {
			plan := func(unattended bool) (*plan, error) {
				reports := stranded()
				c.change(reports)
				return (&Coordinator{}).plan(t.Context(), Options{FromDatabase: "r1", unattended: unattended}, reports)
			}
			if _, err := plan(true); err == nil {
				t.Error("the database is adopted without an operator")
			}
			switch p, err := plan(false); {
			case (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal):
				t.Errorf("got %v, want a refusal with %q", err, c.refusal)
			case err == nil && ((p.summary.Loss() == "") != (c.risk == "") || !strings.Contains(p.summary.Loss(), c.risk)):
				t.Errorf("the loss is %q, want one with %q", p.summary.Loss(), c.risk)
			}
		})
	}
}

func TestRegionThatMissedAnAdoptionIsAbsent(t *testing.T) {
	adopted := &cluster.Recovered{Former: []uint64{1}, FromDatabase: "r1"}
	for _, c := range []struct {
		name      string
		phase     phase
		recovered *cluster.Recovered
		stays     bool
	}{
		{"it has missed the adoption", running, adopted, false},
		{"it is about to follow", prepared, adopted, true},
		{"it was called lost", running, &cluster.Recovered{Former: []uint64{1}, Lost: []string{"r3"}}, true},
	} {
		if got := withoutPredecessors([]*report{{ClusterID: 1, Phase: c.phase}, {ClusterID: 2, Recovered: c.recovered}}); (len(got) == 2) != c.stays {
			t.Errorf("%s: %d reports stay", c.name, len(got))
		}
	}
}

func TestWhoMayLeaveAnAdoption(t *testing.T) {
	sealedFor := func(adopted string) *cluster.Identity {
		return &cluster.Identity{Region: "r1", Recovered: &cluster.Recovered{FromDatabase: adopted}}
	}
	for name, c := range map[string]struct {
		state state
		may   bool
	}{
		"it has sealed nothing":                {state{Phase: frozen, FromDatabase: "r2"}, true},
		"the adopted region may have switched": {state{Phase: prepared, FromDatabase: "r2", Next: sealedFor("r2")}, false},
		"only its own switch decides":          {state{Phase: prepared, FromDatabase: "r1", Next: sealedFor("r1")}, true},
		"its logs are from an earlier attempt": {state{Phase: prepared, FromDatabase: "r1", Next: sealedFor("r2")}, false},
		"it has given up such logs":            {state{Phase: frozen, FromDatabase: "r1", Abandoned: []uint64{5}}, false},
		"a region was called lost":             {state{Phase: frozen, FromDatabase: "r2", Lost: []string{"r3"}}, false},
	} {
		if got := c.state.mayLeave(); got != c.may {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
