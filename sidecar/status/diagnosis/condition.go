package diagnosis

import (
	"fmt"
	"slices"
	"strings"

	"quorate/sidecar/host/config"
	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// The codes of admin.Condition, beside the standings of the region that was asked. They are stable.
const (
	ConditionOK            = "ok"
	ConditionStarting      = "starting"
	ConditionMajorityLost  = "majority_lost"
	ConditionNoneCanLead   = "none_can_lead"
	ConditionElecting      = "electing"
	ConditionJoining       = "joining"
	ConditionRegionsDown   = "regions_down"
	ConditionNoSuccessor   = "no_successor"
	ConditionRegionsDiffer = "regions_differ"
	ConditionAttention     = "attention"
)

const (
	showFindings    = "paxosctl doctor"
	stepsInFindings = ". " + showFindings + " has the first step for each"
)

// ConditionOf says what state a cluster is in, and which command comes next. paxosctl status, paxosctl doctor and
// the console all show it. Of several states the most serious counts.
func ConditionOf(v admin.ClusterStatus) admin.Condition {
	leader, led := leaderOf(v)
	if !led {
		return withoutLeader(v)
	}
	if leader.Comparison.Differ {
		return admin.Condition{Code: ConditionRegionsDiffer, Severity: SeverityError, Summary: "the regions differ: " + leader.Comparison.Note, Next: showFindings}
	}
	warning := func(code, next, summary string) admin.Condition {
		return admin.Condition{Code: code, Severity: SeverityWarning, Summary: summary, Next: next}
	}
	if text := NoSuccessor(v, leader.Name); text != "" {
		return warning(ConditionNoSuccessor, showFindings, text)
	}
	if down := where(v, absent); len(down) > 0 {
		return warning(ConditionRegionsDown, showFindings, describeAbsent(down, len(v.Regions), "region")+"; "+leader.Name+" leads")
	}
	if coming := where(v, arriving); len(coming) > 0 {
		text, next := describeArrival(coming[0])
		return warning(ConditionJoining, next, text)
	}
	if unwell := where(v, NeedsAttention); len(unwell) > 0 {
		if !slices.ContainsFunc(unwell, func(r admin.RegionStatus) bool { return !isOnlyBehind(r) }) {
			return warning(ConditionAttention, showFindings, leader.Name+" leads, and replay has yet to catch up in "+names(unwell))
		}
		summary := leader.Name + " leads, and there is a problem in " + names(unwell)
		if len(unwell) == 1 && unwell[0].Problems.Has(health.OutOfService) {
			summary += ": " + unwell[0].Health
		}
		return warning(ConditionAttention, showFindings, summary)
	}
	if starting := where(v, func(r admin.RegionStatus) bool { return r.Problems.Has(health.Starting) }); len(starting) > 0 {
		return warning(ConditionStarting, health.FollowStatus, leader.Name+" leads, and the start is not complete in "+names(starting))
	}
	return admin.Condition{Code: ConditionOK, Summary: "all regions are healthy"}
}

// NeedsAttention reports whether the HEALTH of a region has more than notes that need no action.
func NeedsAttention(r admin.RegionStatus) bool {
	unexplained := len(r.Problems) == 0 && r.Health != "" && r.Health != "ok"
	return !r.Healthy || unexplained || slices.ContainsFunc(r.Problems, health.Kind.NeedsAction)
}

// isOnlyBehind reports whether lag is all that is wrong with a region. That is usual after the region was down.
func isOnlyBehind(r admin.RegionStatus) bool {
	return r.Healthy && r.Problems.Has(health.ReplayLag) &&
		!slices.ContainsFunc(r.Problems, func(kind health.Kind) bool { return kind != health.ReplayLag && kind.NeedsAction() })
}

// leaderOf returns the region that leads and hears from a quorum.
func leaderOf(v admin.ClusterStatus) (admin.RegionStatus, bool) {
	i := slices.IndexFunc(v.Regions, func(r admin.RegionStatus) bool {
		return r.Name == v.Leader && r.Leads() && (r.LeaseLeft > 0 || r.Writable)
	})
	if i < 0 {
		return admin.RegionStatus{}, false
	}
	return v.Regions[i], true
}

// catchesUp reports whether a region was elected, and has not applied the log yet.
func catchesUp(r admin.RegionStatus) bool {
	return r.Reachable && r.State == admin.StatePromoting && r.Applied < r.Chosen
}

func withoutLeader(v admin.ClusterStatus) admin.Condition {
	failure := func(code, next, format string, args ...any) admin.Condition {
		return admin.Condition{Code: code, Severity: SeverityError, Summary: fmt.Sprintf(format, args...), Next: next}
	}
	uninstall := fixes.Uninstall.Text()
	up, needed := where(v, func(r admin.RegionStatus) bool { return r.Reachable && !r.CutOff && votes(r) && r.Standing == "" }), max(v.Phase1, v.Phase2)
	if v.Voters > 0 && len(up) >= needed {
		if len(where(v, admin.RegionStatus.CouldLead)) == 0 {
			if slices.ContainsFunc(up, func(r admin.RegionStatus) bool { return r.Problems.Has(health.NoSoundDatabase) }) {
				return failure(ConditionNoneCanLead, showFindings, "no region that answers has a sound database, so that writes wait: %s", obstacles(where(v, hasVotingDatabase)))
			}
			return failure(ConditionNoneCanLead, showFindings, "no region can lead, so that writes wait: %s", obstacles(where(v, hasVotingDatabase)))
		}
		if elected := where(v, catchesUp); len(elected) > 0 {
			return failure(ConditionElecting, health.FollowStatus, "%s was elected, and writes wait until its database has applied the log", elected[0].Name)
		}
		return failure(ConditionElecting, health.FollowStatus, "no region leads, so that writes wait: a majority answers, and an election takes about two seconds, or longer if an upload has to cross a narrow link again")
	}
	for _, r := range where(v, func(r admin.RegionStatus) bool { return r.Reachable }) {
		switch r.Standing {
		case admin.StandingFrozen:
			return failure(r.Standing, "paxosctl recover apply PLAN --accept-data-loss # or take it back: paxosctl recover cancel", "a recovery was begun and is not complete, so that writes wait")
		case admin.StandingRetired:
			return failure(r.Standing, uninstall, "region %s has retired: the cluster was recovered without it", r.Name)
		case admin.StandingRemoved:
			return failure(r.Standing, uninstall, "region %s was removed from the cluster", r.Name)
		case admin.StandingRefused:
			return failure(r.Standing, "paxosctl cluster show # on another region's machine", "the other regions refuse this machine: region %s was replaced or removed", r.Name)
		case admin.StandingStale:
			return failure(r.Standing, "paxosctl status # on a machine that HEALTH names", "region %s has missed a change of the members: the cluster may be alive without it", r.Name)
		case admin.StandingJoining:
			text, next := describeArrival(r)
			return admin.Condition{Code: ConditionJoining, Severity: SeverityWarning, Summary: text, Next: next}
		}
	}
	if v.Voters == 0 {
		return failure(ConditionStarting, health.ShowLog, "no region that answers takes part in a cluster yet")
	}
	down := where(v, func(r admin.RegionStatus) bool {
		return (!r.Reachable || r.CutOff) && (votes(r) || r.Kind == "" && r.Standing == "")
	})
	if len(down) == 0 { // they answer, and are starting
		return failure(ConditionStarting, showFindings, "too few regions take part in the cluster yet, so that writes wait")
	}
	summary := "the majority is lost, so that writes wait: " + describeAbsent(down, v.Voters, "voting region") + ". "
	if answering := where(v, func(r admin.RegionStatus) bool { return r.Reachable }); len(answering) == 1 && answering[0].Name == v.Region {
		summary += v.Region + " reaches no other region and may be cut off itself, so ask the others too. "
	}
	summary += "Bring them back if you can: then no commit is lost" + stepsInFindings
	if slices.ContainsFunc(down, func(r admin.RegionStatus) bool { return r.CutOff }) { // a recovery must not leave out a region that runs
		return failure(ConditionMajorityLost, showFindings, "%s", summary)
	}
	lost := where(v, func(r admin.RegionStatus) bool { return !r.Reachable && (r.ReplicaID != 0 || r.Standing == "") })
	return failure(ConditionMajorityLost, "paxosctl recover plan --lost "+strings.ReplaceAll(names(lost), " ", "")+" # only if they are lost for good", "%s", summary)
}

// NoSuccessor says why no other region could take over from the leader; empty if one could, or if the leader is the
// only voter with a database.
func NoSuccessor(v admin.ClusterStatus, leader string) string {
	others := where(v, func(r admin.RegionStatus) bool { return r.Name != leader && hasVotingDatabase(r) })
	if len(others) == 0 || slices.ContainsFunc(others, admin.RegionStatus.CouldLead) {
		return ""
	}
	return fmt.Sprintf("no other region could lead if %s failed now: %s", leader, obstacles(others))
}

func votes(r admin.RegionStatus) bool { return config.Votes(r.Kind) }

func hasVotingDatabase(r admin.RegionStatus) bool { return r.Kind == config.KindVoter }

// obstacles says of each region why it cannot lead.
func obstacles(regions []admin.RegionStatus) string {
	var all []string
	for _, r := range regions {
		all = append(all, r.Name+" "+r.Obstacle())
	}
	return strings.Join(all, ", ")
}

func arriving(r admin.RegionStatus) bool {
	return r.Standing == admin.StandingJoining || r.Standing == admin.StandingInvited
}

// describeArrival is for a region that is arriving.
func describeArrival(r admin.RegionStatus) (text, next string) {
	if r.Standing == admin.StandingInvited {
		return fmt.Sprintf("region %s is invited, and its new machine does not answer yet", r.Name), "quorate join --token-file - --start # on that machine, with the token of its invitation"
	}
	return fmt.Sprintf("region %s is joining: %s", r.Name, r.Health), health.FollowStatus
}

func where(v admin.ClusterStatus, test func(admin.RegionStatus) bool) []admin.RegionStatus {
	return slices.DeleteFunc(slices.Clone(v.Regions), func(r admin.RegionStatus) bool { return !test(r) })
}

func names(regions []admin.RegionStatus) string {
	all := make([]string, len(regions))
	for i, r := range regions {
		all[i] = r.Name
	}
	return strings.Join(all, ", ")
}
