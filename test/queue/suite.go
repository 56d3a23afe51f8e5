package queue

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Suite is either some packages whose tests run in the same way, or a command.
type Suite struct {
	Packages []string
	Command  []string
	Env      []string // Env has NAME=VALUE for each variable that is added to the environment.
	Class    string   // Class chooses the tests of the packages; see package skip. Empty means all tests.
	OneOf    *int     // OneOf, if set, keeps only one of the chosen tests: the one that is reached by counting round them this far.
	Cluster  bool     // Cluster says that the command starts clusters. A package shows that by its imports.
}

var variable = regexp.MustCompile(`^[A-Z_]+=`)

// ParseSuite reads a suite from words that are separated by spaces:
//
//	[NAME=VALUE…] [-class=CLASS] [-one=NUMBER] ./PACKAGE…
//	[NAME=VALUE…] [-cluster] PROGRAM [ARGUMENT…]
func ParseSuite(text string) (Suite, error) {
	var s Suite
	for word := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(word, "=")
		switch {
		case s.Command != nil:
			s.Command = append(s.Command, word)
		case variable.MatchString(word):
			s.Env = append(s.Env, word)
		case name == "-class":
			s.Class, s.Env = value, append(s.Env, "QUORATE_TESTS="+value)
		case name == "-one":
			turn, err := strconv.Atoi(value)
			if err != nil || turn < 0 {
				return s, fmt.Errorf("suite %q: %s needs a number", text, name)
			}
			s.OneOf = &turn
		case word == "-cluster":
			s.Cluster = true
		case strings.HasPrefix(word, "./"):
			s.Packages = append(s.Packages, word)
		case strings.HasPrefix(word, "-"):
			return s, fmt.Errorf("suite %q: there is no option %s", text, word)
		default:
			s.Command = []string{word}
		}
	}
	if (s.Packages == nil) == (s.Command == nil) {
		return s, fmt.Errorf("suite %q: name either packages or a command", text)
	}
	return s, nil
}

// chosen returns the tests of the suite, by package.
func (s Suite) chosen(packages map[string]Package) map[string][]Test {
	tests, count := map[string][]Test{}, 0
	for _, name := range s.Packages {
		p := packages[name]
		for _, test := range p.Tests {
			if s.Class == "" || test.Class == s.Class || test.Class == "" && slices.Contains(p.Classes, s.Class) {
				tests[name] = append(tests[name], test)
				count++
			}
		}
	}
	if s.OneOf == nil || count == 0 {
		return tests
	}
	at := *s.OneOf % count
	for _, name := range s.Packages {
		if at < len(tests[name]) {
			return map[string][]Test{name: {tests[name][at]}}
		}
		at -= len(tests[name])
	}
	return nil
}
