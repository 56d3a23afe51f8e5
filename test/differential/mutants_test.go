package differential

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"quorate/test/cluster"
	"quorate/test/overlay"
	"quorate/test/skip"
)

var mutating = flag.Bool("differential.mutants", false, "switch each fix of the table off, and expect the short form to fail")

const mutantVariable = "QUORATE_MUTANT"

// mutant brings back a fault that ordinary work once met.
type mutant struct {
	name      string
	dimension dimension
	seed      uint64 // The search begins at this seed of the short form, which has the dimension.
	failure   string // The report of the failure matches this expression.
	edits     []overlay.Edit
	objects   []overlay.Edit // See overlay.ApplySQL.
}

// preamble is added to each package that a mutant changes. With replaced, a mutant can change an embedded query.
const preamble = `import ("os"; "strings")

func replaced(text, before, after string) string {
	if strings.Count(text, before) != 1 {
		panic("the mutant does not fit: " + before)
	}
	return strings.Replace(text, before, after, 1)
}
`

// mutations applies all mutants, and returns the declarations of their switches.
func mutations(t *testing.T) (*overlay.Overlay, string) {
	o, switches := overlay.New(t, "../.."), preamble
	for i, m := range mutants {
		variable := fmt.Sprint("mutant", i)
		switches += fmt.Sprintf("var %s = os.Getenv(%q) == %q\n", variable, mutantVariable, m.name)
		for _, e := range m.edits {
			o.Apply(m.name, e, variable)
		}
		for _, e := range m.objects {
			o.ApplySQL(m.name, e, variable)
		}
	}
	return o, switches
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

var (
	reportedFailure = regexp.MustCompile(`(?s)seed \d+ \([a-z,]+\): .*?to repeat it`)
	keptLogs        = regexp.MustCompile(`logs are kept in (/tmp/quorate-cluster-\d+)\n`)
)

// TestMutants runs the short form against a daemon with one fix switched off.
func TestMutants(t *testing.T) {
	if !*mutating {
		skip.Because(t, skip.NotAsked, "give -differential.mutants, as make test-release does")
	}
	dir := t.TempDir()
	daemon := filepath.Join(dir, "quorate")
	o, switches := mutations(t)
	o.Build(dir, switches, daemon, "build", "quorate/cmd/quorate")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), self, "-test.run=^TestDifferential$", fmt.Sprint("-differential.seed=", m.seed),
				fmt.Sprint("-differential.seeds=", shortSeeds+1-m.seed), fmt.Sprint("-differential.within=", *within))
			cmd.Env = append(os.Environ(), mutantVariable+"="+m.name, cluster.DaemonVariable+"="+daemon)
			out, err := cmd.CombinedOutput()
			failure := reportedFailure.Find(out)
			if !regexp.MustCompile(m.failure).Match(failure) {
				t.Fatalf("the short form has not failed with %q (%v):\n%s", m.failure, err, out)
			}
			t.Logf("%.400s", failure)
			for _, logs := range keptLogs.FindAllSubmatch(out, -1) {
				os.RemoveAll(string(logs[1]))
			}
		})
	}
}
