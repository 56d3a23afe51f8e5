package entry

import (
	"bytes"
	"slices"
)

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

// SchemaPrefixes are the prefixes of the messages that change what an older snapshot sees of a server: its tables, their
// contents as a whole, their indexes, or its databases.
var SchemaPrefixes = []string{DDLPrefix, ContentsPrefix, UnfinishedPrefix, DatabasePrefix}

// ChangesSchema reports whether a change is a TRUNCATE, or a message with one of the SchemaPrefixes.
func (c *Change) ChangesSchema() bool {
	return c.Op == Truncate || (c.Op == DDL || c.Op == Message) && slices.Contains(SchemaPrefixes, c.Prefix)
}
