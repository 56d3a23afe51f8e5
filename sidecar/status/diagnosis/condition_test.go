package diagnosis

import (
	"strings"
	"testing"
	"time"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/liveness"
)

type regions = []admin.RegionStatus

// three returns a healthy cluster that r1 leads, as change leaves it.
func three(change func(regions)) admin.ClusterStatus {
	v := admin.ClusterStatus{Voters: 3, Phase1: 2, Phase2: 2}
	for _, name := range []string{"r1", "r2", "r3"} {
		v.Regions = append(v.Regions, admin.RegionStatus{Name: name, Reachable: true, ReplicaID: 1, Kind: "voter", Role: admin.RoleFollower, State: admin.StateFollowing, Leader: "r1", Healthy: true, Health: "ok"})
	}
	v.Regions[0].Role, v.Regions[0].State, v.Regions[0].LeaseLeft = admin.RoleLeader, admin.StateLeading, time.Second
	change(v.Regions)
	v.Compare()
	return v
}

func TestCondition(t *testing.T) {
	alone := func(standing string) func(regions) {
		return func(r regions) { r[0].Reachable, r[1].Reachable, r[2].Standing = false, false, standing }
	}
	for _, tc := range []struct {
		change              func(regions)
		code, summary, next string
		spare               int
	}{
		{func(regions) {}, ConditionOK, "healthy", "", 1},
		{func(r regions) { r[1].Health, r[1].Problems = "starting", health.Kinds{health.Starting} }, ConditionStarting, "not complete in r2", "paxosctl status --watch", 1},
		{func(r regions) { r[0].Health, r[0].Problems = "ok, but", health.Kinds{health.WriterSlowed} }, ConditionOK, "healthy", "", 1},
		{func(r regions) { r[0].Problems = health.Kinds{health.WriterSlowed, "of_a_newer_version"} }, ConditionAttention, "a problem in r1", "paxosctl doctor", 1},
		{func(r regions) { r[1].Problems = health.Kinds{health.ReplayLag} }, ConditionAttention, "yet to catch up in r2", "paxosctl doctor", 1},
		{func(r regions) { r[1].Health = "ok, but" }, ConditionAttention, "a problem in r2", "paxosctl doctor", 1},
		{func(r regions) { r[2].Reachable, r[2].SilentSince = false, time.Unix(60, 0) }, ConditionRegionsDown, "1 of 3 regions does not answer (r3 since 1970-01-01 00:01:00 UTC): it is stopped, or the network is cut; r1 leads", "paxosctl doctor", 0},
		{func(r regions) { r[2].Reachable, r[2].CutOff = false, true }, ConditionRegionsDown, "1 of 3 regions is cut off (r3)", "paxosctl doctor", 0},
		{func(r regions) { r[2].Leader, r[2].CutOff = "", true }, ConditionRegionsDown, "1 of 3 regions is cut off (r3)", "paxosctl doctor", 0},
		{func(r regions) { r[1].Reachable, r[2].Leader, r[2].CutOff = false, "", true }, ConditionNoSuccessor, "r2 does not answer, r3 is cut off", "paxosctl doctor", -1},
		{func(r regions) {
			r[1].State, r[1].Health, r[1].Problems = admin.StateStopped, "PostgreSQL in r2 is not running", health.Kinds{health.OutOfService}
		}, ConditionAttention, "a problem in r2: PostgreSQL in r2 is not running", "paxosctl doctor", 1},
		{func(r regions) { r[2].Reachable, r[2].Standing, r[2].Health = false, admin.StandingJoining, "43 %" }, ConditionJoining, "r3 is joining: 43 %", "paxosctl status --watch", 0},
		{func(r regions) { r[2].Reachable, r[2].Standing = false, admin.StandingInvited }, ConditionJoining, "r3 is invited", "quorate join", 0},
		{func(r regions) { r[1].Unfit, r[2].State = "behind", admin.StateSeeding }, ConditionNoSuccessor, "r2 is far behind in transaction ids, r3 is seeding", "paxosctl doctor", 0},
		{func(r regions) { r[1].State, r[2].State = admin.StateStopped, admin.StateRepairing }, ConditionNoSuccessor, "r2 cannot use its database, r3 is repairing", "paxosctl doctor", 0},
		{func(r regions) { r[1].State, r[2].State = admin.StateStarting, admin.StateDemoting }, ConditionNoSuccessor, "r3 is finding out whether it needs a repair", "paxosctl doctor", 0},
		{func(r regions) { r[0].State, r[2].State = admin.StateDemoting, admin.StateDemoting }, ConditionOK, "healthy", "", 1},
		{func(r regions) { r[1].Healthy, r[2].Reachable = false, false }, ConditionNoSuccessor, "r2 has a fault, which its HEALTH names, r3 does not answer", "paxosctl doctor", 0},
		{func(r regions) { r[1].Liveness, r[1].Health = liveness.LogStalled, "stalled" }, ConditionAttention, "a problem in r2", "paxosctl doctor", 0},
		{func(r regions) { r[1].Problems, r[1].Health = health.Kinds{health.LogDiskFull}, "full" }, ConditionAttention, "a problem in r2", "paxosctl doctor", 0},
		{func(r regions) { r[0].Liveness, r[0].Health = liveness.LogStalled, "stalled" }, ConditionAttention, "a problem in r1", "paxosctl doctor", 0},
		{func(r regions) { r[1].Liveness, r[1].Health = liveness.ServerStalled, "stalled" }, ConditionAttention, "a problem in r2", "paxosctl doctor", 1},
		{func(r regions) { r[1].Liveness, r[2].Liveness = liveness.ServerStalled, liveness.ServerStalled }, ConditionNoSuccessor, "r2 is stalled, r3 is stalled", "paxosctl doctor", 0},
		{func(r regions) { r[1].Unfit, r[1].Health = "behind", "ok, but" }, ConditionAttention, "a problem in r2", "paxosctl doctor", 1},
		{func(r regions) {
			r[1].Health, r[2].Health = "ok, but no new region can be seeded", "ok, but no new region can be seeded"
		}, ConditionAttention, "a problem in r2, r3", "paxosctl doctor", 1},
		{func(r regions) {
			r[0].Reachable, r[1].Healthy, r[1].Leader, r[2].Healthy, r[2].Role = false, false, "", false, admin.RoleCandidate
		}, ConditionElecting, "an election", "paxosctl status --watch", -2},
		{func(r regions) {
			r[0].Reachable, r[1].State, r[1].Role, r[1].Chosen = false, admin.StatePromoting, admin.RoleLeader, r[1].Applied+100
		}, ConditionElecting, "r2 was elected", "paxosctl status --watch", -2},
		{func(r regions) { r[0].Reachable = false }, ConditionElecting, "an election", "paxosctl status --watch", -2},
		{func(r regions) { r[0].Reachable, r[1].Unfit, r[2].Unfit = false, "behind", "behind" }, ConditionNoneCanLead, "r1 does not answer, r2 is far behind", "paxosctl doctor", -2},
		{alone(""), ConditionMajorityLost, "2 of 3 voting regions do not answer (r1, r2): they are stopped, or the network is cut", "paxosctl recover plan --lost r1,r2 ", -2},
		{func(r regions) { alone("")(r); r[1].CutOff = true }, ConditionMajorityLost, "is cut off (r2)", "paxosctl doctor", -2},
		{func(r regions) { r[0].LeaseLeft, r[1].Reachable, r[2].Reachable = 0, false, false }, ConditionMajorityLost, "(r2, r3)", "paxosctl recover plan --lost r2,r3 ", -1},
		{alone(admin.StandingStale), admin.StandingStale, "may be alive", "paxosctl status", -2},
		{alone(admin.StandingRefused), admin.StandingRefused, "r3 was replaced or removed", "paxosctl cluster show", -2},
		{alone(admin.StandingRemoved), admin.StandingRemoved, "r3 was removed", "systemctl disable", -2},
		{alone(admin.StandingFrozen), admin.StandingFrozen, "not complete", "paxosctl recover apply", -2},
	} {
		v := three(tc.change)
		got, quorum := ConditionOf(v), QuorumOf(v, nil)
		if got.Code != tc.code || !strings.Contains(got.Summary, tc.summary) || !strings.HasPrefix(got.Next, tc.next) || quorum.Spare() != tc.spare {
			t.Errorf("got %+v and %d to spare, want %s: %q, %q and %d", got, quorum.Spare(), tc.code, tc.summary, tc.next, tc.spare)
		}
		if found := Findings(nil, quorum); got.Severity == SeverityError && (len(found) != 1 || found[0].Problem != strings.TrimSuffix(got.Summary, stepsInFindings) || found[0].Fix != strings.Replace(got.Next, showFindings, health.ShowLog, 1)) {
			t.Errorf("%s: doctor finds %v", tc.code, found)
		}
	}
}

