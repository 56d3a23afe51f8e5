package entry

import "bytes"

// These questions search the raw bytes of a body, which is much faster than reading its changes. They err to one
// side: a row may contain the same bytes, and a commit record does not show what its fragments had.

// MayHaveCommands reports whether the transaction may have a message that replay acts on: a schema change, or one
// with CommandPrefix.
func (p *Payload) MayHaveCommands() bool { return p.mayContain(DDLPrefix) }

// MayChangeSchema reports whether the transaction may have a message with DDLPrefix itself.
func (p *Payload) MayChangeSchema() bool { return p.mayContain(DDLPrefix + "\x00") }

func (p *Payload) mayContain(text string) bool {
	return p.Type == TypeCommit || bytes.Contains(p.Body, []byte(text))
}
