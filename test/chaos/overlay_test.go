package chaos

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"quorate/test/overlay"
)

// root is the module's directory, from that of the tests.
const root = "../.."

// edit changes one place of a source file of the product, below root.
type edit overlay.Edit

const (
	mutantVariable = "QUORATE_MUTANT"
	pointFunction  = "chaosPoint"
)

// pointSource is added to the copies together with the switches. A process stops at a
// point if a file with the point's name exists in the sidecar's working directory,
// which belongs to one region; it does so once.
const pointSource = `
func chaosPoint(name string) {
	text, err := os.ReadFile("point-" + name)
	if err != nil || os.Rename("point-"+name, "hit-"+name) != nil {
		return
	}
	if d, err := time.ParseDuration(string(text)); err == nil {
		time.Sleep(d)
		return
	}
	syscall.Kill(os.Getpid(), syscall.SIGKILL)
	select {}
}
`

// changes applies every bug of the table and all points, and returns them with the
// declarations of the bugs' switches.
func changes(t testing.TB) (o *overlay.Overlay, switches string) {
	t.Helper()
	o = overlay.New(t, root)
	for i, m := range mutants {
		variable := fmt.Sprintf("mutant%d", i+1)
		switches += fmt.Sprintf("\t%s = os.Getenv(%q) == \"%d\"\n", variable, mutantVariable, i+1)
		for _, e := range m.edits {
			o.Apply(m.name, overlay.Edit(e), variable)
		}
		for _, e := range m.objects {
			o.ApplySQL(m.name, overlay.Edit(e), variable)
		}
	}
	for _, e := range slices.Concat(pointEdits, memberEdits, databaseEdits, clockEdits) {
		o.Apply("a point", overlay.Edit(e), "")
	}
	return o, switches
}

// buildOverlay builds the daemon with every bug of the table in it, each switched
// on by its number in the environment, and with all points. None of this is in
// the repository's sources, nor in any other binary.
func buildOverlay(t testing.TB, dir string) string {
	t.Helper()
	return buildChanged(t, dir, "quorate", "build", "quorate/cmd/quorate")
}

// buildTests does the same with the tests of a package.
func buildTests(t testing.TB, dir, directory string) string {
	t.Helper()
	return buildChanged(t, dir, strings.ReplaceAll(directory, "/", "_")+".test", "test", "-c", "quorate/"+directory)
}

func buildChanged(t testing.TB, dir, name, command string, args ...string) string {
	t.Helper()
	o, switches := changes(t)
	binary := filepath.Join(dir, name)
	o.Build(dir, fmt.Sprintf("import (\n\t\"os\"\n\t\"strconv\"\n\t\"syscall\"\n\t\"time\"\n)\n\nvar (\n%s)\n%s", switches, pointSource+clockSource), binary, command, args...)
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return binary
}
