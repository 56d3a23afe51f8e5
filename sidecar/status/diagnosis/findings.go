package diagnosis

import (
	"slices"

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
	for _, f := range slices.Concat(all, quorum.Findings(), Compare(reports), others) {
		f = atItsSite(f, reports)
		if f.GetSeverity() == SeverityError {
			errs = append(errs, f)
		} else {
			warnings = append(warnings, f)
		}
	}
	return append(errs, warnings...)
}

// findingsOf returns those of a report that need action. A region that does not answer because it is on its way in has not failed.
func findingsOf(report *diagnosispb.Report, v admin.ClusterStatus) []*diagnosispb.Finding {
	for _, r := range v.Regions {
		if r.Name == report.GetRegion() && !report.GetExamined() && arriving(r) {
			text, next := describeArrival(r)
			return []*diagnosispb.Finding{{Severity: SeverityWarning, Region: r.Name, Check: ConditionJoining, Problem: text, Fix: next}}
		}
	}
	return slices.DeleteFunc(slices.Clone(report.GetFindings()), func(f *diagnosispb.Finding) bool { return !health.Kind(f.GetCode()).NeedsAction() })
}
