package skip

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
)

// Class decides which runs include a test. A unit test has no class, and is part of every run of its package.
type Class string

// The classes. Package queue finds them in the sources by these names.
const (
	Quick     Class = "quick"     // go test ./... and make test run these.
	Long      Class = "long"      // make test-long and the gate run these.
	Generated Class = "generated" // make test-generated and the gate run the brief forms of these.
	Heavy     Class = "heavy"     // The gate runs one of these clusters in turn, and make test-release runs all.
	Release   Class = "release"   // Only make test-release runs these.
)

var allClasses = []Class{Quick, Long, Generated, Heavy, Release}

// ClassesVariable is the environment variable that lists the classes of a run, separated by commas, or says "all".
const ClassesVariable = "QUORATE_TESTS"

var (
	packageClass = Long
	namedTests   sync.Map // namedTests has the names of the top-level tests that have called Unless.
)

// Unless gives a top-level test its class, and skips the test unless this run includes that class. Call it first in the test.
func Unless(t testing.TB, class Class) {
	t.Helper()
	namedTests.Store(topLevelName(t), true)
	skipUnlessRun(t, class, "")
}

// Needs says that a test is no unit test, because it needs a server or another program. The helpers that start these call it.
// It skips the test under -short. A test that has named no class gets that of its package, which is Long unless Package has changed it.
func Needs(t testing.TB, what string) {
	t.Helper()
	if testing.Short() {
		t.Skipf("not under -short: it needs %s", what)
	} else if _, named := namedTests.Load(topLevelName(t)); !named {
		skipUnlessRun(t, packageClass, "it needs "+what+"; ")
	}
}

// Package sets the class of those tests of a package that call Needs and name no class. Call it from an init function.
func Package(class Class) { packageClass = class }

// Runs reports whether this run includes a class. The flags must have been parsed.
func Runs(class Class) bool { return currentRun().includes(class) }

// Brief reports whether a test that generates its inputs should take only a few. It is false in runs that include Release.
func Brief() bool { return testing.Short() || !slices.Contains(currentRun().classes, Release) }

func skipUnlessRun(t testing.TB, class Class, why string) {
	t.Helper()
	if !Runs(class) {
		t.Skipf("%sits class is %s: name it with -run, or set %s=%[2]s", why, class, ClassesVariable)
	}
}

func topLevelName(t testing.TB) string {
	name, _, _ := strings.Cut(t.Name(), "/")
	return name
}

// run is what the caller of a test program has asked for.
type run struct {
	classes []Class
	byName  bool // byName is true if a flag such as -run chooses the tests. Their classes do not matter then.
}

func (r run) includes(class Class) bool { return r.byName || slices.Contains(r.classes, class) }

var currentRun = sync.OnceValue(func() run {
	var flags []string
	flag.Visit(func(f *flag.Flag) {
		if f.Value.String() != "" {
			flags = append(flags, f.Name)
		}
	})
	r, err := parseRun(os.Getenv(ClassesVariable), flags)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	return r
})

// parseRun reads the value of ClassesVariable, and the names of the flags that were given. Without the variable a run is
// quick, unless it chooses tests by name or has a flag of the package's own, such as a seed.
func parseRun(variable string, flags []string) (run, error) {
	r := run{byName: slices.ContainsFunc(flags, func(name string) bool { return name == "test.run" || name == "test.bench" || name == "test.fuzz" })}
	ownFlag := slices.ContainsFunc(flags, func(name string) bool { return !strings.HasPrefix(name, "test.") })
	switch {
	case variable == "all", variable == "" && (r.byName || ownFlag):
		r.classes = allClasses
	case variable == "":
		r.classes = []Class{Quick}
	default:
		for name := range strings.SplitSeq(variable, ",") {
			if !slices.Contains(allClasses, Class(name)) {
				return run{}, fmt.Errorf("%s=%s: there is no class %q; write all, or some of %v with commas between them", ClassesVariable, variable, name, allClasses)
			}
			r.classes = append(r.classes, Class(name))
		}
	}
	return r, nil
}
