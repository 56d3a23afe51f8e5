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
}

// Test is a test, a fuzz test or an example.
type Test struct {
	Name string
	File string // File is relative to the root of the checkout.
}

const module = "quorate/"

// ImportPath returns the name under which go test reports a package such as ./test/cluster.
func ImportPath(pkg string) string { return module + path.Clean(pkg) }

// clusterStarters are the packages with which tests start clusters.
var clusterStarters = []string{module + "test/cluster", module + "deploy/sandbox"}

// ReadPackages reads the packages that the suites name. The working directory must be the root of the checkout.
func ReadPackages(suites []Suite) (map[string]Package, error) {
	args := []string{"list", "-json=ImportPath,Imports,TestImports,XTestImports,TestGoFiles,XTestGoFiles"}
	for _, s := range suites {
		args = append(args, s.Packages...)
	}
	out, err := output("go", args...)
	if err != nil {
		return nil, err
	}
	packages := map[string]Package{}
	for list := json.NewDecoder(bytes.NewReader(out)); list.More(); {
		var listed struct {
			ImportPath                                                    string
			Imports, TestImports, XTestImports, TestGoFiles, XTestGoFiles []string
		}
		if err := list.Decode(&listed); err != nil {
			return nil, fmt.Errorf("read the output of go list: %w", err)
		}
		imports := slices.Concat(listed.Imports, listed.TestImports, listed.XTestImports)
		p := Package{Cluster: slices.ContainsFunc(imports, func(name string) bool { return slices.Contains(clusterStarters, name) })}
		dir := strings.TrimPrefix(listed.ImportPath, module)
		for _, file := range slices.Concat(listed.TestGoFiles, listed.XTestGoFiles) {
			tests, err := testsIn(path.Join(dir, file))
			if err != nil {
				return nil, err
			}
			p.Tests = append(p.Tests, tests...)
		}
		packages["./"+dir] = p
	}
	return packages, nil
}

var testName = regexp.MustCompile(`^(Test|Fuzz|Example)($|\P{Ll})`)

func testsIn(file string) ([]Test, error) {
	parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	var tests []Test
	for _, declaration := range parsed.Decls {
		if f, ok := declaration.(*ast.FuncDecl); ok && f.Recv == nil && f.Name.Name != "TestMain" && testName.MatchString(f.Name.Name) {
			tests = append(tests, Test{Name: f.Name.Name, File: file})
		}
	}
	return tests, nil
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
