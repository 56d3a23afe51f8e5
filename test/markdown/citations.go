package main

import (
	"bytes"
	"fmt"
	"io/fs"
	"regexp"
)

// citation matches the path of a page in a folder of the manual, with or without a heading, as comments and messages write it.
var citation = regexp.MustCompile(`\bdocs/(?:decisions|guides|internals|reference|start)/[\w-]+\.md(?:#[\w-]+)?`)

// checkCitations returns the citations in the named file whose page or heading does not exist.
func (r repository) checkCitations(name string) ([]fault, error) {
	if r.pages[name] != nil {
		return nil, nil // the paths in a page are links, which check follows
	}
	if info, err := fs.Lstat(r.files, name); err != nil || !info.Mode().IsRegular() {
		return nil, err
	}
	source, err := fs.ReadFile(r.files, name)
	if err != nil || !bytes.Contains(source, []byte("docs/")) {
		return nil, err
	}
	var faults []fault
	for _, at := range citation.FindAllIndex(source, -1) {
		path := string(source[at[0]:at[1]])
		if err := r.follow(name, "/"+path); err != nil {
			line := 1 + bytes.Count(source[:at[0]], []byte("\n"))
			faults = append(faults, fault{name, line, fmt.Sprintf("reference to %s: %v", path, err)})
		}
	}
	return faults, nil
}
