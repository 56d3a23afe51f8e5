package suite

import (
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"quorate/test/checkout"
)

// loadPlans fails for a test that no command runs, or that two run.
func loadPlans(t *testing.T) (fs.FS, []Suite) {
	t.Helper()
	dir, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	root := os.DirFS(dir)
	suites, err := Load(root)
	if err != nil {
		t.Fatal(err)
	}
	return root, suites
}

// gateMutantsMin is how many of the fault suite's recorded mutants the tests of .ci/run must catch.
const gateMutantsMin = 326

// A test that leaves the gate takes its mutants along. Only the mutants of these tests may wait for a release.
var releaseJudges = []string{"test/release TestBackupStoreFails", "test/upgrade TestDowngradeAndBack"}

func TestGateCatchesMostMutants(t *testing.T) {
	root, suites := loadPlans(t)
	owner := map[string]string{}
	for _, s := range suites {
		for _, job := range s.Jobs {
			for _, test := range job.Tests {
				if !job.Again {
					owner[job.Folder+" "+test] = s.Name
				}
			}
		}
	}
	table, err := fs.ReadFile(root, "test/chaos/testdata/mutants.tsv")
	if err != nil {
		t.Fatal(err)
	}
	all, inGate := map[string]bool{}, map[string]bool{}
	for _, row := range slices.Collect(strings.Lines(string(table)))[1:] {
		columns := strings.Split(row, "\t")
		mutant := columns[0]
		all[mutant] = true
		folder, scenario, isTest := strings.Cut(columns[1], " Test")
		if !isTest { // A round or a scenario of the fault suite catches the mutant.
			continue
		}
		name, _, _ := strings.Cut(scenario, "/")
		switch test := folder + " Test" + name; {
		case owner[test] == "test" || owner[test] == "gate":
			inGate[mutant] = true
		case owner[test] == "" || IsRelease(owner[test]) && !slices.Contains(releaseJudges, test):
			t.Errorf("%s catches the mutant %q, but neither the gate nor a part of make test-long runs that test", test, mutant)
		}
	}
	t.Logf("the gate catches %d of %d mutants", len(inGate), len(all))
	if maps.DeleteFunc(all, func(mutant string, _ bool) bool { return inGate[mutant] }); len(inGate) < gateMutantsMin {
		t.Errorf("the gate catches %d mutants, want at least %d; it misses %q", len(inGate), gateMutantsMin, slices.Sorted(maps.Keys(all)))
	}
}
