package overlay

import (
	"cmp"
	"os"
	"strings"
)

// ResultsFile is where a package records how its tests noticed each mutant. The first line names the columns, which are
// separated by tabs. Every other line is a [Row].
const ResultsFile = "testdata/mutants.tsv"

// Row returns a line of [ResultsFile]: the mutant's name, the run that noticed it, and what that run reported.
func Row(name, run, report string) string {
	return name + "\t" + run + "\t" + shorten(report) + "\n"
}

// Results is the text of [ResultsFile].
type Results string

// ReadResults reads the results of the package in the working directory.
func ReadResults() (Results, error) {
	text, err := os.ReadFile(ResultsFile)
	return Results(text), err
}

// Has reports whether a row says that the run noticed the mutant.
func (r Results) Has(name, run string) bool {
	return strings.Contains(string(r), "\n"+name+"\t"+run+"\t")
}

// Record writes new rows into the results of the package in the working directory. Rows holds one or more lines for each
// mutant that was run. Names lists all mutants in their order: one without new rows keeps its old ones, and the rows of
// other names are dropped.
func Record(names []string, rows map[string]string) error {
	results, err := ReadResults()
	if err != nil {
		return err
	}
	header, body, _ := strings.Cut(string(results), "\n")
	old := map[string]string{}
	for line := range strings.Lines(body) {
		name, _, _ := strings.Cut(line, "\t")
		old[name] += line
	}
	text := []byte(header + "\n")
	for _, name := range names {
		text = append(text, cmp.Or(rows[name], old[name])...)
	}
	return os.WriteFile(ResultsFile, text, 0o644)
}

// shorten returns a report as one line without tabs. A long report ends after a whole word.
func shorten(report string) string {
	const bytesMax = 140
	s := strings.Join(strings.Fields(report), " ")
	if len(s) > bytesMax {
		s = strings.ToValidUTF8(s[:bytesMax], "")
		if end := strings.LastIndexByte(s, ' '); end > 0 {
			s = s[:end]
		}
		s += " …"
	}
	return s
}
