package paxosgroup

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestThePaperNamesWhatExists checks that the names of functions in docs/internals/paxos.md exist
// in the code, which changes.
func TestThePaperNamesWhatExists(t *testing.T) {
	var code strings.Builder
	files := map[string]bool{}
	for _, dir := range []string{".", "runner", "slotlog", "peer"} {
		sources, err := filepath.Glob(filepath.Join(dir, "*.go"))
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range sources {
			files[filepath.Base(path)] = true
			if strings.HasSuffix(path, "_test.go") {
				continue
			}
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			code.Write(text)
		}
	}
	words := map[string]bool{}
	for _, word := range regexp.MustCompile(`\w+`).FindAllString(code.String(), -1) {
		words[word] = true
	}
	text, err := os.ReadFile("../docs/internals/paxos.md")
	if err != nil {
		t.Fatal(err)
	}
	named := 0
	for _, m := range regexp.MustCompile("`([A-Za-z][A-Za-z0-9.]+)`").FindAllStringSubmatch(string(text), -1) {
		if files[m[1]] {
			continue
		}
		for name := range strings.SplitSeq(m[1], ".") {
			if named++; !words[name] {
				t.Errorf("docs/internals/paxos.md names %s: there is no %s", m[1], name)
			}
		}
	}
	for _, name := range regexp.MustCompile(`\w+\.go\b`).FindAllString(string(text), -1) {
		if named++; !files[name] {
			t.Errorf("docs/internals/paxos.md names %s, which is no file", name)
		}
	}
	if named < 50 {
		t.Errorf("only %d names were found", named)
	}
}
