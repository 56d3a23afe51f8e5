package diagnosis

import (
	"fmt"
	"slices"
	"strings"

	"quorate/sidecar/host/config"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/liveness"
)

// Quorum is what decides how many regions may fail before writes stop.
type Quorum struct {
	Voters, Phase1, Phase2 int // as in the cluster's membership
	Voting                 int // voters that take part now
	Databases, Leaders     int // voters with a database, and those of them that could lead now, without a long replay

	behind []string            // voters that could lead only after a long replay
	status admin.ClusterStatus // that it was counted from
}

// QuorumOf counts who takes part: a region that follows no leader, or another one, is cut
// off, and one whose log's disk hangs or is full accepts nothing. The kind of a region that does not
// answer may be unknown; then it counts as a voter with a database.
func QuorumOf(v admin.ClusterStatus, reports []*diagnosispb.Report) Quorum {
	q := Quorum{Voters: v.Voters, Phase1: v.Phase1, Phase2: v.Phase2, status: v}
	for _, r := range v.Regions {
		silent := slices.ContainsFunc(reports, func(p *diagnosispb.Report) bool { return p.GetRegion() == r.Name && p.GetSilent() })
		stores := r.Liveness != liveness.LogStalled && !r.Problems.Has(health.LogDiskFull)
		takesPart := r.Reachable && !silent && stores && v.Leader != "" && r.Leader == v.Leader
		if takesPart && votes(r) {
			q.Voting++
		}
		if r.Kind == config.KindVoter || r.Kind == "" && r.Standing == "" {
			q.Databases++
			if takesPart && r.CouldTakeOver() {
				q.Leaders++
			} else if takesPart && r.CouldLead() {
				q.behind = append(q.behind, r.Name)
			}
		}
	}
	return q
}

// spare returns how many of so many regions may fail, whichever they are, so that a
// leader can still be elected and get commits acknowledged; negative: too many have.
func (q Quorum) spare(voting, leaders int) int {
	return min(voting-max(q.Phase1, q.Phase2), leaders-1)
}

// Spare returns how many more regions may fail before writes stop.
func (q Quorum) Spare() int { return q.spare(q.Voting, q.Leaders) }

// Findings reports a cluster that survives fewer failures than it was made for.
func (q Quorum) Findings() []*diagnosispb.Finding {
	if c := ConditionOf(q.status); len(q.status.Regions) > 0 && c.Severity == SeverityError && c.Code != ConditionStarting && c.Code != ConditionRegionsDiffer {
		if c.Next == showFindings { // these are the findings
			c.Next = health.ShowLog
		}
		return []*diagnosispb.Finding{{Severity: c.Severity, Check: "quorum", Problem: strings.TrimSuffix(c.Summary, stepsInFindings), Fix: c.Next}}
	}
	now, whole := q.Spare(), q.spare(q.Voters, q.Databases)
	if q.Voters == 0 || now >= whole {
		return nil
	}
	f := &diagnosispb.Finding{Severity: SeverityError, Check: "quorum", Fix: "paxosctl status"}
	switch {
	case q.Voting == 0 && q.status.Leader == "": // regions take part by following the leader
		f.Problem = "no region leads, so that writes wait: an election takes about two seconds, if a majority of the regions answers"
		return []*diagnosispb.Finding{f}
	case now < 0:
		f.Problem = "writes wait, or stop when the present leader does"
	case now == 0:
		f.Problem = "writes stop if one more region fails"
	default:
		f.Severity, f.Problem = SeverityWarning, fmt.Sprintf("only %s may fail before writes stop, instead of %d", Counted(now, "more region"), whole)
	}
	take := "take"
	if q.Voting == 1 {
		take = "takes"
	}
	f.Problem += fmt.Sprintf(": of %s, %d %s part and %d can lead", Counted(q.Voters, "voting region"), q.Voting, take, q.Leaders)
	if len(q.behind) > 0 {
		f.Problem += fmt.Sprintf("; replay in %s is more than %v behind, and a failover would wait for it", strings.Join(q.behind, ", "), admin.TakeOverLagMax)
	}
	return []*diagnosispb.Finding{f}
}

// Counted returns a number with what it counts, in the plural unless it is 1.
func Counted[N int | int64 | uint32 | uint64](n N, what string) string {
	if n != 1 {
		what += "s"
	}
	return fmt.Sprintf("%d %s", n, what)
}
