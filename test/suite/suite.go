package suite

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
)

// plans is the folder of the plans, from the root of the checkout.
const plans = "test/suite/plans"

// Suite is what one plan runs. Its name is that of its file, such as "gate" or "long/shards".
type Suite struct {
	Name  string
	Setup []Job // Setup has only commands. The variable of such a command, if it has one, gets the command's output.
	Jobs  []Job
}

// IsRelease reports whether a suite is a part of make test-release.
func IsRelease(name string) bool { return strings.HasPrefix(name, "release/") }

// Job is one process: a command, or a test program that runs some tests of its folder.
type Job struct {
	Command []string
	Folder  string
	Tests   []string
	Flags   []string
	Env     []string // Env has NAME=VALUE for each variable that is added to the environment.

	Again   bool // Again is true if other jobs own the tests, so that this job may skip some of them.
	Race    bool
	Worn    bool
	Verbose bool
}

func (j Job) String() string {
	if j.Command != nil {
		return strings.Join(j.Command, " ")
	}
	text := j.Folder + " " + j.Tests[0]
	if len(j.Tests) > 1 {
		text += fmt.Sprintf(" and %d more", len(j.Tests)-1)
	}
	if j.Race {
		text += ", with the race detector"
	}
	return text
}

// Load reads the plans of a checkout, in the order of their names. It fails unless each test belongs to exactly one line.
func Load(root fs.FS) ([]Suite, error) {
	lines, err := readPlans(root)
	if err != nil {
		return nil, err
	}
	tests, err := findTests(root)
	if err != nil {
		return nil, err
	}
	taken, faults := assign(lines, tests)
	var suites []Suite
	for index, l := range lines {
		if len(suites) == 0 || suites[len(suites)-1].Name != l.suite {
			suites = append(suites, Suite{Name: l.suite})
		}
		switch s := &suites[len(suites)-1]; {
		case l.setup:
			s.Setup = append(s.Setup, l.job)
		case l.job.Command != nil:
			s.Jobs = append(s.Jobs, l.job)
		default:
			faults = append(faults, l.check(tests, taken[index])...)
			for _, folder := range slices.Sorted(maps.Keys(taken[index])) {
				job := l.job
				job.Folder, job.Tests = folder, taken[index][folder]
				s.Jobs = append(s.Jobs, job)
			}
		}
	}
	return suites, errors.Join(faults...)
}

func readPlans(root fs.FS) (lines []line, err error) {
	err = fs.WalkDir(root, plans, func(file string, _ fs.DirEntry, err error) error {
		name, isPlan := strings.CutSuffix(strings.TrimPrefix(file, plans+"/"), ".txt")
		if err != nil || !isPlan {
			return err
		}
		text, err := fs.ReadFile(root, file)
		if err != nil {
			return err
		}
		more, err := parsePlan(file, name, string(text))
		lines = append(lines, more...)
		return err
	})
	return lines, err
}

// assign returns the tests that each line runs, by folder.
func assign(lines []line, tests map[string][]string) (taken []map[string][]string, faults []error) {
	for range lines {
		taken = append(taken, map[string][]string{})
	}
	for _, folder := range slices.Sorted(maps.Keys(tests)) {
		for _, test := range tests[folder] {
			owner, err := ownerOf(lines, folder, test)
			if err != nil {
				faults = append(faults, err)
				continue
			}
			for index, l := range lines {
				c := l.claim(folder, test)
				if index == owner || l.job.Again && (c == byName || c != noClaim && !IsRelease(lines[owner].suite)) {
					taken[index][folder] = append(taken[index][folder], test)
				}
			}
		}
	}
	return taken, faults
}

// ownerOf returns the index of the line that has the closest claim to a test.
func ownerOf(lines []line, folder, test string) (owner int, err error) {
	closest := noClaim
	err = fmt.Errorf("no command runs %s of %s: name it in a file of %s", test, folder, plans)
	for index, l := range lines {
		switch c := l.claim(folder, test); {
		case l.job.Again || c == noClaim:
		case c > closest:
			owner, closest, err = index, c, nil
		case c == closest:
			err = fmt.Errorf("%s of %s would run twice: by %s and by %s", test, folder, lines[owner].place, l.place)
		}
	}
	return owner, err
}

// check finds the names in a line that stand for no test.
func (l *line) check(tests, taken map[string][]string) (faults []error) {
	for _, test := range l.job.Tests {
		if !slices.Contains(tests[l.folders[0]], test) {
			faults = append(faults, fmt.Errorf("%s: %s has no test %s", l.place, l.folders[0], test))
		}
	}
	for _, folder := range l.folders {
		if tests[folder] == nil && !strings.HasSuffix(folder, "/...") {
			faults = append(faults, fmt.Errorf("%s: %s has no tests", l.place, folder))
		}
	}
	if len(taken) == 0 && len(l.job.Tests) == 0 {
		faults = append(faults, fmt.Errorf("%s: no test is left for this line", l.place))
	}
	return faults
}
