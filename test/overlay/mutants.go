package overlay

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// MutantVariable is the environment variable that names the mutant which a program switches on.
const MutantVariable = "QUORATE_MUTANT"

// Mutant is a deliberate bug.
type Mutant struct {
	Name    string
	Edits   []Edit
	Objects []Edit // See ApplySQL.
}

// Mutants is an overlay that has several mutants, each behind its switch.
type Mutants struct {
	overlay  *Overlay
	switches string
}

// WithMutants applies mutants to the files below root. It builds nothing, and fails the test if one does not match the sources.
func WithMutants(t testing.TB, root string, mutants []Mutant) *Mutants {
	t.Helper()
	all := &Mutants{overlay: New(t, root)}
	for i, m := range mutants {
		variable := fmt.Sprint("mutant", i)
		all.switches += fmt.Sprintf("var %s = os.Getenv(%q) == %q\n", variable, MutantVariable, m.Name)
		for _, e := range m.Edits {
			all.overlay.Apply(m.Name, e, variable)
		}
		for _, e := range m.Objects {
			all.overlay.ApplySQL(m.Name, e, variable)
		}
	}
	return all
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

// Build runs go build or go test -c with the mutants, and returns the path of the program. The test's end removes it.
func (m *Mutants) Build(name, command string, args ...string) string {
	m.overlay.t.Helper()
	dir := m.overlay.t.TempDir()
	program := filepath.Join(dir, name)
	m.overlay.Build(dir, preamble+m.switches, program, command, args...)
	return program
}

// BuildSidecar is Build for the program quorate.
func (m *Mutants) BuildSidecar() string { return m.Build("quorate", "build", "quorate/cmd/quorate") }

var keptLogs = regexp.MustCompile(`logs are kept in ((?:/tmp|/dev/shm)/quorate-cluster-\d+)\n`)

// RemoveKeptLogs removes the clusters that a test program has left behind, because it has failed as a mutant should make it.
func RemoveKeptLogs(output []byte) {
	for _, logs := range keptLogs.FindAllSubmatch(output, -1) {
		os.RemoveAll(string(logs[1]))
	}
}
