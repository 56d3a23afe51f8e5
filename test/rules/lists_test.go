package rules

import (
	"io/fs"
	"path"
	"strings"
	"testing"
)

// read returns the text of the files that match the patterns. Each pattern must match one.
func read(t *testing.T, patterns ...string) string {
	t.Helper()
	sources := repository(t)
	var all strings.Builder
	for _, pattern := range patterns {
		names, err := fs.Glob(sources, pattern)
		if err != nil || len(names) == 0 {
			t.Fatalf("no file %s: %v", pattern, err)
		}
		for _, name := range names {
			text, err := fs.ReadFile(sources, name)
			if err != nil {
				t.Fatal(err)
			}
			all.Write(text)
		}
	}
	return all.String()
}

// test/markdown finds the rows of folders that are gone.
func TestIndexHasEveryFolder(t *testing.T) {
	index := read(t, "test/README.md")
	entries, err := fs.ReadDir(repository(t), "test")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if name := e.Name(); e.IsDir() && !strings.Contains(index, "\n| ["+name+"]("+name+") |") {
			t.Errorf("test/README.md has no row for %s", name)
		}
	}
}

// The workflow runs the parts of make test-long side by side, so it has to list them.
func TestWorkflowHasEveryPart(t *testing.T) {
	plans, err := fs.Glob(repository(t), "test/suite/plans/long/*.txt")
	if err != nil || len(plans) == 0 {
		t.Fatalf("no part is found: %v", err)
	}
	var parts []string
	for _, plan := range plans {
		parts = append(parts, strings.TrimSuffix(path.Base(plan), ".txt"))
	}
	if want := "part: [" + strings.Join(parts, ", ") + "]"; !strings.Contains(read(t, ".github/workflows/ci.yml"), want) {
		t.Errorf(".github/workflows/ci.yml lacks the line %s", want)
	}
}
