package rules

import (
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var backquoted = regexp.MustCompile("`([^`]+)`")

// captures lists what the pattern's first group matches in text, with single spaces, and fails the test if that is nothing.
func captures(t *testing.T, pattern *regexp.Regexp, text string) []string {
	t.Helper()
	var all []string
	for _, match := range pattern.FindAllStringSubmatch(text, -1) {
		all = append(all, strings.Join(strings.Fields(match[1]), " "))
	}
	if len(all) == 0 {
		t.Fatalf("nothing matches %s", pattern)
	}
	return all
}

// A row may name a prefix that several modules share.
func TestEveryDependencyHasARow(t *testing.T) {
	const page = "docs/decisions/code.md"
	_, section, _ := strings.Cut(read(t, page), "\n## Libraries\n")
	section, _, _ = strings.Cut(section, "\n## ")
	listed := captures(t, backquoted, strings.Join(captures(t, regexp.MustCompile(`(?m)^\| ([^|]+) \|`), section), " "))
	direct := captures(t, regexp.MustCompile(`(?m)^(?:\t|require )(\S+) v\S+$`), read(t, "go.mod"))
	covers := func(row, module string) bool { return strings.HasPrefix(module+"/", row+"/") }
	for _, module := range direct {
		if !slices.ContainsFunc(listed, func(row string) bool { return covers(row, module) }) {
			t.Errorf("%s has no row for %s", page, module)
		}
	}
	for _, row := range listed {
		if !slices.ContainsFunc(direct, func(module string) bool { return covers(row, module) }) {
			t.Errorf("%s lists %s, which is no direct dependency", page, row)
		}
	}
}

func TestEveryPromiseHasItsTests(t *testing.T) {
	const promises, dangers = "test/chaos/testdata/promises.txt", "test/chaos/testdata/dangers.txt"
	promised := captures(t, regexp.MustCompile(`(?m)^#+ (\d+)\. `), read(t, "docs/reference/guarantees.md"))
	if listed := captures(t, regexp.MustCompile(`(?m)^promise (\d+)\n  tests: `), read(t, promises)); !slices.Equal(listed, promised) {
		t.Errorf("%s has tests for the promises %v, but the guarantees have %v", promises, listed, promised)
	}
	known := namesInTests(t)
	for _, file := range []string{promises, dangers} {
		for _, name := range captures(t, backquoted, read(t, file)) {
			test, subtest, _ := strings.Cut(name, "/")
			if !known[name] && !(known[test] && known[strings.ReplaceAll(subtest, "_", " ")]) {
				t.Errorf("%s names %q, which is no test, scenario, mutant or directory", file, name)
			}
		}
	}
}

// namesInTests returns the repository's directories and test functions, and the strings in tests that can name a scenario or a mutant.
func namesInTests(t *testing.T) map[string]bool {
	t.Helper()
	name := regexp.MustCompile(`func (Test\w+)\(|"(\w[\w ,'-]*)"`)
	known := map[string]bool{}
	sources := repository(t)
	err := fs.WalkDir(sources, ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case file == ".git" || file == "bin" || path.Base(file) == "node_modules":
			if entry.IsDir() {
				return fs.SkipDir
			}
		case entry.IsDir():
			known[file] = true
		case strings.HasSuffix(file, "_test.go"):
			text, err := fs.ReadFile(sources, file)
			for _, match := range name.FindAllSubmatch(text, -1) {
				known[string(match[1])+string(match[2])] = true
			}
			return err
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return known
}
