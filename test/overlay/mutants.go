package overlay

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// MutantVariable is the environment variable that names the mutant which a program switches on.
const MutantVariable = "QUORATE_MUTANT"

// Mutant is a deliberate bug.
type Mutant struct {
	Name  string
	Edits []Edit
	// Objects change the SQL that Quorate installs. File is the name of a file in replication/catalog/objects, without .sql,
	// and After needs no ON.
	Objects []Edit
}

// Mutants is an overlay that has several mutants, each behind its switch.
type Mutants struct {
	overlay  *overlay
	source   string // see Instrument
	switches string
}

// WithMutants applies mutants to the files below root. It builds nothing, and fails the test if one does not match the sources.
func WithMutants(t testing.TB, root string, mutants []Mutant) *Mutants {
	t.Helper()
	all := &Mutants{overlay: newOverlay(t, root)}
	for i, m := range mutants {
		if m.Name == "" || slices.ContainsFunc(mutants[:i], func(other Mutant) bool { return other.Name == m.Name }) {
			t.Fatalf("mutant %d needs a name of its own, and has %q", i, m.Name)
		}
		variable := fmt.Sprint("mutant", i)
		all.switches += fmt.Sprintf("var %s = os.Getenv(%q) == %q\n", variable, MutantVariable, m.Name)
		for _, e := range m.Edits {
			all.overlay.apply(m.Name, e, variable)
		}
		for _, e := range m.Objects {
			all.overlay.applySQL(m.Name, e, variable)
		}
	}
	return all
}

// Instrument adds changes that have no switch, and source to each package that is changed. That source may begin
// with imports, and has the packages os and strings without one. Call it at most once.
func (m *Mutants) Instrument(edits []Edit, source string) {
	m.overlay.t.Helper()
	for _, e := range edits {
		m.overlay.apply("the instrumentation", e, "")
	}
	m.source = source
}

// Each package that is changed gets imports and replacer. With the latter, a mutant can change an embedded query.
const imports = "import (\"os\"; \"strings\")\n"

const replacer = `
func mutatedText(text, before, after string) string {
	if strings.Count(text, before) != 1 {
		panic("the mutant does not fit: " + before)
	}
	return strings.Replace(text, before, after, 1)
}
`

// Build runs go build or go test -c with the mutants, and returns the path of the program. The test's end removes it.
func (m *Mutants) Build(name, command string, args ...string) string {
	m.overlay.t.Helper()
	dir := m.overlay.t.TempDir()
	program := filepath.Join(dir, name)
	m.overlay.build(dir, imports+m.source+replacer+m.switches, program, command, args...)
	return program
}

// BuildSidecar is Build for the program quorate.
func (m *Mutants) BuildSidecar() string { return m.Build("quorate", "build", "quorate/cmd/quorate") }

var keptLogs = regexp.MustCompile(`logs are kept in (\S+)|logs in (\S+)\)`)

// RemoveKeptLogs removes the clusters that a test program has left behind, because it has failed as a mutant should make it.
// Most are in memory, which the clusters of some dozen mutants would fill.
func RemoveKeptLogs(output []byte) {
	for _, logs := range keptLogs.FindAllSubmatch(output, -1) {
		dir := string(logs[1]) + string(logs[2])
		if name := filepath.Base(dir); strings.HasPrefix(name, "quorate-cluster-") || strings.HasPrefix(name, "quorate-upgrade-") {
			os.RemoveAll(dir)
		}
	}
}
