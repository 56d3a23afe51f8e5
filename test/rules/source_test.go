package rules

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"quorate/test/checkout"
)

func repository(t *testing.T) fs.FS {
	t.Helper()
	root, err := checkout.Root()
	if err != nil {
		t.Fatal(err)
	}
	return os.DirFS(root)
}

// holdsNoSources reports whether an entry is a directory of built programs, foreign modules or hidden files.
func holdsNoSources(name string, d fs.DirEntry) bool {
	return d.IsDir() && name != "." && (name == "bin" || d.Name() == "node_modules" || strings.HasPrefix(d.Name(), "."))
}

func TestTestsWaitAndSkipInOneWay(t *testing.T) {
	sources, read := repository(t), 0
	err := fs.WalkDir(sources, ".", func(name string, d fs.DirEntry, err error) error {
		switch dir := path.Dir(name); {
		case err != nil:
			return err
		case holdsNoSources(name, d):
			return fs.SkipDir
		case path.Ext(name) != ".go" || dir == "test/skip" || dir == "test/eventually":
			return nil
		case !strings.HasSuffix(name, "_test.go") && !strings.HasPrefix(name, "test/") && !strings.HasSuffix(dir, "test"):
			return nil
		}
		text, err := fs.ReadFile(sources, name)
		if err != nil {
			return err
		}
		read++
		for _, breach := range breaches(t, name, string(text)) {
			t.Error(breach)
		}
		return nil
	})
	if err != nil || read == 0 {
		t.Fatalf("%d files were read: %v", read, err)
	}
}

func TestBreachesAreFound(t *testing.T) {
	for source, want := range map[string]int{
		`func f(t *testing.T) { t.Skip("no tool") }`:                         1,
		`func (s *scene) f() { s.t.Skipf("no %s", tool) }`:                   1,
		`func f(b *testing.B) { b.SkipNow() }`:                               1,
		`func f() { sequence.Skip(ctx, conn) }`:                              0,
		`func eventually(ok func() bool) { for !ok() {} }`:                   1,
		`func f() { eventually := func(ok func() bool) { for !ok() {} } }`:   1,
		`func (s *scene) Eventually(ok func() bool) { eventually.True(ok) }`: 0,
	} {
		if got := breaches(t, "a.go", "package a\n"+source); len(got) != want {
			t.Errorf("%s: found %q, want %d", source, got, want)
		}
	}
}

// breaches lists the skips in a file that bypass package skip, and the loops that copy package eventually. It
// knows a testing.TB by its usual names.
func breaches(t *testing.T, name, source string) (found []string) {
	t.Helper()
	positions := token.NewFileSet()
	file, err := parser.ParseFile(positions, name, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	add := func(n ast.Node, advice string) {
		found = append(found, fmt.Sprint(positions.Position(n.Pos()), ": ", advice))
	}
	checkWait := func(name string, function ast.Node) {
		if !strings.HasPrefix(strings.ToLower(name), "eventually") {
			return
		}
		for n := range ast.Preorder(function) {
			if _, loops := n.(*ast.ForStmt); loops {
				add(n, "wait with package quorate/test/eventually")
			}
		}
	}
	for n := range ast.Preorder(file) {
		switch n := n.(type) {
		case *ast.FuncDecl:
			checkWait(n.Name.Name, n)
		case *ast.AssignStmt:
			checkWait(lastName(n.Lhs[0]), n)
		case *ast.SelectorExpr:
			if slices.Contains([]string{"Skip", "Skipf", "SkipNow"}, n.Sel.Name) && slices.Contains([]string{"t", "b", "f", "tb", "T", "TB"}, lastName(n.X)) {
				add(n, "skip with package quorate/test/skip, so that the summary and CI notice")
			}
		}
	}
	return found
}

// lastName returns c of a.b.c; empty if the expression is no name.
func lastName(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return e.Name
	case *ast.SelectorExpr:
		return e.Sel.Name
	}
	return ""
}
