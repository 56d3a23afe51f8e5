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

// The classes. The plans of package suite say which command runs a test.
const (
	Quick     Class = "quick"     // go test ./... runs these.
	Long      Class = "long"      // These start servers or clusters.
	Generated Class = "generated" // These draw their inputs, and only a few unless the run includes Release.
	Heavy     Class = "heavy"     // These clusters have much data or many regions.
	Release   Class = "release"   // Only make test-release runs these.
)

var allClasses = []Class{Quick, Long, Generated, Heavy, Release}

// ClassesVariable is the environment variable that lists the classes of a run, separated by commas, or says "all".
const ClassesVariable = "QUORATE_TESTS"

// FailedVariable is the environment variable that names a file. Once that file exists, no test that has a class starts.
const FailedVariable = "QUORATE_TESTS_FAILED"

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
func Runs(class Class) bool { return slices.Contains(currentRun(), class) }

// Brief reports whether a test that generates its inputs should take only a few. It is false in runs that include Release.
func Brief() bool { return testing.Short() || !Runs(Release) }

func skipUnlessRun(t testing.TB, class Class, why string) {
	t.Helper()
	if !Runs(class) {
		t.Skipf("%sits class is %s: name it with -run, or set %s=%[2]s", why, class, ClassesVariable)
	}
	if _, err := os.Stat(os.Getenv(FailedVariable)); err == nil {
		Because(t, EarlierFailure, "in another job")
	}
}

func topLevelName(t testing.TB) string {
	name, _, _ := strings.Cut(t.Name(), "/")
	return name
}

// currentRun returns the classes that the caller of a test program has asked for.
var currentRun = sync.OnceValue(func() []Class {
	var flags []string
	flag.Visit(func(f *flag.Flag) {
		if f.Value.String() != "" {
			flags = append(flags, f.Name)
		}
	})
	classes, err := parseRun(os.Getenv(ClassesVariable), flags)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	return classes
})

// parseRun reads the value of ClassesVariable, and the names of the flags that were given. Without the variable a run is
// quick, unless it chooses tests by name or has a flag of the package's own, such as a seed.
func parseRun(variable string, flags []string) (classes []Class, err error) {
	chooses := func(name string) bool {
		return name == "test.run" || name == "test.bench" || name == "test.fuzz" || !strings.HasPrefix(name, "test.")
	}
	switch {
	case variable == "all", variable == "" && slices.ContainsFunc(flags, chooses):
		return allClasses, nil
	case variable == "":
		return []Class{Quick}, nil
	}
	for name := range strings.SplitSeq(variable, ",") {
		if !slices.Contains(allClasses, Class(name)) {
			return nil, fmt.Errorf("%s=%s: there is no class %q; write all, or some of %v with commas between them", ClassesVariable, variable, name, allClasses)
		}
		classes = append(classes, Class(name))
	}
	return classes, nil
}
