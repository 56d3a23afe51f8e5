package internals

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"quorate/test/checkout"
)

// reliance finds the usual signs of code that rests on what PostgreSQL does not promise.
var reliance = regexp.MustCompile(`\b(UPDATE|INSERT INTO|DELETE FROM) (pg_catalog\.)?pg_[a-z_]+\b[^.]|pg_read_(binary_)?file|pg_stat_file|PG_(EXCEPTION_)?CONTEXT|` +
	`allow_system_table_mods|binary.upgrade|:funcid |pg_sequence_last_value|\blog_cnt\b`)

// TestPageIsComplete: assumptions.txt names every probe and every file that has such a sign, and docs/internals/postgresql.md every feature.
func TestPageIsComplete(t *testing.T) {
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	wantIn := func(page string) func(kind, name string) {
		text, err := os.ReadFile(filepath.Join(root, page))
		if err != nil {
			t.Fatal(err)
		}
		return func(kind, name string) {
			if !strings.Contains(string(text), "`"+name+"`") {
				t.Errorf("%s does not name the %s %s", page, kind, name)
			}
		}
	}
	want, wantInManual := wantIn("replication/internals/assumptions.txt"), wantIn("docs/internals/postgresql.md")
	for _, p := range probes() {
		want("probe", p.name)
	}
	for _, name := range laterProbes {
		want("probe", name)
	}
	for feature := range features {
		wantInManual("feature", string(feature))
	}
	sources := os.DirFS(root)
	for _, top := range []string{"backup", "cmd", "replication", "sidecar", "snapshot"} {
		err := fs.WalkDir(sources, top, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || strings.HasPrefix(path, "replication/internals") || strings.HasSuffix(path, "_test.go") || strings.HasSuffix(path, "probe.go") || strings.HasSuffix(path, ".pb.go") {
				return err
			}
			if kind := filepath.Ext(path); kind != ".go" && kind != ".sql" {
				return nil
			}
			text, err := fs.ReadFile(sources, path)
			if sign := reliance.Find(text); sign != nil {
				want("file (it has "+string(sign)+")", path)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
