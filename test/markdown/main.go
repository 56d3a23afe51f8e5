// Command markdown checks the code fences and the links of all Markdown files that git tracks.
// In the manual it also refuses commit hashes and talk of past versions, and in every other tracked file
// a citation of a page or a heading that the manual does not have. Each page must keep its budget of words
// in budgets.txt, and no page for users may link into the decisions. It prints each fault as
// "file:line: what is wrong". It makes no network request, so a link to another site is not followed.
//
//	go run ./test/markdown
package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
)

func main() {
	faults, err := checkRepository()
	if err != nil {
		fmt.Fprintln(os.Stderr, "markdown:", err)
		os.Exit(1)
	}
	for _, f := range faults {
		fmt.Fprintln(os.Stderr, f)
	}
	if len(faults) > 0 {
		os.Exit(1)
	}
}

// checkRepository checks the repository that holds the working directory.
func checkRepository() ([]fault, error) {
	root, err := git("rev-parse", "--show-toplevel")
	if err != nil {
		return nil, err
	}
	root = strings.TrimSuffix(root, "\n")
	tracked, err := git("-C", root, "ls-files", "-z")
	if err != nil {
		return nil, err
	}
	repo, err := readRepository(os.DirFS(root), strings.FieldsFunc(tracked, func(r rune) bool { return r == 0 }))
	if err != nil {
		return nil, err
	}
	faults, err := repo.checkTexts()
	if err != nil {
		return nil, err
	}
	overruns, err := repo.checkBudgets()
	return append(faults, overruns...), err
}

func git(args ...string) (string, error) {
	cmd := exec.Command("git", args...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w", strings.Join(args, " "), err)
	}
	return string(out), nil
}

// A fault is something wrong in one line of a file.
type fault struct {
	file string
	line int
	what string
}

func (f fault) String() string { return fmt.Sprintf("%s:%d: %s", f.file, f.line, f.what) }

// readRepository parses the Markdown files among tracked.
func readRepository(files fs.FS, tracked []string) (repository, error) {
	repo := repository{files: files, tracked: map[string]bool{".": true}, pages: map[string]*page{}}
	for _, name := range tracked {
		if _, err := fs.Lstat(files, name); errors.Is(err, fs.ErrNotExist) {
			continue // deleted, and the deletion is not staged yet
		}
		for p := name; p != "."; p = path.Dir(p) {
			repo.tracked[p] = true
		}
		if ext := strings.ToLower(path.Ext(name)); ext == ".md" || ext == ".markdown" {
			source, err := fs.ReadFile(files, name)
			if err != nil {
				return repository{}, err
			}
			repo.pages[name] = parsePage(name, source)
		}
	}
	if len(repo.pages) == 0 {
		return repository{}, errors.New("git tracks no Markdown file here")
	}
	return repo, nil
}

// checkTexts returns the faults of the pages, by file and line, and then the faults in the citations of all tracked files.
func (r repository) checkTexts() ([]fault, error) {
	var all []fault
	for _, name := range slices.Sorted(maps.Keys(r.pages)) {
		p := r.pages[name]
		for _, l := range p.links {
			if err := r.follow(name, l.destination); err != nil {
				p.report(l.offset, "link to %s: %v", l.destination, err)
			}
		}
		slices.SortStableFunc(p.faults, func(a, b fault) int { return cmp.Compare(a.line, b.line) })
		all = append(all, p.faults...)
	}
	for _, name := range slices.Sorted(maps.Keys(r.tracked)) {
		faults, err := r.checkCitations(name)
		if err != nil {
			return nil, err
		}
		all = append(all, faults...)
	}
	return all, nil
}
