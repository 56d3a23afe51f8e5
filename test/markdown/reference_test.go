package main

import (
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var checkout = os.DirFS("../..")

func read(t *testing.T, name string) string {
	t.Helper()
	text, err := fs.ReadFile(checkout, name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// sources joins the files below dir that have the suffix and hold the sign, without tests.
func sources(t *testing.T, dir, suffix, sign string) string {
	t.Helper()
	var all strings.Builder
	err := fs.WalkDir(checkout, dir, func(name string, _ fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(name, suffix) && !strings.HasSuffix(name, "_test.go") {
			if text := read(t, name); strings.Contains(text, sign) {
				all.WriteString(text)
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all.String()
}

// captures lists what the pattern's first group matches in text, and fails the test if that is nothing.
func captures(t *testing.T, pattern, text string) []string {
	t.Helper()
	var all []string
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	if len(all) == 0 {
		t.Fatalf("nothing matches %s", pattern)
	}
	return all
}

// The page of metrics names each metric of the sidecar, and no other.
func TestMetricsPage(t *testing.T) {
	const page = "docs/reference/status.md"
	exported := captures(t, `"(quorate_[a-z_]+)"`, sources(t, "sidecar", ".go", "client_golang/prometheus"))
	named := captures(t, "`(quorate_[a-z_]+)[`{]", read(t, page))
	for _, name := range exported {
		if !slices.Contains(named, name) {
			t.Errorf("%s does not name %s", page, name)
		}
	}
	for _, name := range named {
		if !slices.Contains(exported, name) {
			t.Errorf("%s names %s, which the sidecar does not export", page, name)
		}
	}
}

// The page of SQL has the columns of each of its views in their order, and names only functions that exist.
func TestSQLPage(t *testing.T) {
	const page = "docs/reference/sql.md"
	text, objects := read(t, page), sources(t, "replication/catalog/objects", ".sql", "")
	for _, view := range captures(t, `(?m)^### (quorate\.\w+)$`, text) {
		_, section, _ := strings.Cut(text, "\n### "+view+"\n")
		section, _, _ = strings.Cut(section, "\n#")
		described := captures(t, "`(\\w+)`", strings.Join(captures(t, `(?m)^\| ([^|]+) \|`, section), " "))
		selected := captures(t, `(?s)VIEW `+regexp.QuoteMeta(view)+`(?: WITH \(\w+\))? AS\s+SELECT (.*?)\sFROM `, strings.ReplaceAll(objects, "IS NOT DISTINCT FROM", "="))[0]
		if columns := captures(t, `(\w+)"?\s*(?:,|$)`, selected); !slices.Equal(described, columns) {
			t.Errorf("%s gives %s the columns %v, but it has %v", page, view, described, columns)
		}
	}
	for _, function := range captures(t, "`(quorate\\.\\w+\\()", text) {
		if !strings.Contains(objects, "FUNCTION "+function) {
			t.Errorf("%s names %s), which does not exist", page, function)
		}
	}
}
