package main

import (
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"path"
	"regexp"
	"strings"
)

// A repository is what links can lead to. Only what git tracks counts, because other readers have
// nothing else, and names are compared exactly, whatever the file system does.
type repository struct {
	files   fs.FS
	tracked map[string]bool // files and their directories
	pages   map[string]*page
}

// external matches a destination with a scheme or a host.
var external = regexp.MustCompile(`^([a-zA-Z][a-zA-Z0-9+.-]*:|//)`)

// isForUsers reports whether a page is written for users. The manual's index is not counted, because it lists the pages for developers too.
func isForUsers(page string) bool {
	switch top, _, nested := strings.Cut(page, "/"); {
	case !nested:
		return page != "CONTRIBUTING.md"
	case top == "docs":
		return page != "docs/README.md" && !strings.HasPrefix(page, "docs/internals/") && !strings.HasPrefix(page, decisionsDir)
	default:
		return top == "examples" || top == "deploy"
	}
}

// follow returns why a link in the page named from leads nowhere or is not allowed, or nil.
func (r repository) follow(from, destination string) error {
	if destination == "" {
		return errors.New("the destination is empty")
	}
	if external.MatchString(destination) {
		return nil
	}
	u, err := url.Parse(destination)
	if err != nil {
		return errors.Unwrap(err)
	}
	target := from
	if fromRoot, ok := strings.CutPrefix(u.Path, "/"); ok {
		target = path.Clean(fromRoot)
	} else if u.Path != "" {
		target = path.Join(path.Dir(from), u.Path)
	}
	if !fs.ValidPath(target) {
		return errors.New("it leaves the repository")
	}
	if !r.tracked[target] {
		if _, err := fs.Stat(r.files, target); err == nil {
			return fmt.Errorf("git does not track %s", target)
		}
		return fmt.Errorf("%s does not exist", target)
	}
	if r.pages[from] != nil && isForUsers(from) && strings.HasPrefix(target+"/", decisionsDir) {
		return errors.New("a page for users must not link into the decisions: give the rule in place")
	}
	// GitHub shows a directory with its README.
	if readme := path.Join(target, "README.md"); r.pages[readme] != nil {
		target = readme
	}
	// With ?plain=1 it shows a page's source, whose anchors are line numbers like those of any other file.
	if p := r.pages[target]; p != nil && !u.Query().Has("plain") && !p.anchors.has(u.Fragment) {
		return fmt.Errorf("%s has no anchor #%s", target, u.Fragment)
	}
	return nil
}
