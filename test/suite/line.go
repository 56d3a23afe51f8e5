package suite

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
)

// line is a line of a plan that is neither empty nor a comment.
type line struct {
	place   string // place is the file and the number of the line.
	suite   string
	setup   bool
	job     Job // job has no folder yet, and only the tests that the line names.
	folders []string
	except  []string
}

var (
	variable = regexp.MustCompile(`^[A-Z][A-Z0-9_]*=`)
	testName = regexp.MustCompile(`^(Test|Fuzz)($|\P{Ll})`)
)

// parsePlan reads the lines of one suite.
func parsePlan(file, suite, text string) (lines []line, err error) {
	for index, text := range strings.Split(text, "\n") {
		text, _, _ = strings.Cut(text, "#")
		words := strings.Fields(text)
		if len(words) == 0 {
			continue
		}
		l := line{place: fmt.Sprintf("%s:%d", file, index+1), suite: suite}
		if err := l.parse(words); err != nil {
			return nil, fmt.Errorf("%s: %w", l.place, err)
		}
		lines = append(lines, l)
	}
	return lines, nil
}

func (l *line) parse(words []string) error {
	if words[0] == "run" || words[0] == "setup" {
		program := 1 + slices.IndexFunc(words[1:], func(word string) bool { return !variable.MatchString(word) })
		if program == 0 {
			return errors.New("the line names no program")
		}
		l.setup, l.job.Env, l.job.Command = words[0] == "setup", words[1:program], words[program:]
		return nil
	}
	for _, word := range words {
		switch {
		case word == "again":
			l.job.Again = true
		case word == "race":
			l.job.Race = true
		case word == "verbose":
			l.job.Verbose = true
		case word == "worn":
			l.job.Worn = true
		case variable.MatchString(word):
			l.job.Env = append(l.job.Env, word)
		case strings.HasPrefix(word, "./"):
			l.folders = append(l.folders, word[len("./"):])
		case strings.HasPrefix(word, "!./"):
			l.except = append(l.except, word[len("!./"):])
		case strings.HasPrefix(word, "-"):
			l.job.Flags = append(l.job.Flags, word)
		case testName.MatchString(word):
			l.job.Tests = append(l.job.Tests, word)
		default:
			return fmt.Errorf("%q is no folder, test, flag or variable; test/suite/doc.go has the form of a line", word)
		}
	}
	if len(l.folders) == 0 || len(l.job.Tests) > 0 && len(l.folders) > 1 {
		return errors.New("a line needs a folder, and exactly one if it names tests")
	}
	return nil
}

// claim says how closely a line describes a test. The line with the closest claim owns the test.
type claim int

const (
	noClaim claim = iota
	byTree
	byFolder
	byName
)

func (l *line) claim(folder, test string) claim {
	covers := func(pattern string) bool {
		return pattern == folder || path.Base(pattern) == "..." && strings.HasPrefix(folder+"/", path.Dir(pattern)+"/")
	}
	switch {
	case !slices.ContainsFunc(l.folders, covers) || slices.ContainsFunc(l.except, covers):
		return noClaim
	case slices.Contains(l.job.Tests, test):
		return byName
	case len(l.job.Tests) > 0:
		return noClaim
	case slices.Contains(l.folders, folder):
		return byFolder
	}
	return byTree
}
