package main

import (
	"regexp"
	"strings"

	"github.com/yuin/goldmark/ast"
)

const decisionsDir = "docs/decisions/"

var (
	// An abbreviated hash has both digits and letters. Longer words are the ids of clusters and keys.
	commitHash  = regexp.MustCompile(`\b[0-9a-f]{7,12}\b`)
	pastVersion = regexp.MustCompile(`(?i)\b(older|earlier) (versions?|releases?|sidecars?|programs?|builds?)\b`)
)

// tellsHistory reports whether a file may speak of the project's past. The manual describes the present.
func tellsHistory(name string) bool {
	return !strings.HasPrefix(name, "docs/") || strings.HasPrefix(name, decisionsDir) || name == "docs/upgrading.md" ||
		name == "docs/upgrading-older.md"
}

// checkDiary reports commit hashes and past versions in a paragraph, heading or table cell of the manual.
func (p *page) checkDiary(block ast.Node) {
	if tellsHistory(p.name) {
		return
	}
	var prose strings.Builder
	start := -1
	for node := range descendants(block) {
		if t, ok := node.(*ast.Text); ok {
			if start < 0 {
				start = t.Segment.Start
			}
			prose.Write(t.Value(p.source))
			if t.SoftLineBreak() || t.HardLineBreak() {
				prose.WriteByte(' ')
			}
		}
	}
	for _, phrase := range pastVersion.FindAllString(prose.String(), -1) {
		p.report(start, "%q: describe the present here, and upgrades in docs/upgrading.md", phrase)
	}
	for _, word := range commitHash.FindAllString(prose.String(), -1) {
		if strings.ContainsAny(word, "0123456789") && strings.ContainsAny(word, "abcdef") {
			p.report(start, "%s looks like a commit: describe the present here, and upgrades in docs/upgrading.md", word)
		}
	}
}
