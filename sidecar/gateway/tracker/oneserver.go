package tracker

import (
	"bytes"
	"slices"

	"quorate/replication/sqltext"
)

// Warner makes the warnings for commands that change only the server on which they run. Its methods are called
// within Sent and Received.
type Warner interface {
	// OwnRole reports whether each server keeps its own password of a role. The empty name stands for the session's.
	OwnRole(name string) bool
	// Warning returns the message that the client gets before a command's tag; nil: none. ownPassword says that the
	// client's last statement with ALTER sets the password of such a role.
	Warning(tag []byte, ownPassword bool) []byte
}

// altered takes the text of a statement that has the word ALTER. The result outlasts the request, because the
// statement may only be prepared. In a pipeline an earlier statement may not have run yet.
func (t *Tracker) altered(text []byte) {
	if w := t.options.Warner; w != nil {
		t.ownPassword = t.ownPassword && t.Due() || slices.ContainsFunc(sqltext.PasswordsSet(string(text)), w.OwnRole)
	}
}

// warned returns a CommandComplete with a warning before it; nil: it needs none.
func (t *Tracker) warned(message []byte) []byte {
	if t.options.Warner == nil {
		return nil
	}
	warning := t.options.Warner.Warning(bytes.TrimSuffix(message[headerBytes:], []byte{0}), t.ownPassword)
	if warning == nil {
		return nil
	}
	return append(warning, message...)
}
