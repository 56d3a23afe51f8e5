package diagnosis

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/outage"
)

// CheckNetwork is the fix for a region that is cut off.
const CheckNetwork = string(fixes.CheckNetwork)

// SaysCutOff reports whether the status that a region gives of itself fits a cut network. The region is cut off if
// another one does not reach it either. A region that is starting, or has left the cluster, knows no leader for that reason.
func SaysCutOff(own admin.RegionStatus) bool {
	return own.Reachable && own.Problems.Has(health.NoLeader) && own.State != admin.StateStarting && own.Standing == ""
}

// MarkCutOff finds the regions that are cut off while no region leads. v has what each region says of itself, and views
// what each says of all. Such a region reaches no quorum, and misses a region that runs.
func MarkCutOff(v *admin.ClusterStatus, views []admin.ClusterStatus) {
	runs := func(name string) bool {
		return slices.ContainsFunc(v.Regions, func(r admin.RegionStatus) bool { return r.Name == name && r.Reachable })
	}
	for _, view := range views {
		reached := where(view, func(r admin.RegionStatus) bool { return r.Reachable && votes(r) })
		missed := where(view, func(r admin.RegionStatus) bool { return !r.Reachable && runs(r.Name) })
		if i := slices.IndexFunc(v.Regions, func(r admin.RegionStatus) bool { return r.Name == view.Region }); i >= 0 {
			v.Regions[i].CutOff = SaysCutOff(v.Regions[i]) && len(missed) > 0 && len(reached) < max(v.Phase1, v.Phase2)
		}
	}
}

// absent reports whether the other regions miss a region that should take part.
func absent(r admin.RegionStatus) bool { return (!r.Reachable || r.CutOff) && !arriving(r) }

// describeAbsent says which of so many regions are cut off, and which are only known to be silent.
func describeAbsent(regions []admin.RegionStatus, of int, what string) string {
	var cut, silent []string
	for _, r := range regions {
		text := r.Name
		if !r.SilentSince.IsZero() {
			text += " since " + r.SilentSince.UTC().Format(time.DateTime) + " UTC"
		}
		if r.CutOff {
			cut = append(cut, text)
		} else {
			silent = append(silent, text)
		}
	}
	var clauses []string
	add := func(each []string, singular, plural string) {
		if len(each) == 1 {
			plural = singular
		}
		if len(each) > 0 {
			clauses = append(clauses, fmt.Sprintf("%d of %s "+plural, len(each), Counted(of, what), strings.Join(each, ", ")))
		}
	}
	add(cut, "is cut off (%s): its sidecar runs, but does not reach a majority", "are cut off (%s): their sidecars run, but do not reach a majority")
	add(silent, "does not answer (%s): it is "+outage.StoppedOrCut, "do not answer (%s): they are "+outage.StoppedOrCut)
	return strings.Join(clauses, "; ")
}
