package decoding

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

var mutating = flag.Bool("decoding.mutants", false, "switch each guard of capture off, and expect a finding")

const mutantVariable = "QUORATE_MUTANT"

// mutantSeeds bounds the search for one mutant, which ends at the first finding of its kind.
const mutantSeeds = 200

// mutants switch off what protects the log from the server's streaming.
var mutants = []struct {
	name    string
	finding string
	edits   []overlay.Edit
	objects []overlay.Edit // See overlay.ApplySQL.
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

// mutations applies all mutants, and returns the declarations of their switches.
func mutations(t *testing.T) (*overlay.Overlay, string) {
	o, switches := overlay.New(t, "../.."), "import \"os\"\n"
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
func TestMutantsFit(t *testing.T) { mutations(t) }

var keptLogs = regexp.MustCompile(`logs are kept in (/tmp/quorate-cluster-\d+)\n`)

// TestMutants runs TestDecoding against a sidecar with one guard switched off.
func TestMutants(t *testing.T) {
	if !*mutating {
		skip.Because(t, skip.NotAsked, "give -decoding.mutants, as make test-release does")
	}
	dir := t.TempDir()
	program := filepath.Join(dir, "quorate")
	o, switches := mutations(t)
	o.Build(dir, switches, program, "build", "quorate/cmd/quorate")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range mutants {
		t.Run(m.name, func(t *testing.T) {
			cmd := exec.CommandContext(t.Context(), self, "-test.run=^TestDecoding$", "-decoding.duration=0", "-decoding.until="+m.finding,
				fmt.Sprint("-decoding.seed=", *first), fmt.Sprint("-decoding.seeds=", mutantSeeds))
			cmd.Env = append(os.Environ(), mutantVariable+"="+m.name, cluster.DaemonVariable+"="+program)
			out, err := cmd.CombinedOutput()
			found := regexp.MustCompile("found that " + m.finding + ": .*").Find(out)
			if found == nil {
				t.Fatalf("no round has found that %s (%v):\n%s", m.finding, err, out)
			}
			t.Logf("%s", found)
			for _, logs := range keptLogs.FindAllSubmatch(out, -1) {
				os.RemoveAll(string(logs[1]))
			}
		})
	}
}
