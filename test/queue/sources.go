package queue

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
)

// Package is what Plan has to know of a package's tests.
type Package struct {
	Cluster bool // Cluster is true if its tests can start clusters.
	Tests   []Test
	// Classes has the classes that a test can get from its package or from a helper, if it names none itself. The sources do
	// not tell such a test from a unit test, so a suite of one of these classes runs both.
	Classes []string
}

// Test is a test, a fuzz test or an example.
type Test struct {
	Name  string
	File  string // File is relative to the root of the checkout.
	Class string // Class is empty if the test's function names none.
}

const module = "quorate/"

// ImportPath returns the name under which go test reports a package such as ./test/cluster.
func ImportPath(pkg string) string { return module + path.Clean(pkg) }

// clusterStarters are the packages with which tests start clusters.
var clusterStarters = []string{module + "test/cluster", module + "deploy/sandbox"}

// listed is what go list says of a package.
type listed struct {
	ImportPath                                                          string
	Imports, Deps, TestImports, XTestImports, TestGoFiles, XTestGoFiles []string
}

// ReadPackages reads all packages of the module. The working directory must be the root of the checkout.
func ReadPackages() (map[string]Package, error) {
	out, err := output("go", "list", "-json=ImportPath,Imports,Deps,TestImports,XTestImports,TestGoFiles,XTestGoFiles", "./...")
	if err != nil {
		return nil, err
	}
	var all []listed
	var classGivers []string // These helpers, such as postgrestest, may give a class to the tests that call them.
	for list := json.NewDecoder(bytes.NewReader(out)); list.More(); {
		var l listed
		if err := list.Decode(&l); err != nil {
			return nil, fmt.Errorf("read the output of go list: %w", err)
		}
		if all = append(all, l); slices.Contains(l.Deps, module+"test/skip") {
			classGivers = append(classGivers, l.ImportPath)
		}
	}
	packages := map[string]Package{}
	for _, l := range all {
		imports := slices.Concat(l.Imports, l.TestImports, l.XTestImports, []string{l.ImportPath})
		importsOneOf := func(names []string) bool {
			return slices.ContainsFunc(imports, func(name string) bool { return slices.Contains(names, name) })
		}
		dir, found := strings.TrimPrefix(l.ImportPath, module), testSources{packageClass: "long", needs: importsOneOf(classGivers)}
		for _, file := range slices.Concat(l.TestGoFiles, l.XTestGoFiles) {
			if err := found.read(path.Join(dir, file)); err != nil {
				return nil, err
			}
		}
		p := Package{Cluster: importsOneOf(clusterStarters), Tests: found.tests, Classes: found.helperClasses}
		if found.needs {
			p.Classes = append(p.Classes, found.packageClass)
		}
		packages["./"+dir] = p
	}
	return packages, nil
}

// testSources collects the tests of a package, and its calls of package skip.
type testSources struct {
	tests         []Test
	packageClass  string   // packageClass is the argument of skip.Package.
	helperClasses []string // helperClasses has the arguments of skip.Unless in functions that are no tests.
	needs         bool     // needs is true if some test may reach skip.Needs.
}

var testName = regexp.MustCompile(`^(Test|Fuzz|Example)($|\P{Ll})`)

func (s *testSources) read(file string) error {
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	for _, declaration := range parsed.Decls {
		named := s.readCalls(declaration)
		f, ok := declaration.(*ast.FuncDecl)
		switch isTest := ok && f.Recv == nil && f.Name.Name != "TestMain" && testName.MatchString(f.Name.Name); {
		case !isTest:
			s.helperClasses = append(s.helperClasses, named...)
		case len(named) > 1:
			return fmt.Errorf("%s: %s calls skip.Unless more than once; make a test of each part", file, f.Name.Name)
		default:
			s.tests = append(s.tests, Test{Name: f.Name.Name, File: file, Class: strings.Join(named, "")})
		}
	}
	return nil
}

// readCalls notes the calls of skip.Needs and skip.Package in a declaration, and returns the classes that it gives to skip.Unless.
func (s *testSources) readCalls(declaration ast.Decl) (named []string) {
	for node := range ast.Preorder(declaration) {
		call, ok := node.(*ast.CallExpr)
		if !ok || len(call.Args) == 0 {
			continue
		}
		switch class := strings.ToLower(nameInSkip(call.Args[len(call.Args)-1])); nameInSkip(call.Fun) {
		case "Needs":
			s.needs = true
		case "Package":
			s.packageClass = class
		case "Unless":
			named = append(named, class)
		}
	}
	return named
}

// nameInSkip returns Long for the expression skip.Long, and nothing for an expression of another form.
func nameInSkip(e ast.Expr) string {
	if selector, ok := e.(*ast.SelectorExpr); ok {
		if pkg, ok := selector.X.(*ast.Ident); ok && pkg.Name == "skip" {
			return selector.Sel.Name
		}
	}
	return ""
}

// ChangedFiles returns the files that differ from a commit, and those that git does not know yet.
func ChangedFiles(since string) ([]string, error) {
	changed, err := output("git", "diff", "--name-only", since, "--")
	if err != nil {
		return nil, err
	}
	added, err := output("git", "ls-files", "--others", "--exclude-standard")
	return strings.Fields(string(changed) + string(added)), err
}

func output(program string, args ...string) ([]byte, error) {
	var complaints bytes.Buffer
	cmd := exec.Command(program, args...)
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	if err != nil {
		// Not wrapped: the program report passes on the code of an exec.ExitError, and prints nothing.
		return nil, fmt.Errorf("%s %s: %v: %s", program, args[0], err, bytes.TrimSpace(complaints.Bytes()))
	}
	return out, nil
}
