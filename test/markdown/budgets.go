package main

import (
	"bytes"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"
)

const (
	budgetsFile = "test/markdown/budgets.txt"
	totalBudget = "total" // names the budget of all pages together
)

// A budget is the most words that a page may have.
type budget struct {
	words int
	line  int // in budgetsFile
}

// checkBudgets reports pages that exceed their budget or have none, budgets without a page, and too large a total.
func (r repository) checkBudgets() ([]fault, error) {
	budgets, err := readBudgets(r.files)
	if err != nil {
		return nil, err
	}
	var faults []fault
	total := 0
	for _, name := range slices.Sorted(maps.Keys(r.pages)) {
		words := len(bytes.Fields(r.pages[name].source))
		total += words
		if b, ok := budgets[name]; !ok {
			faults = append(faults, fault{name, 1, fmt.Sprintf("the page has %d words and no budget in %s", words, budgetsFile)})
		} else if words > b.words {
			faults = append(faults, fault{name, 1, fmt.Sprintf("the page has %d words, but its budget in %s is %d", words, budgetsFile, b.words)})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(budgets)) {
		if name != totalBudget && r.pages[name] == nil {
			faults = append(faults, fault{budgetsFile, budgets[name].line, name + " is not a tracked page"})
		}
	}
	if b := budgets[totalBudget]; total > b.words {
		faults = append(faults, fault{budgetsFile, b.line, fmt.Sprintf("all pages have %d words, but their budget is %d", total, b.words)})
	}
	return faults, nil
}

// readBudgets parses the lines "WORDS PAGE" of budgetsFile.
func readBudgets(files fs.FS) (map[string]budget, error) {
	text, err := fs.ReadFile(files, budgetsFile)
	if err != nil {
		return nil, err
	}
	budgets := map[string]budget{}
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		number, name, _ := strings.Cut(line, " ")
		words, err := strconv.Atoi(number)
		if err != nil || words <= 0 || name == "" {
			return nil, fmt.Errorf("%s:%d: want a number of words and a page", budgetsFile, i+1)
		}
		if _, ok := budgets[name]; ok {
			return nil, fmt.Errorf("%s:%d: %s has a budget already", budgetsFile, i+1, name)
		}
		budgets[name] = budget{words, i + 1}
	}
	if _, ok := budgets[totalBudget]; !ok {
		return nil, fmt.Errorf("%s has no budget named %s", budgetsFile, totalBudget)
	}
	return budgets, nil
}
