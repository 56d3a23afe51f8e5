package liveness

import (
	"os"
	"os/exec"
	"regexp"
	"testing"

	"quorate/test/overlay"
	"quorate/test/skip"
)

// mutants are deliberate bugs in monitor.go. ON switches one on.
var mutants = []struct{ name, before, after string }{
	{"busy counts as waiting", "\t\tcase Busy:\n", "\t\tcase Busy:\n\t\t\tif ON {\n\t\t\t\tm.waited[p] += elapsed\n\t\t\t}\n"},
	{"a suspension forgives the wait before it", "\t\tcase Suspended:\n", "\t\tcase Suspended:\n\t\t\tif ON {\n\t\t\t\tm.waited[p] = 0\n\t\t\t}\n"},
	{"a large transaction counts as a hang", "\t\t\tm.waited[p] = 0\n\t\tcase Passed", "\t\t\tif !ON {\n\t\t\t\tm.waited[p] = 0\n\t\t\t}\n\t\tcase Passed"},
	{"one proof passes all", "\t\t\tm.age[p], m.waited[p] = 0, 0\n", "\t\t\tm.age[p], m.waited[p] = 0, 0\n\t\t\tif ON {\n\t\t\t\tclear(m.waited[:])\n\t\t\t}\n"},
	{"a pause of the sidecar counts", "\telapsed = min(elapsed, elapsedMax)\n", "\tif !ON {\n\t\telapsed = min(elapsed, elapsedMax)\n\t}\n"},
	{"a slow region is steady", "if m.longestWait() >= m.limits.Late {", "if !ON && m.longestWait() >= m.limits.Late {"},
	{"a region that gave way does not rest", "\tm.rested = 0\n", "\tif !ON {\n\t\tm.rested = 0\n\t}\n"},
	{"the last leader gives way when the first has rested", "\tif !steady {\n\t\tm.allSlow = true\n", "\tm.allSlow = m.allSlow && !ON\n\tif !steady {\n\t\tm.allSlow = true\n"},
	{"the last leader is patient for good", "if m.calm >= m.limits.Rest {", "if !ON && m.calm >= m.limits.Rest {"},
	{"the last leader never gives way", "m.longestWait() < m.limits.Hopeless {", "(ON || m.longestWait() < m.limits.Hopeless) {"},
	{"any region is the successor", "\treturn successor, true\n", "\tif ON {\n\t\tsuccessor = 0\n\t}\n\treturn successor, true\n"},
	{"all stalled regions abstain", "max(successor, 0), successor >= 0\n", "max(successor, 0), successor >= 0 || ON && !leads\n"},
	{"a hanging log disk still counts as a vote", "\tcase m.Overdue(LogDisk):", "\tcase !ON && m.Overdue(LogDisk):"},
}

// mutations applies all mutants to the sources.
func mutations(t *testing.T) *overlay.Mutants {
	var all []overlay.Mutant
	for _, m := range mutants {
		all = append(all, overlay.Mutant{Name: m.name, Edits: []overlay.Edit{{File: "monitor.go", Before: m.before, After: m.after}}})
	}
	return overlay.WithMutants(t, ".", all)
}

func TestMutantsFit(t *testing.T) { mutations(t) }

// TestMutants checks that TestGeneratedHistories catches each bug.
func TestMutants(t *testing.T) {
	skip.Unless(t, skip.Long)
	binary := mutations(t).Build("liveness.test", "test", "-c", ".")
	failure := regexp.MustCompile(`seed \d+: .*`)
	for _, m := range mutants {
		cmd := exec.CommandContext(t.Context(), binary, "-test.run=^TestGeneratedHistories$", "-test.failfast")
		cmd.Env = append(os.Environ(), overlay.MutantVariable+"="+m.name)
		out, err := cmd.CombinedOutput()
		if found := failure.Find(out); err != nil && found != nil {
			t.Logf("%s: %s", m.name, found)
		} else {
			t.Errorf("%s: not caught: %v\n%s", m.name, err, out)
		}
	}
}
