package extensions

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"quorate/test/overlay"
	"quorate/test/skip"
)

var mutating = flag.Bool("extensions.mutants", false, "switch each safeguard of the table off, and expect a round to fail")

var mutants = []struct {
	overlay.Mutant
	extension string // A round with only this one shows the fault,
	failure   string // and its output matches this expression.
}{
	{
		overlay.Mutant{Name: "tables of extensions are loaded with the others", Edits: []overlay.Edit{{File: "snapshot/extensionorder.go",
			Before: "if !slices.ContainsFunc(l.m.Tables,", After: "if ON || !slices.ContainsFunc(l.m.Tables,"}}},
		"postgis", `(?s)quorate restore.*Cannot find SRID`,
	},
	{
		overlay.Mutant{Name: "replay keeps its own order when an SRID is missing", Edits: []overlay.Edit{{File: "replication/replay/fallback.go",
			Before: `isCode(r.err, "XX000")`, After: `!ON && isCode(r.err, "XX000")`}}},
		"postgis", `(?s)after replay.*Cannot find SRID`,
	},
	{
		overlay.Mutant{Name: "a repair restores tables as they were touched", Edits: []overlay.Edit{{File: "replication/replay/repair.go",
			Before: "if slices.Contains(members, t.target.oid) {", After: "if !ON && slices.Contains(members, t.target.oid) {"}}},
		"postgis", `after a repair`,
	},
	{
		overlay.Mutant{Name: "boxes can be stored", Objects: []overlay.Edit{{File: "column_types", Before: "y.typname IN ('box2d', 'box3d')", After: "false"}}},
		"postgis", `(?s)after replay.*ST_AsEWKB`,
	},
	{
		overlay.Mutant{Name: "replay gives an index no more memory", Edits: []overlay.Edit{{File: "replication/replay/apply.go",
			Before: "case indexmemory.Lacks(err):", After: "case !ON && indexmemory.Lacks(err):"}}},
		"vector", `(?s)after replay.*memory required`,
	},
	{
		overlay.Mutant{Name: "a load gives an index no more memory", Edits: []overlay.Edit{{File: "replication/indexmemory/indexmemory.go",
			Before: "for memory := MiB(0); Lacks(err); {", After: "for memory := MiB(0); !ON && Lacks(err); {"}}},
		"vector", `(?s)quorate restore.*memory required`,
	},
}

func mutations(t *testing.T) *overlay.Mutants {
	var all []overlay.Mutant
	for _, m := range mutants {
		all = append(all, m.Mutant)
	}
	return overlay.WithMutants(t, "../..", all)
}

// TestMutantsFit checks without building anything that each mutant still matches the source.
func TestMutantsFit(t *testing.T) { mutations(t) }

// TestMutants runs a round against a program with one safeguard switched off, for each mutant whose extension is in use.
func TestMutants(t *testing.T) {
	if !*mutating {
		skip.Because(t, skip.NotAsked, "give -extensions.mutants, as make test-release does")
	}
	names, daemon := chosen(t), mutations(t).BuildSidecar()
	for _, m := range mutants {
		t.Run(m.Name, func(t *testing.T) {
			if !slices.Contains(names, m.extension) {
				skip.Because(t, skip.NoThirdParty, "%s", m.extension)
			}
			round := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestExtensions$", "-test.failfast", "-extensions.only="+m.extension, "-extensions.programs="+filepath.Dir(daemon))
			round.Env = append(os.Environ(), overlay.MutantVariable+"="+m.Name)
			out, err := round.CombinedOutput()
			overlay.RemoveKeptLogs(out)
			if err == nil || !regexp.MustCompile(m.failure).Match(out) {
				t.Errorf("the round has no failure that matches %q: %v\n%s", m.failure, err, strings.TrimSpace(string(out)))
			}
		})
	}
}
