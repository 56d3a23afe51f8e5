package main

import (
	"bytes"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
)

const decisionsDir = "docs/decisions/"

var (
	// citation matches the word "decision" or "decisions" and the numbers after it, also across the lines of a comment.
	citation       = regexp.MustCompile(`\b[Dd]ecisions?(?:(?:[\s,#/-]|\band\b)+0\d{3}\b)+`)
	decisionNumber = regexp.MustCompile(`0\d{3}`)
	// decisionPath matches the path of a page of decisions, as comments and messages write it.
	decisionPath = regexp.MustCompile(decisionsDir + `[\w-]+\.md(?:#[\w-]+)?`)
)

// checkCitations returns the citations of decisions in the named file that lead nowhere: a number
// that is no anchor of a page of decisions, or a path whose page or anchor does not exist.
func (r repository) checkCitations(name string) ([]fault, error) {
	if info, err := fs.Lstat(r.files, name); err != nil || !info.Mode().IsRegular() {
		return nil, err
	}
	source, err := fs.ReadFile(r.files, name)
	if err != nil || !bytes.Contains(source, []byte("ecision")) {
		return nil, err
	}
	var faults []fault
	report := func(offset int, format string, args ...any) {
		faults = append(faults, fault{name, 1 + bytes.Count(source[:offset], []byte("\n")), fmt.Sprintf(format, args...)})
	}
	for _, at := range citation.FindAllIndex(source, -1) {
		for _, number := range decisionNumber.FindAllString(string(source[at[0]:at[1]]), -1) {
			if !r.hasDecision(number) {
				report(at[0], "decision %s is no anchor of a page in %s", number, decisionsDir)
			}
		}
	}
	if r.pages[name] != nil {
		return faults, nil // the paths in a page are links, which check follows
	}
	for _, at := range decisionPath.FindAllIndex(source, -1) {
		path := string(source[at[0]:at[1]])
		if err := r.follow(name, "/"+path); err != nil {
			report(at[0], "reference to %s: %v", path, err)
		}
	}
	return faults, nil
}

func (r repository) hasDecision(number string) bool {
	for name, p := range r.pages {
		if strings.HasPrefix(name, decisionsDir) && p.anchors.has(number) {
			return true
		}
	}
	return false
}
