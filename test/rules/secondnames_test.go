package rules

import (
	"io/fs"
	"regexp"
	"slices"
	"testing"
)

// secondName matches a function in LANGUAGE internal. PostgreSQL searches all built-in functions for its code
// whenever it prepares an expression that calls it, and PL/pgSQL prepares each expression again in each transaction.
var secondName = regexp.MustCompile(`(?i)FUNCTION ([\w.]+)\([^;]*?\bLANGUAGE '?internal\b`)

// allowedSecondNames are the functions that no usual transaction calls.
var allowedSecondNames = []string{
	"quorate.has_origin", // runs as its owner, which puts the search off until a call; is_replay calls it only in the sidecar's sessions
	"quorate.node_tree",  // only schema changes call it
}

func TestNoNewSecondNames(t *testing.T) {
	sources := repository(t)
	files, err := fs.Glob(sources, installedSQL+"/*.sql")
	if err != nil {
		t.Fatal(err)
	}
	var found []string
	for _, file := range files {
		text, err := fs.ReadFile(sources, file)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range secondName.FindAllStringSubmatch(sqlComment.ReplaceAllString(string(text), "$1"), -1) {
			found = append(found, match[1])
		}
	}
	if slices.Sort(found); !slices.Equal(found, allowedSecondNames) {
		t.Errorf("the functions in LANGUAGE internal are %q, want %q: each costs its callers as much as two inserts, so call the built-in function from one in SQL",
			found, allowedSecondNames)
	}
}
