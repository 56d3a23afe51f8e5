package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// notRun begins the reason of a test that is skipped because the machine lacks something.
const notRun = "NOT RUN"

// summary collects the outcomes of the tests of several files.
type summary struct {
	ended    []event // ended has the last event of each top-level test that ran.
	notRun   []string
	failures []string
}

// summarize prints the slowest tests, what was not run, and what failed.
func summarize(out io.Writer, paths []string) error {
	var s summary
	for _, path := range paths {
		if err := s.add(path); err != nil {
			return err
		}
	}
	slices.SortStableFunc(s.ended, func(a, b event) int { return cmp.Compare(b.Elapsed, a.Elapsed) })
	fmt.Fprintf(out, "the slowest of %d tests:\n", len(s.ended))
	for _, e := range s.ended[:min(10, len(s.ended))] {
		fmt.Fprintf(out, "%8.1fs  %s %s\n", e.Elapsed, e.Package, e.Test)
	}
	for _, line := range slices.Concat(s.notRun, s.failures) {
		fmt.Fprintln(out, line)
	}
	return nil
}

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
		switch e.Action {
		case "output":
			if _, reason, found := strings.Cut(e.Output, notRun); found {
				reasons[name] = strings.TrimSpace(reason)
			}
		case "skip":
			if reason, found := reasons[name]; found {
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