// A difference ranks above a region that is down. The doctor has it from HEALTH, and not as a finding about the quorum.
func TestConditionOfRegionsThatDiffer(t *testing.T) {
	differ := func(r regions) { r[0].Comparison = admin.Comparison{Differ: true, Note: "rows of public.t"} }
	got := ConditionOf(three(func(r regions) { differ(r); r[2].Reachable = false }))
	if want := (admin.Condition{Code: ConditionRegionsDiffer, Severity: SeverityError, Summary: "the regions differ: rows of public.t", Next: "paxosctl doctor"}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	if found := Findings(nil, QuorumOf(three(differ), nil)); len(found) != 0 {
		t.Errorf("doctor finds %v", found)
	}
}

func TestLoneRegionDoubtsItself(t *testing.T) {
	v := three(func(r regions) { r[0].Reachable, r[1].Reachable = false, false })
	v.Region = "r3"
	if got := ConditionOf(v).Summary; !strings.Contains(got, "r3 reaches no other region and may be cut off itself") {
		t.Errorf("got %q", got)
	}
}

func TestFindingOfARegionThatIsCutOff(t *testing.T) {
	report := &diagnosispb.Report{Region: "r3", Examined: true, Findings: []*diagnosispb.Finding{
		{Severity: SeverityError, Region: "r3", Code: string(health.NoLeader), Problem: "no leader known", Fix: health.ShowLog},
	}}
	found := Findings([]*diagnosispb.Report{report}, QuorumOf(three(func(r regions) { r[2].Leader, r[2].CutOff = "", true }), nil))
	if !strings.HasPrefix(found[0].GetProblem(), "the region is cut off") || found[0].GetFix() != CheckNetwork {
		t.Errorf("got %v", found)
	}
}

func TestJoiningRegionIsNotCalledDead(t *testing.T) {
	v := three(func(regions) {})
	v.Regions = append(v.Regions, admin.RegionStatus{Name: "r4", Kind: "learner", Standing: admin.StandingJoining, Health: "43 %"})
	found := Findings([]*diagnosispb.Report{Unexamined("r4", nil)}, QuorumOf(v, nil))
	if told(found) != "warning r4 joining" || !strings.Contains(found[0].Problem, "43 %") {
		t.Errorf("got %v", found)
	}
}

func TestDatabaseOfAnotherName(t *testing.T) {
	reports := []*diagnosispb.Report{{Region: "r1", Database: "shop"}, {Region: "r2", Database: "app", Leads: true}, {Region: "r3", Database: "shop"}, {Region: "witness"}}
	if got := told(databaseNames(reports)); got != "error r2 database_name" {
		t.Errorf("got %q", got)
	}
}

func TestNoteThatNeedsNoActionIsNoFinding(t *testing.T) {
	report := &diagnosispb.Report{Region: "r1", Examined: true, Findings: []*diagnosispb.Finding{
		{Severity: SeverityWarning, Code: string(health.WriterSlowed)}, {Severity: SeverityWarning, Code: string(health.Drained)}, {Severity: SeverityWarning, Check: "disk"},
	}}
	found := Findings([]*diagnosispb.Report{report}, QuorumOf(three(func(regions) {}), nil))
	if len(found) != 2 || found[0].GetCode() != string(health.Drained) || found[1].GetCheck() != "disk" {
		t.Errorf("got %v", found)
	}
}

// Paxosctl may reach a majority of regions that do not reach each other.
func TestCutOffWithoutALeader(t *testing.T) {
	for _, tc := range []struct {
		name          string
		reach         map[string]string // of each region that runs
		code, summary string
	}{
		{"an election", map[string]string{"r2": "r2 r3", "r3": "r2 r3"}, ConditionElecting, "a majority answers"},
		{"an election beside a cut", map[string]string{"r1": "r1", "r2": "r2 r3", "r3": "r2 r3"}, ConditionElecting, "a majority answers"},
		{"a cut between the survivors", map[string]string{"r2": "r2", "r3": "r3"}, ConditionMajorityLost, "2 of 3 voting regions are cut off (r2, r3)"},
		{"one survivor", map[string]string{"r3": "r3"}, ConditionMajorityLost, "wait: 2 of 3 voting regions do not answer (r1, r2)"},
	} {
		v := three(func(all regions) {
			for i := range all {
				r := &all[i]
				r.Role, r.State, r.Leader, r.LeaseLeft, r.Problems = admin.RoleFollower, admin.StateFollowing, "", 0, health.Kinds{health.NoLeader}
				r.Reachable = tc.reach[r.Name] != ""
			}
		})
		var views []admin.ClusterStatus
		for region, reached := range tc.reach {
			view := three(func(all regions) {
				for i := range all {
					all[i].Reachable = strings.Contains(reached, all[i].Name)
				}
			})
			view.Region = region
			views = append(views, view)
		}
		MarkCutOff(&v, views)
		if got := ConditionOf(v); got.Code != tc.code || !strings.Contains(got.Summary, tc.summary) {
			t.Errorf("%s: %+v", tc.name, got)
		}
	}
}
