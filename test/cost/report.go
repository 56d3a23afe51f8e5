package main

import (
	_ "embed"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
)

//go:embed limits.txt
var limitsFile string

//go:embed release-limits.txt
var releaseLimitsFile string

// limits returns those of the gate, or those of all figures.
func limits(all bool) string {
	if all {
		return limitsFile + releaseLimitsFile
	}
	return limitsFile
}

// report prints figures, and compares them with their limits.
type report struct {
	out    io.Writer
	limits map[string]float64 // of the figures that are still to come
	faults []error
}

// newReport reads limits: a name and a number on each line, with comments after #.
func newReport(out io.Writer, limits string) (*report, error) {
	r := &report{out: out, limits: map[string]float64{}}
	for line := range strings.Lines(limits) {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		limit, err := strconv.ParseFloat(words[len(words)-1], 64)
		if _, repeated := r.limits[words[0]]; err != nil || len(words) != 2 || repeated {
			return nil, fmt.Errorf("limits.txt: %q is not a new name and a number", strings.TrimSpace(line))
		}
		r.limits[words[0]] = limit
	}
	return r, nil
}

// add takes a figure of work that is always done, so zero means that it was not counted.
func (r *report) add(name string, value float64, remark string) {
	if value == 0 {
		r.counterFails(name, value)
	}
	r.addUnneeded(name, value, remark)
}

// addUnneeded takes a figure whose best value is zero. Another figure must show that its counter works.
func (r *report) addUnneeded(name string, value float64, remark string) {
	limit, known := r.limits[name]
	delete(r.limits, name)
	switch {
	case !known:
		r.faults = append(r.faults, fmt.Errorf("%s has no limit", name))
	case !(value <= limit): // also if it is not a number
		r.faults = append(r.faults, fmt.Errorf("%s is %.2f, above its limit of %g", name, value, limit))
	case value < 0:
		r.counterFails(name, value)
	}
	fmt.Fprintln(r.out, strings.TrimSpace(fmt.Sprintf("%-36s %10.2f  limit %-7g %s", name, value, limit, remark)))
}

func (r *report) counterFails(name string, value float64) {
	r.faults = append(r.faults, fmt.Errorf("%s is %.2f, so its counter does not work on this machine", name, value))
}

// verdict returns nil if every figure is within its limit. After a whole run, every limit must have had a figure.
func (r *report) verdict(whole bool) error {
	faults := r.faults
	if whole {
		for _, name := range slices.Sorted(maps.Keys(r.limits)) {
			faults = append(faults, fmt.Errorf("%s has a limit, but was not counted", name))
		}
	}
	if len(faults) == 0 {
		return nil
	}
	return fmt.Errorf("%w\n`go run ./test/cost -v` lists the queries. If the work is needed, change test/cost/limits.txt "+
		"in a commit of its own, with the reason", errors.Join(faults...))
}
