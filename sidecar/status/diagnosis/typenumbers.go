package diagnosis

import (
	"fmt"
	"slices"
	"strings"

	"quorate/sidecar/status/diagnosis/diagnosispb"
)

// typesNamedMax is how many types a finding names.
const typesNamedMax = 5

// OtherTypeNumbers returns, by region, the sorted names of the types whose OID there is not the
// leader's. An array counts as its element. It returns nothing unless a report is the leader's.
// Types that a region lacks do not count, because its replay may be behind.
func OtherTypeNumbers(reports []*diagnosispb.Report) map[string][]string {
	leader := slices.IndexFunc(reports, (*diagnosispb.Report).GetLeads)
	if leader < 0 {
		return nil
	}
	differing := map[string][]string{}
	for _, r := range reports {
		var names []string
		for name, oid := range r.GetTypeOids() {
			if leaders, ok := reports[leader].GetTypeOids()[name]; ok && leaders != oid {
				names = append(names, strings.TrimSuffix(name, "[]"))
			}
		}
		if slices.Sort(names); len(names) > 0 {
			differing[r.GetRegion()] = slices.Compact(names)
		}
	}
	return differing
}

// typeNumbers finds the regions in which drivers would not recognize types after a change of leader.
func typeNumbers(reports []*diagnosispb.Report) []*diagnosispb.Finding {
	differing := OtherTypeNumbers(reports)
	var found []*diagnosispb.Finding
	for _, r := range reports {
		names := differing[r.GetRegion()]
		if len(names) == 0 {
			continue
		}
		list := strings.Join(names[:min(len(names), typesNamedMax)], ", ")
		if more := len(names) - typesNamedMax; more > 0 {
			list += fmt.Sprintf(" and %d more", more)
		}
		found = append(found, &diagnosispb.Finding{Severity: SeverityWarning, Region: r.GetRegion(), Check: "type_oids",
			Problem: "types have other OIDs than on the leader, so drivers that remember them misread values when this region leads: " + list,
			Fix:     fmt.Sprintf("paxosctl replay seed --region %s # on its machine, one region at a time", r.GetRegion())})
	}
	return found
}
