package sim

import (
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The decisions of a sidecar stay fit for the simulator: they do no I/O, read no clock, take no lock
// and start no goroutine.
func TestDecisionsArePure(t *testing.T) {
	allowed := []string{"cmp", "errors", "fmt", "maps", "math", "math/bits", "slices", "strings", "time", "quorate/paxosgroup", "quorate/replication/entry", "quorate/replication/sequence", "quorate/sidecar/cluster/ledger"}
	impure := regexp.MustCompile(`time\.(Now|Since|Until|Sleep|After|New)|\tgo |maps\.(All|Keys|Values)|fmt\.(Print|Fprint)|sequence\.(Apply|Advance|NewSampler)`)
	for _, name := range []string{"cluster/ledger", "status/liveness", "cluster/role", "cluster/placement", "cluster/succession"} {
		paths, _ := filepath.Glob(filepath.Join("../../sidecar", name, "*.go"))
		if len(paths) == 0 {
			t.Errorf("package %s has no files", name)
		}
		for _, path := range slices.DeleteFunc(paths, func(path string) bool { return strings.HasSuffix(path, "_test.go") }) {
			source, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.ImportsOnly)
			if err != nil {
				t.Fatal(err)
			}
			for _, i := range file.Imports {
				if !slices.Contains(allowed, strings.Trim(i.Path.Value, `"`)) {
					t.Errorf("%s imports %s", path, i.Path.Value)
				}
			}
			if use := impure.Find(source); use != nil {
				t.Errorf("%s uses %s", path, use)
			}
		}
	}
}
