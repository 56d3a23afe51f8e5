package differential

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"testing"

	"quorate/test/cluster"
	"quorate/test/overlay"
	"quorate/test/skip"
)

var mutating = flag.Bool("differential.mutants", false, "switch each fix of the table off, and expect the short form to fail")

// mutant brings back a fault that ordinary work once met.
type mutant struct {
	name      string
	dimension dimension
	seed      uint64 // The search begins at this seed of the short form, which has the dimension.
	failure   string // The report of the failure matches this expression.
	edits     []overlay.Edit
	objects   []overlay.Edit // See overlay.Mutant.
}

// mutations applies all mutants to the sources.
func mutations(t *testing.T) *overlay.Mutants {
	var all []overlay.Mutant
	for _, m := range mutants {
		all = append(all, overlay.Mutant{Name: m.name, Edits: m.edits, Objects: m.objects})
	}
	return overlay.WithMutants(t, "../..", all)
}

// TestMutantsFit checks without building anything that each mutant still matches the source.
func TestMutantsFit(t *testing.T) {
	mutations(t)
	for _, m := range mutants {
		if m.seed > shortSeeds || !dimensionsOf(m.seed).has(m.dimension) {
			t.Errorf("%s: the short form has no seed %d with the dimension %s", m.name, m.seed, m.dimension)
		}
	}
}

var reportedFailure = regexp.MustCompile(`(?s)seed \d+ \([a-z,]+\): .*?to repeat it`)

// TestMutants runs the short form against a daemon with one fix switched off.
func TestMutants(t *testing.T) {
	if !*mutating {
		skip.Because(t, skip.NotAsked, "give -differential.mutants, as make test-release does")
	}
	daemon := mutations(t).BuildSidecar()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), self, "-test.run=^TestDifferential$", fmt.Sprint("-differential.seed=", m.seed),
				fmt.Sprint("-differential.seeds=", shortSeeds+1-m.seed), fmt.Sprint("-differential.within=", *within))
			cmd.Env = append(os.Environ(), overlay.MutantVariable+"="+m.name, cluster.DaemonVariable+"="+daemon)
			out, err := cmd.CombinedOutput()
			failure := reportedFailure.Find(out)
			if !regexp.MustCompile(m.failure).Match(failure) {
				t.Fatalf("the short form has not failed with %q (%v):\n%s", m.failure, err, out)
			}
			t.Logf("%.400s", failure)
			overlay.RemoveKeptLogs(out)
		})
	}
}
