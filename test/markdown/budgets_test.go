package main

import (
	"maps"
	"slices"
	"testing"
	"testing/fstest"
)

// budgetFaults returns the faults of the budgets, or the error, of a repository that tracks exactly these files.
func budgetFaults(texts map[string]string) []string {
	files := fstest.MapFS{}
	for name, text := range texts {
		files[name] = &fstest.MapFile{Data: []byte(text)}
	}
	repo, err := readRepository(files, slices.Sorted(maps.Keys(texts)))
	var faults []fault
	if err == nil {
		faults, err = repo.checkBudgets()
	}
	if err != nil {
		return []string{err.Error()}
	}
	var lines []string
	for _, f := range faults {
		lines = append(lines, f.String())
	}
	return lines
}

func TestBudgets(t *testing.T) {
	for _, c := range []struct{ name, budgets, want string }{
		{"exactly kept", "# comment\n\n5 total\n 3 a.md\n2 docs/b c.md\n", ""},
		{"page too long", "5 total\n2 a.md\n9 docs/b c.md\n", "a.md:1: the page has 3 words, but its budget in " + budgetsFile + " is 2"},
		{"page without a budget", "5 total\n2 docs/b c.md\n", "a.md:1: the page has 3 words and no budget in " + budgetsFile},
		{"total too large", "4 total\n3 a.md\n2 docs/b c.md\n", budgetsFile + ":1: all pages have 5 words, but their budget is 4"},
		{"budget without a page", "5 total\n3 a.md\n2 docs/b c.md\n1 gone.md\n", budgetsFile + ":4: gone.md is not a tracked page"},
		{"no total", "3 a.md\n2 docs/b c.md\n", budgetsFile + " has no budget named total"},
		{"two budgets", "5 total\n3 a.md\n4 a.md\n", budgetsFile + ":3: a.md has a budget already"},
		{"no number", "5 total\na.md 3\n", budgetsFile + ":2: want a number of words and a page"},
		{"no page", "5 total\n3\n", budgetsFile + ":2: want a number of words and a page"},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := budgetFaults(map[string]string{"a.md": "# One\n\ntwo\n", "docs/b c.md": "one\ttwo", budgetsFile: c.budgets})
			var want []string
			if c.want != "" {
				want = []string{c.want}
			}
			if !slices.Equal(got, want) {
				t.Errorf("got  %q\nwant %q", got, want)
			}
		})
	}
}
