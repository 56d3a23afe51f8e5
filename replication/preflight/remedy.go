package preflight

import (
	"fmt"
	"slices"
	"strings"
)

// SQL returns Mend so that it can be pasted into psql: its steps that are no statements
// become a comment. A command for the shell stays as it is.
func (p Problem) SQL() string {
	if p.mendsInShell() {
		return p.Mend
	}
	steps := strings.Split(p.Mend, ", then ")
	statements := slices.IndexFunc(steps, func(step string) bool { return !isStatement(step) })
	if statements < 0 {
		return strings.Join(steps, "; ") + ";"
	}
	comment := strings.Join(steps[statements:], ", then ")
	if statements == 0 {
		return "-- " + comment
	}
	return strings.Join(steps[:statements], "; ") + "; -- then " + comment
}

func (p Problem) mendsInShell() bool {
	return strings.HasPrefix(p.Mend, "psql ") || strings.HasPrefix(p.Mend, "paxosctl ")
}

// in returns a problem of a further database, whose fix must not be pasted into a session with the first.
func (p Problem) in(database string) Problem {
	p.Text = "database " + database + ": " + p.Text
	switch steps := strings.Split(p.Mend, ", then "); {
	case p.mendsInShell():
	case slices.ContainsFunc(steps, func(step string) bool { return !isStatement(step) }):
		p.Mend = fmt.Sprintf("in database %q: %s", database, p.Mend)
	default:
		p.Mend = psql(database, steps...)
	}
	return p
}

// isStatement reports whether a step is SQL and has no gap to be filled in.
func isStatement(step string) bool {
	verb, _, _ := strings.Cut(step, " ")
	return slices.Contains([]string{"ALTER", "BEGIN", "COMMIT", "DROP", "REINDEX", "SELECT", "SET"}, verb) && !strings.Contains(step, "…")
}

// inReadWriteTransaction returns the steps that run a statement although transactions are read-only by
// default, as where a region does not lead. SET would come too late with psql -c, which runs
// all that it is given in one transaction.
func inReadWriteTransaction(statement string) string {
	return "BEGIN READ WRITE, then " + statement + ", then COMMIT"
}

// psql returns a command for the shell that runs each statement by itself, because REINDEX
// CONCURRENTLY cannot run in a transaction, and ends with the first that fails.
func psql(database string, statements ...string) string {
	var command strings.Builder
	command.WriteString("psql -d " + quoted(database) + " -v ON_ERROR_STOP=1")
	for _, sql := range statements {
		command.WriteString(" -c " + quoted(sql))
	}
	return command.String()
}

// quoted is for the shell.
func quoted(s string) string {
	if strings.Contains(s, "'") && !strings.ContainsAny(s, "\"$`\\!") {
		return `"` + s + `"`
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
