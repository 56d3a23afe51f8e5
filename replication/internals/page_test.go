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

// TestPageIsComplete: docs/internals/postgresql.md names every probe, every feature, and every file that has such a sign.
func TestPageIsComplete(t *testing.T) {
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile(filepath.Join(root, "docs", "internals", "postgresql.md"))
	if err != nil {
		t.Fatal(err)
	}
	want := func(kind, name string) {
		if !strings.Contains(string(page), "`"+name+"`") {
			t.Errorf("docs/internals/postgresql.md does not name the %s %s", kind, name)
		}
	}
	for _, p := range probes() {
		want("probe", p.name)
	}
	for _, name := range laterProbes {
		want("probe", name)
	}
	for feature := range features {
		want("feature", string(feature))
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
