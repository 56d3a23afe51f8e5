package decoding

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

var mutating = flag.Bool("decoding.mutants", false, "switch each guard of capture off, and expect a finding")

// mutantSeeds bounds the search for one mutant, which ends at the first finding of its kind.
const mutantSeeds = 200

// mutants switch off what protects the log from the server's streaming.
var mutants = []struct {
	name    string
	finding string
	edits   []overlay.Edit
	objects []overlay.Edit // See overlay.Mutant.
}{
	{
		name: "discarded snapshot", finding: lostValue,
		edits: []overlay.Edit{{File: "replication/capture/cutshort.go", Before: "if other != 0 {", After: "if other != 0 && !ON {"}},
	},
	{ // Either of these two guards is enough.
		name: "discarded message", finding: lostMessage,
		edits:   []overlay.Edit{{File: "replication/capture/cutshort.go", Before: "if missed != 0 {", After: "if missed != 0 && !ON {"}},
		objects: []overlay.Edit{{File: "builtins", Before: "IF $1 AND NOT starts_with($2, ''quorate.local'') THEN", After: "IF false THEN"}},
	},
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
func TestMutantsFit(t *testing.T) { mutations(t) }

// TestMutants runs TestDecoding against a sidecar with one guard switched off.
func TestMutants(t *testing.T) {
	if !*mutating {
		skip.Because(t, skip.NotAsked, "give -decoding.mutants, as make test-release does")
	}
	program := mutations(t).BuildSidecar()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), self, "-test.run=^TestDecoding$", "-decoding.duration=0", "-decoding.until="+m.finding,
				fmt.Sprint("-decoding.seed=", *first), fmt.Sprint("-decoding.seeds=", mutantSeeds))
			cmd.Env = append(os.Environ(), overlay.MutantVariable+"="+m.name, cluster.DaemonVariable+"="+program)
			out, err := cmd.CombinedOutput()
			found := regexp.MustCompile("found that " + m.finding + ": .*").Find(out)
			if found == nil {
				t.Fatalf("no round has found that %s (%v):\n%s", m.finding, err, out)
			}
			t.Logf("%s", found)
			overlay.RemoveKeptLogs(out)
		})
	}
}
