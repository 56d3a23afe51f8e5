package sqltext

import "slices"

// PasswordsSet returns the roles whose passwords the statements ALTER ROLE of a text set or remove. The empty
// name stands for the session's own role. What routines and DO blocks run does not count.
func PasswordsSet(text string) (roles []string) {
	for _, s := range lex(text, false).statements() {
		if len(s) < 4 || !s[0].is("alter") || !s[1:].namesRole() || !s[2].identifier() || s[3].isAny("set", "reset", "in", "rename") ||
			!slices.ContainsFunc(s[3:], func(t token) bool { return t.is("password") }) {
			continue
		}
		role := s[2].text
		if s[2].isAny("current_user", "current_role", "session_user") {
			role = ""
		}
		roles = append(roles, role)
	}
	return roles
}
