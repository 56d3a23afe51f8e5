package chaos

import (
	"slices"
	"testing"

	"quorate/test/overlay"
)

// root is the module's directory, from that of the tests.
const root = "../.."

// edit changes one place of a source file of the product, below root.
type edit overlay.Edit

const pointFunction = "chaosPoint"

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

// mutations applies every bug of the table, each behind its switch, and all points. None of this is in the
// repository's sources, nor in any other binary.
func mutations(t testing.TB) *overlay.Mutants {
	t.Helper()
	var all []overlay.Mutant
	for _, m := range mutants {
		all = append(all, overlay.Mutant{Name: m.name, Edits: overlay.Edits(m.edits), Objects: overlay.Edits(m.objects)})
	}
	changed := overlay.WithMutants(t, root, all)
	changed.Instrument(overlay.Edits(slices.Concat(pointEdits, memberEdits, databaseEdits, clockEdits)), `import ("strconv"; "syscall"; "time")`+pointSource+clockSource)
	return changed
}
