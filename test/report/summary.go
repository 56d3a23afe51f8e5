package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"quorate/test/skip"
)

// notRun begins the reason of a test that is skipped because the machine lacks something.
const notRun = "NOT RUN"

// summary collects the outcomes of the tests of several files.
type summary struct {
	ended    []event // ended has the last event of each top-level test that ran.
	notRun   []string
	failures []string
	outcomes map[string]string // outcomes has the action that counts for each top-level test.
}

// summarize prints what failed, and the totals. If detailed, the slowest tests and what was not run come first.
func summarize(out io.Writer, paths []string, detailed bool) error {
	s := summary{outcomes: map[string]string{}}
	for _, path := range paths {
		if err := s.add(path); err != nil {
			return err
		}
	}
	if detailed {
		s.printDetails(out)
	}
	for _, line := range s.failures {
		fmt.Fprintln(out, line)
	}
	count := map[string]int{}
	for _, action := range s.outcomes {
		count[action]++
	}
	_, err := fmt.Fprintf(out, "%d passed, %d failed, %d skipped\n", count["pass"], count["fail"], count["skip"])
	return err
}

func (s *summary) printDetails(out io.Writer) {
	slices.SortStableFunc(s.ended, func(a, b event) int { return cmp.Compare(b.Elapsed, a.Elapsed) })
	fmt.Fprintf(out, "the slowest of %d tests:\n", len(s.ended))
	for _, e := range s.ended[:min(10, len(s.ended))] {
		fmt.Fprintf(out, "%8.1fs  %s %s\n", e.Elapsed, e.Package, e.Test)
	}
	for _, line := range s.notRun {
		fmt.Fprintln(out, line)
	}
}

// weights order the outcomes of a test that is in several steps: one may skip it, and another run it.
var weights = map[string]int{"skip": 1, "pass": 2, "fail": 3}

func (s *summary) add(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	step := strings.TrimSuffix(filepath.Base(path), ".json")
	reasons := map[string]string{}
	return readEvents(file, func(e event) {
		name := strings.TrimSpace(e.Package+" "+e.Test) + " (" + step + ")"
		if test := e.Package + " " + e.Test; e.Test != "" && !strings.Contains(e.Test, "/") && weights[e.Action] > weights[s.outcomes[test]] {
			s.outcomes[test] = e.Action
		}
		switch e.Action {
		case "output":
			if _, reason, found := strings.Cut(e.Output, notRun); found {
				reasons[name] = strings.TrimSpace(reason)
			}
		case "skip":
			if reason, found := reasons[name]; found && !strings.Contains(reason, string(skip.EarlierFailure)) {
				s.notRun = append(s.notRun, notRun+" "+name+reason)
			}
		case "fail":
			s.failures = append(s.failures, "FAILED "+name)
			fallthrough
		case "pass":
			if e.Test != "" && !strings.Contains(e.Test, "/") {
				s.ended = append(s.ended, e)
			}
		}
	})
}
