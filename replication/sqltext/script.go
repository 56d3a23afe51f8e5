package sqltext

// SplitScript returns the statements of a script that pg_restore has written, without the comments and the
// commands for psql between them. unended is what follows the last semicolon.
func SplitScript(script string) (statements []string, unended string) {
	start, skipTo := -1, 0
	for _, t := range lex(script, false) {
		switch {
		case t.start < skipTo:
		case start < 0 && t.is(`\`):
			skipTo = t.start + lineLength(script[t.start:])
		case start < 0 && !t.is(";"):
			start = t.start
		case start >= 0 && t.is(";"):
			statements, start = append(statements, script[start:t.start]), -1
		}
	}
	if start >= 0 {
		unended = script[start:]
	}
	return statements, unended
}
