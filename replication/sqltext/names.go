package sqltext

import (
	"maps"
	"unicode/utf8"
)

// Name is the digest of a routine's name, without its schema. Of a million names, two have the same with a chance
// of 3 in 10⁸, and then a session counts as having called both.
type Name uint64

const (
	// AnyName stands for a name that cannot be read.
	AnyName Name = iota
	// NonASCII accompanies each identifier with other characters than ASCII. Its bytes are those of the
	// catalog only if client and server both use UTF-8.
	NonASCII
	// AnyTarget stands for a write to a table that the text does not name.
	AnyTarget
	// SchemaChange stands for a command that may fire an event trigger.
	SchemaChange
)

// NameOf returns the digest of a name as the catalog has it.
func NameOf(name string) Name { return digestOf(name, false) }

// These bits tell the digests of a table that is written, and of a prepared statement, from the digest of a routine with the same name.
const (
	targetBit   Name = 1 << 63
	preparedBit Name = 1 << 61
)

// PreparedOf returns the digest of a prepared statement's name.
func PreparedOf(name string) Name { return NameOf(name) ^ preparedBit }

// TargetOf returns what EachCall gives for a write to a table, by its name in the catalog. utf8 is Calls.UTF8.
func TargetOf(table string, utf8 bool) Name {
	if !utf8 && !IsASCII(table) {
		return NonASCII
	}
	return NameOf(table) ^ targetBit
}

// digestOf truncates an identifier as PostgreSQL does, at the boundary of a character.
func digestOf(identifier string, fold bool) Name {
	n := min(len(identifier), identifierMax)
	for n > 0 && n < len(identifier) && !utf8.RuneStart(identifier[n]) {
		n--
	}
	h := Name(14695981039346656037) // FNV-1a
	for i := range n {
		c := identifier[i]
		if fold && c >= 'A' && c <= 'Z' {
			c |= 0x20
		}
		h = (h ^ Name(c)) * 1099511628211
	}
	return h
}

// IsASCII reports whether a text is the same in all encodings.
func IsASCII(text string) bool { return asciiPrefix(text) == len(text) }

func asciiPrefix(text string) (n int) {
	for n < len(text) && text[n] < utf8.RuneSelf {
		n++
	}
	return n
}

// callsMax bounds a set of names, to about 2 MiB.
const callsMax = 1 << 17

// Calls is a set of names. The zero value is empty.
type Calls struct {
	// UTF8 says that all names have come from a client that used UTF-8, as its server did.
	UTF8 bool

	names map[Name]struct{}
	all   bool
}

// Add adds a name. With too many the set has all names, for good.
func (c *Calls) Add(name Name) {
	switch {
	case c.all:
	case name == AnyName || len(c.names) >= callsMax:
		c.names, c.all = nil, true
	case c.names == nil:
		c.names = map[Name]struct{}{name: {}}
	default:
		c.names[name] = struct{}{}
	}
}

// Has reports whether the set has a name of the catalog.
func (c *Calls) Has(name string) bool {
	key := NonASCII
	if c.UTF8 || IsASCII(name) {
		key = NameOf(name)
	}
	return c.has(key)
}

// Writes reports whether the set has a write to a table of the catalog.
func (c *Calls) Writes(table string) bool { return c.has(TargetOf(table, c.UTF8)) || c.has(AnyTarget) }

// ChangesSchema reports whether the set has a command that may fire an event trigger.
func (c *Calls) ChangesSchema() bool { return c.has(SchemaChange) }

func (c *Calls) has(key Name) bool {
	_, has := c.names[key]
	return has || c.all
}

// Len counts the names, unless the set has all.
func (c *Calls) Len() int { return len(c.names) }

// Retain removes the names that another set lacks.
func (c *Calls) Retain(other *Calls) {
	kept := map[Name]struct{}{} // a map does not shrink
	for name := range maps.Keys(c.names) {
		if _, has := other.names[name]; has || other.all || name == NonASCII || name == AnyTarget || name == SchemaChange {
			kept[name] = struct{}{}
		}
	}
	c.names = kept
}
