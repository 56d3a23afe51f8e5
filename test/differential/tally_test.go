package differential

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
)

// tally is what a run has done and found, on all its clusters.
type tally struct {
	counts   map[dimension]*counts
	reached  map[string]int   // by phase of a concurrent command
	refusals map[string]int   // by Quorate's message
	faults   map[string][]try // by the first line of the error, without its figures
	dearest  cost             // Of all statements with false statistics, this one came nearest to its bound.
}

type counts struct{ seeds, statements, accepted int }

func newTally() *tally {
	t := &tally{counts: map[dimension]*counts{}, reached: map[string]int{}, refusals: map[string]int{}, faults: map[string][]try{}}
	for _, d := range allDimensions {
		t.counts[d] = new(counts)
	}
	return t
}

func (t *tally) accepted() (n int) {
	for _, c := range t.counts {
		n += c.accepted
	}
	return n
}

var (
	figures = regexp.MustCompile(`\d[\d.]*`)
	quoted  = regexp.MustCompile(`"[^"]*"`)
)

func (t *tally) fault(in try, err error) {
	line, _, _ := strings.Cut(err.Error(), "\n")
	kind := fmt.Sprintf("%.200s", figures.ReplaceAllString(line, "N"))
	t.faults[kind] = append(t.faults[kind], in)
}

func (t *tally) String() string {
	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "dimension\tseeds\tstatements\taccepted")
	for _, d := range allDimensions {
		fmt.Fprintf(table, "%s\t%d\t%d\t%d\n", d, t.counts[d].seeds, t.counts[d].statements, t.counts[d].accepted)
	}
	table.Flush()
	if t.dearest.follower > 0 {
		fmt.Fprintf(&text, "nearest to the bound on processor time: %s\n", t.dearest)
	}
	for _, ph := range phases {
		if n := t.reached[ph.String()]; n > 0 {
			fmt.Fprintf(&text, "reached %d times: %s\n", n, ph)
		}
	}
	for _, message := range slices.Sorted(maps.Keys(t.refusals)) {
		fmt.Fprintf(&text, "refused %d times: %s\n", t.refusals[message], message)
	}
	for _, kind := range slices.Sorted(maps.Keys(t.faults)) {
		fmt.Fprintf(&text, "FAILED %d times: %s\n  %s\n", len(t.faults[kind]), kind, t.faults[kind][0].command())
	}
	return text.String()
}
