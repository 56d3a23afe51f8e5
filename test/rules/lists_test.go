package rules

import (
	"io/fs"
	"regexp"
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

func TestEveryTargetIsInAWorkflowOrExplained(t *testing.T) {
	_, explained, _ := strings.Cut(read(t, "CONTRIBUTING.md"), "\n### Targets in no workflow\n")
	explained, _, _ = strings.Cut(explained, "\n#")
	workflows := read(t, ".ci/run", ".github/workflows/*.yml")
	targets := regexp.MustCompile(`(?m)^([a-z-]+):.* ## `).FindAllStringSubmatch(read(t, "Makefile")+read(t, "test/suites.mk"), -1)
	if len(targets) == 0 {
		t.Fatal("the Makefile has no target with a line of help")
	}
	for _, match := range targets {
		target := match[1]
		runs := regexp.MustCompile(`(?m)^[^#\n]*\b(make|target:) ` + target + `([ ;,]|$)`).MatchString(workflows)
		switch listed := strings.Contains(explained, "`"+target+"`"); {
		case !runs && !listed:
			t.Errorf("no workflow runs make %s: add it to one, or to \"Targets in no workflow\" in CONTRIBUTING.md", target)
		case runs && listed:
			t.Errorf("a workflow runs make %s, and CONTRIBUTING.md says that none does", target)
		}
	}
}
