// Package overlay builds a binary of the product from changed copies of its sources,
// which only this build sees. Each change has a switch, so that one binary serves for
// all.
package overlay

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Edit is one change of a file. Before occurs exactly once in the file; in After, ON is
// replaced by the variable that switches the change on.
type Edit struct{ File, Before, After string }

// Edits converts the edits of a table that has its own type for them, with which it need not name the fields.
func Edits[E ~struct{ File, Before, After string }](own []E) []Edit {
	edits := make([]Edit, len(own))
	for i, e := range own {
		edits[i] = Edit(e)
	}
	return edits
}

// overlay collects changes. It is for one goroutine.
type overlay struct {
	t        testing.TB
	root     string
	original map[string]string // by file, below root
	changed  map[string]string
	packages map[string]string // names by directory, of the files that are changed
	misfit   bool              // a change could not be made
}

var (
	on            = regexp.MustCompile(`\bON\b`)
	packageClause = regexp.MustCompile(`(?m)^package (\w+)$`)
)

// newOverlay returns an overlay of files below root, which is from the directory of the
// test.
func newOverlay(t testing.TB, root string) *overlay {
	return &overlay{t: t, root: root, original: map[string]string{}, changed: map[string]string{}, packages: map[string]string{}}
}

// apply makes a change that belongs to name, with variable for ON. If the change cannot
// be made, the test fails, but continues.
func (o *overlay) apply(name string, e Edit, variable string) {
	o.t.Helper()
	if _, ok := o.original[e.File]; !ok {
		b, err := os.ReadFile(filepath.Join(o.root, e.File))
		if err != nil {
			o.t.Fatal(err)
		}
		o.original[e.File], o.changed[e.File] = string(b), string(b)
		o.packages[filepath.Dir(e.File)] = packageClause.FindStringSubmatch(string(b))[1]
	}
	// Compare with the original source, because one change must not depend on another.
	if n := strings.Count(o.original[e.File], e.Before); n != 1 {
		o.misfit = true
		o.t.Errorf("%s: %s holds %d times, want once:\n%s", name, e.File, n, e.Before)
		return
	}
	if strings.Count(o.changed[e.File], e.Before) != 1 {
		o.misfit = true
		o.t.Errorf("%s: another change is made to the same lines of %s:\n%s", name, e.File, e.Before)
		return
	}
	o.changed[e.File] = strings.Replace(o.changed[e.File], e.Before, on.ReplaceAllString(e.After, variable), 1)
}

// applySQL is apply for one of Mutant.Objects. It changes the code that installs the file.
func (o *overlay) applySQL(name string, e Edit, variable string) {
	o.t.Helper()
	text, err := os.ReadFile(filepath.Join(o.root, "replication/catalog/objects", e.File+".sql"))
	if n := strings.Count(string(text), e.Before); n != 1 {
		o.misfit = true
		o.t.Errorf("%s: objects/%s.sql holds %d times, want once (%v):\n%s", name, e.File, n, err, e.Before)
	}
	const read = "\t\tdigest.Write([]byte(texts[i]))\n"
	replace := fmt.Sprintf("\t\tif ON && name == %q {\n\t\t\ttexts[i] = strings.Replace(texts[i], %q, %q, 1)\n\t\t}\n", e.File, e.Before, e.After)
	o.apply(name, Edit{"replication/catalog/install.go", read, read + replace}, variable)
}

// build runs a go command, build or test, with args so that it makes output. Each
// package that is changed gets a file more, with source behind its package clause.
// The copies are put in dir.
func (o *overlay) build(dir, source, output, command string, args ...string) {
	o.t.Helper()
	if o.misfit {
		o.t.FailNow()
	}
	var replacements struct{ Replace map[string]string }
	replacements.Replace = map[string]string{}
	put := func(name, text string) {
		abs, err := filepath.Abs(filepath.Join(o.root, name))
		if err != nil {
			o.t.Fatal(err)
		}
		replacements.Replace[abs] = filepath.Join(dir, strings.ReplaceAll(name, "/", "_"))
		if err := os.WriteFile(replacements.Replace[abs], []byte(text), 0o600); err != nil {
			o.t.Fatal(err)
		}
	}
	for file, text := range o.changed {
		put(file, text)
	}
	for at, name := range o.packages {
		put(filepath.Join(at, "zz_overlay.go"), fmt.Sprintf("package %s\n\n%s", name, source))
	}
	b, err := json.Marshal(replacements)
	if err != nil {
		o.t.Fatal(err)
	}
	config := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(config, b, 0o600); err != nil {
		o.t.Fatal(err)
	}
	build := exec.Command("go", append([]string{command, "-overlay", config, "-o", output}, args...)...)
	if out, err := build.CombinedOutput(); err != nil {
		o.t.Fatalf("go %s with changed sources: %v\n%s", command, err, out)
	}
}
