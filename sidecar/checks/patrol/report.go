package patrol

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"quorate/sidecar/host/fixes"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/health"
)

// shownMax is how many objects, findings or gaps one text names.
const shownMax = 3

func some(all []string, separator string) string {
	if len(all) <= shownMax {
		return strings.Join(all, separator)
	}
	return strings.Join(all[:shownMax], separator) + separator + "and more"
}

// String names the objects and the regions on each side. It has no keys of rows, because everybody may read HEALTH.
func (f *Finding) String() string {
	what := "the definitions of " + some(f.Objects, ", ")
	switch {
	case f.Table != nil:
		what = "rows of " + f.Table.String()
	case f.Role != "":
		what = "roles or settings (" + f.Role + ")"
	}
	if further := f.further(); further != "" {
		what += " (database " + further + ")"
	}
	return fmt.Sprintf("%s in %s are not those in %s", what, strings.Join(f.Differing, ", "), strings.Join(f.Same, ", "))
}

// further returns the name of the finding's database, unless that is the first.
func (f *Finding) further() string {
	if f.Table != nil {
		return f.Table.Database
	}
	return f.Database
}

// wayOut is the command to type. Which side is right is the operator's decision.
func (f *Finding) wayOut() string {
	if f.Role != "" {
		return fixes.ShowRecentLog.Text("10") + " # on the machine of " + f.Differing[0] + ": says why; the region tries again when the cause is gone"
	}
	command, remedy := "paxosctl verify", "paxosctl replay seed --region REGION on the machine of each region that is wrong"
	if further := f.further(); further != "" {
		command += " --database=" + strings.TrimPrefix(shellWord(further), "-- ")
	}
	if f.Table != nil {
		command += " " + shellWord(f.Table.String())
		if len(f.Table.Key) > 0 {
			remedy = "add --repair"
		}
	}
	return command + " # shows what differs. Save what only one side has, let a region lead that is right, then " + remedy
}

var plainWord = regexp.MustCompile(`^\w[\w.]*$`)

func shellWord(s string) string {
	if plainWord.MatchString(s) {
		return s
	}
	return "-- '" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}

// report adds the findings to a region's HEALTH: all of them where it leads, else those in which it differs.
func (s *State) report(region string, leads bool, r *health.Report) {
	for _, f := range s.Findings {
		switch {
		case !leads && !slices.Contains(f.Differing, region):
		case f.Unproven == "":
			r.Add(health.RegionsDiffer, health.Of("the regions differ: "+f.String(), f.wayOut()))
		default:
			r.Add(health.RegionsMayDiffer, health.Of("it seems that "+f.String()+", which is not proven, because "+f.Unproven, f.wayOut()))
		}
	}
}

// comparison is what status and the console show.
func (s *State) comparison() admin.Comparison {
	c := admin.Comparison{EqualAt: s.EqualAt}
	var certain []string
	for _, f := range s.Findings {
		if f.Unproven == "" {
			certain = append(certain, f.String())
		}
	}
	switch {
	case len(certain) > 0:
		c.Differ, c.Note = true, some(certain, "; ")
	case s.Off:
		c.Note = "verify.every is 0s, so that the regions are not compared"
	case s.Pass != nil && s.Pass.Only != nil:
		c.Note = "comparing " + diagnosis.Counted(len(s.Pass.Only), "table") + " that followers have computed"
	case len(s.Gaps) > 0:
		c.Note = "the last pass has left out " + some(s.Gaps, ", ")
	case s.Pass != nil:
		c.Note = "a pass has compared " + diagnosis.Counted(s.Pass.Done, "table") + " so far"
	}
	return c
}
