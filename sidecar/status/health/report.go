package health

import (
	"slices"
	"strings"

	"quorate/sidecar/host/fixes"
)

// Commands that show more, where no command fixes a problem.
const (
	// ShowStatus is for a problem whose cause lies in another region. paxosctl doctor points to that region's findings instead.
	ShowStatus   = "paxosctl status"
	FollowStatus = "paxosctl status --watch"
	CheckServer  = string(fixes.CheckServer)
	ShowLog      = string(fixes.ShowLog)
)

// Problem is a finding in words, and the command or SQL that fixes it or shows more. One
// without a text counts as none.
type Problem struct {
	Text, Fix string
	Section   Section // empty: the section of the problem's kind
}

// Of makes a Problem of the two results of a function.
func Of(text, fix string) Problem { return Problem{Text: text, Fix: fix} }

// Report holds the problems of one moment. The zero value has none.
type Report struct{ found []Finding }

// Finding is a problem with its kind.
type Finding struct {
	Kind Kind
	Problem
}

// Add adds a problem.
func (r *Report) Add(kind Kind, p Problem) {
	if p.Text == "" {
		return
	}
	i, rank := len(r.found), kind.definition().rank
	for i > 0 && r.found[i-1].Kind.definition().rank > rank {
		i--
	}
	r.found = slices.Insert(r.found, i, Finding{kind, p})
}

// of lists the problems of some severities, each text once.
func (r *Report) of(severities ...Severity) (list []Finding) {
	for _, f := range r.found {
		if slices.Contains(severities, f.Kind.Severity()) && !slices.ContainsFunc(list, func(listed Finding) bool { return listed.Text == f.Text }) {
			list = append(list, f)
		}
	}
	return list
}

// Errors lists the alarms and faults, the most serious first.
func (r *Report) Errors() []Finding { return r.of(Alarm, Fault) }

// Notes lists the other problems.
func (r *Report) Notes() []Finding { return r.of(Note) }

// Healthy reports whether the region has no fault.
func (r *Report) Healthy() bool { return len(r.of(Fault)) == 0 }

// Kinds lists the kinds of the problems.
func (r *Report) Kinds() (list Kinds) {
	for _, f := range r.found {
		if !list.Has(f.Kind) {
			list = append(list, f.Kind)
		}
	}
	return list
}

const allWell = "ok"

// String is the HEALTH text.
func (r *Report) String() string {
	faults, notes := texts(r.Errors()), texts(r.Notes())
	switch {
	case faults != "" && notes != "":
		return faults + "; also: " + notes
	case faults != "":
		return faults
	case r.Kinds().Has(Starting): // it is listed first
		return notes
	case notes != "":
		return "ok, but " + notes
	}
	return allWell
}

func texts(list []Finding) string {
	all := make([]string, len(list))
	for i := range list {
		all[i] = list[i].Text
	}
	return strings.Join(all, "; ")
}
