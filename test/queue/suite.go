package queue

import (
	"fmt"
	"regexp"
	"strings"
)

// Suite is either some packages whose tests run in the same way, or a command.
type Suite struct {
	Packages []string
	Command  []string
	Env      []string // Env has NAME=VALUE for each variable that is added to the environment.
	Run      string   // Run is go test's -run. The tests that it chooses in a package stay one job.
	Skip     string   // Skip is go test's -skip.
	Short    bool
	Cluster  bool // Cluster says that the command starts clusters. A package shows that by its imports.
}

var variable = regexp.MustCompile(`^[A-Z_]+=`)

// ParseSuite reads a suite from words that are separated by spaces:
//
//	[NAME=VALUE…] [-run=PATTERN] [-skip=PATTERN] [-short] ./PACKAGE…
//	[NAME=VALUE…] [-cluster] PROGRAM [ARGUMENT…]
func ParseSuite(text string) (Suite, error) {
	var s Suite
	for _, word := range strings.Fields(text) {
		name, value, _ := strings.Cut(word, "=")
		switch {
		case s.Command != nil:
			s.Command = append(s.Command, word)
		case variable.MatchString(word):
			s.Env = append(s.Env, word)
		case name == "-run":
			s.Run = value
		case name == "-skip":
			s.Skip = value
		case word == "-short":
			s.Short = true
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
	for _, pattern := range []string{s.Run, s.Skip} {
		if _, err := regexp.Compile(pattern); err != nil {
			return s, fmt.Errorf("suite %q: %w", text, err)
		}
	}
	return s, nil
}

// chooses reports whether a test runs, as a whole or in part. In a pattern, a slash begins the name of a subtest.
func (s Suite) chooses(test string) bool {
	if s.Skip != "" && regexp.MustCompile(s.Skip).MatchString(test) {
		return false
	}
	return regexp.MustCompile(subtests.ReplaceAllString(s.Run, "")).MatchString(test)
}

// subtests matches the part of a pattern that chooses subtests, in the forms /^name$ and /^(one|other)$.
var subtests = regexp.MustCompile(`/\^[^$]*\$`)
