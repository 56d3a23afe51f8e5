package sqltext

import "strings"

// WithoutConstants returns a text on one line, without its comments, and with … in place of each string
// constant. Any of these may be a password. backslashes says that standard_conforming_strings is off.
func WithoutConstants(text string, backslashes bool) string {
	var b strings.Builder
	end := 0
	for _, t := range lex(text, backslashes) {
		if t.start > end && b.Len() > 0 {
			b.WriteByte(' ')
		}
		end = t.end
		switch written := text[t.start:t.end]; {
		case t.kind != literal:
			b.WriteString(written)
		case written[0] == '$':
			b.WriteString("$…$")
		default:
			prefix, _, _ := strings.Cut(written, "'") // such as E
			b.WriteString(prefix + "'…'")
		}
	}
	return b.String()
}
