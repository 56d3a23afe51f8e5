package diagnosis

import (
	"slices"
	"strings"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/health"
)

// Findings returns what the regions found, what is wrong between them, and any others,
// errors first. Each fix is for the site of its region.
func Findings(reports []*diagnosispb.Report, quorum Quorum, others ...*diagnosispb.Finding) []*diagnosispb.Finding {
	var all, errs, warnings []*diagnosispb.Finding
	for _, r := range reports {
		all = append(all, findingsOf(r, quorum.status)...)
	}
	all = slices.Concat(all, quorum.Findings(), Compare(reports), others)
	for _, f := range all {
		if f = atItsSite(f, reports); f.GetFix() == health.ShowStatus {
			f.Fix = fixOfConsequence(f, all)
		}
		if f.GetSeverity() == SeverityError {
			errs = append(errs, f)
		} else {
			warnings = append(warnings, f)
		}
	}
	return append(errs, warnings...)
}

// fixOfConsequence returns the fix of a finding whose cause lies in other regions. It points to their findings, because
// paxosctl status would only send the operator back to paxosctl doctor.
func fixOfConsequence(consequence *diagnosispb.Finding, all []*diagnosispb.Finding) string {
	var causes []string
	for _, severity := range []string{SeverityError, SeverityWarning} {
		for _, f := range all {
			if region := f.GetRegion(); f.GetSeverity() == severity && region != "" && region != consequence.GetRegion() &&
				f.GetFix() != health.ShowStatus && !slices.Contains(causes, region) {
				causes = append(causes, region)
			}
		}
		if len(causes) > 0 {
			return "# This ends when you have fixed what is listed for " + strings.Join(causes, ", ") + "."
		}
	}
	return health.FollowStatus + " # no other region reports a cause, so this should pass"
}

// findingsOf returns those of a report that need action. A region that does not answer because it is on its way in has not failed.
// One that is cut off does not know why it hears no leader, so its finding gets that cause.
func findingsOf(report *diagnosispb.Report, v admin.ClusterStatus) []*diagnosispb.Finding {
	findings := slices.DeleteFunc(slices.Clone(report.GetFindings()), func(f *diagnosispb.Finding) bool { return !health.Kind(f.GetCode()).NeedsAction() })
	for _, r := range where(v, func(r admin.RegionStatus) bool { return r.Name == report.GetRegion() }) {
		if !report.GetExamined() && arriving(r) {
			text, next := describeArrival(r)
			return []*diagnosispb.Finding{{Severity: SeverityWarning, Region: r.Name, Check: ConditionJoining, Problem: text, Fix: next}}
		}
		for i, f := range findings {
			if r.CutOff && f.GetCode() == string(health.NoLeader) {
				findings[i] = &diagnosispb.Finding{Severity: f.GetSeverity(), Region: r.Name, Check: f.GetCheck(), Code: f.GetCode(),
					Problem: "the region is cut off: its sidecar runs, but does not reach a majority", Fix: CheckNetwork}
			}
		}
	}
	return findings
}
