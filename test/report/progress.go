package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// printProgress prints events as go test does without -v, but each failure when it happens.
func printProgress(out io.Writer, events io.Reader) error {
	// running has the output of each test that has not ended, by package and test.
	running := map[string]map[string][]byte{}
	// A test that has timed out, or whose process has died, has no event for its end.
	flush := func(pkg string) {
		for _, test := range slices.Sorted(maps.Keys(running[pkg])) {
			if text := running[pkg][test]; len(text) > 0 {
				fmt.Fprintf(out, "=== NAME  %s\n%s", test, text)
			}
		}
		delete(running, pkg)
	}
	err := readEvents(events, func(e event) {
		if running[e.Package] == nil {
			running[e.Package] = map[string][]byte{}
		}
		tests := running[e.Package]
		switch {
		case e.Action == plainText || e.Action == "build-output":
			fmt.Fprint(out, e.Output)
		case e.Action == "output" && e.Test == "":
			if strings.HasPrefix(e.Output, "FAIL\t") {
				flush(e.Package)
			}
			if e.Output != "PASS\n" && !strings.HasSuffix(e.Output, "[no test files]\n") {
				fmt.Fprint(out, e.Output)
			}
		case e.Action == "output" && !isFraming(e.Output):
			tests[e.Test] = append(tests[e.Test], e.Output...)
		case e.Action == "fail" && e.Test != "":
			fmt.Fprintf(out, "--- FAIL: %s (%.2fs) in %s\n%s", e.Test, e.Elapsed, e.Package, tests[e.Test])
			delete(tests, e.Test)
		case e.Action == "pass" || e.Action == "skip":
			delete(tests, e.Test)
		}
	})
	for _, pkg := range slices.Sorted(maps.Keys(running)) {
		flush(pkg)
	}
	return err
}

// isFraming reports whether a line only says that a test begins, pauses, continues or ends.
func isFraming(line string) bool {
	line = strings.TrimLeft(line, " ")
	return slices.ContainsFunc([]string{"=== RUN ", "=== PAUSE ", "=== CONT ", "=== NAME ", "--- PASS: ", "--- FAIL: ", "--- SKIP: "},
		func(prefix string) bool { return strings.HasPrefix(line, prefix) })
}
