package rules

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	levelConstant = regexp.MustCompile(`\b(catalog\.Level\w*|Level(Min|Max))\b`)
	levelValue    = regexp.MustCompile(`(?i)log_?level`)
	// A gate, the refusal of a program that is too old, and the refusal of a log that is too new.
	allowedQuestion = regexp.MustCompile(`^(< (catalog\.)?Level(Max|Min)|> (catalog\.)?LevelMax)$`)
	levelInSQL      = regexp.MustCompile(`\bl\.level\b|\blevel FROM quorate\.level\b|quorate\.level\b[^;]*\bWHERE level\b`)
)

// levelGates returns the questions in a source file that ask more of the log level than whether it is below the newest.
func levelGates(t *testing.T, name, text string) (found []string) {
	t.Helper()
	if path.Ext(name) == ".sql" {
		return levelInSQL.FindAllString(text, -1)
	}
	file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	comparisons := []token.Token{token.LSS, token.LEQ, token.GTR, token.GEQ, token.EQL, token.NEQ}
	for node := range ast.Preorder(file) {
		switch n := node.(type) {
		case *ast.ValueSpec:
			for _, id := range n.Names {
				if file.Name.Name == "catalog" && strings.HasPrefix(id.Name, "Level") && !levelConstant.MatchString(id.Name) {
					found = append(found, id.Name)
				}
			}
		case *ast.BinaryExpr:
			if !slices.Contains(comparisons, n.Op) {
				continue
			}
			whole, question := types.ExprString(n), fmt.Sprint(n.Op, " ", types.ExprString(n.Y))
			literal, _ := n.Y.(*ast.BasicLit)
			withNumber := literal != nil && literal.Kind == token.INT && literal.Value != "0" && levelValue.MatchString(whole) // 0: not known
			if withNumber || levelConstant.MatchString(whole) && !allowedQuestion.MatchString(question) {
				found = append(found, whole)
			}
		}
	}
	return found
}

// A gate that names its own level would outlive the release that needed it, and give databases one more state.
func TestGatesAskOnlyForTheNewestLevel(t *testing.T) {
	sources, read := repository(t), 0
	owners := []string{"replication/catalog/objects/level.sql", "replication/catalog/objects/former.sql"}
	for _, root := range []string{"backup", "cmd", "deploy", "paxosgroup", "replication", "sidecar", "snapshot"} {
		err := fs.WalkDir(sources, root, func(name string, _ fs.DirEntry, err error) error {
			if ext := path.Ext(name); err != nil || ext != ".go" && ext != ".sql" || strings.HasSuffix(name, "_test.go") || slices.Contains(owners, name) {
				return err
			}
			text, err := fs.ReadFile(sources, name)
			if err != nil {
				return err
			}
			read++
			for _, gate := range levelGates(t, name, string(text)) {
				t.Errorf("%s: %s: ask level < catalog.LevelMax in Go, and quorate.at_newest_level() in SQL", name, gate)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if read == 0 {
		t.Fatal("no file was read")
	}
}

func TestLevelGatesAreFound(t *testing.T) {
	for source, want := range map[string]int{
		"var a = level < catalog.LevelMax":       0,
		"var a = s.LogLevel != 0":                0,
		"var a = peer.LogLevelMax < LevelMin":    0,
		"var a = level >= catalog.LevelMin":      1,
		"var a = level < catalog.LevelMax-1":     1,
		"var a = catalog.LevelMax == level":      1,
		"var a = r.logLevel >= 2":                1,
		"var a = level < catalog.LevelDatabases": 1,
		"const LevelLabels = 15":                 1,
	} {
		if got := levelGates(t, "a.go", "package catalog\n"+source); len(got) != want {
			t.Errorf("%s: found %q, want %d", source, got, want)
		}
	}
	for source, want := range map[string]int{"IF quorate.at_newest_level() THEN": 0, "IF (SELECT l.level FROM quorate.level l) < 16 THEN": 1} {
		if got := levelGates(t, "a.sql", source); len(got) != want {
			t.Errorf("%s: found %q, want %d", source, got, want)
		}
	}
}
