package tracker

import (
	"bytes"
	"cmp"

	"quorate/replication/sqltext"
)

// encoding returns the client's.
func (t *Tracker) encoding() string {
	if t.usage.Calls.UTF8 {
		return "UTF8"
	}
	return cmp.Or(t.defaults.told["client_encoding"], t.defaults.first["client_encoding"])
}

// commands is sqltext.Commands for a text of the client.
func (t *Tracker) commands(text string) []sqltext.Command {
	text, _ = sqltext.MaskSecondBytes(text, t.encoding())
	return sqltext.Commands(text)
}

// checkedSteps returns the steps that were read from a text, unless one of its backslashes is half of a character.
// Steps keep parts of the text for the next server, so they cannot come from a masked one.
func (t *Tracker) checkedSteps(text []byte, steps []sqltext.Step) []sqltext.Step {
	backslash := []byte{'\\'}
	if masked, changed := sqltext.MaskSecondBytes(text, t.encoding()); changed && bytes.Count(masked, backslash) != bytes.Count(text, backslash) {
		return []sqltext.Step{{Kind: sqltext.Unknown}}
	}
	return steps
}
