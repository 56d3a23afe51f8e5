package fixes

import (
	"slices"
	"strings"
)

// Fix is a kind with its arguments, in the order of Kind.Parameters.
type Fix struct {
	Kind Kind
	Args []string
}

// String returns the text for the usual installation.
func (f Fix) String() string { return f.Kind.Text(f.Args...) }

// Parameters names the arguments of a kind, each once.
func (k Kind) Parameters() (names []string) {
	for _, name, rest := cut(string(k)); name != ""; _, name, rest = cut(rest) {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// Text returns a fix of this kind as it travels, which is also how it is typed at the usual installation. An argument
// that is missing appears as its name in capitals, for the operator to fill in.
func (k Kind) Text(args ...string) string {
	names := k.Parameters()
	text, name, rest := cut(string(k))
	for name != "" {
		if i := slices.Index(names, name); i < len(args) {
			text += args[i]
		} else {
			text += strings.ToUpper(name)
		}
		var between string
		between, name, rest = cut(rest)
		text += between
	}
	return text
}

// cut splits a template at its first parameter. name is empty if there is none.
func cut(template string) (before, name, after string) {
	before, after, _ = strings.Cut(template, "{")
	name, after, _ = strings.Cut(after, "}")
	return before, name, after
}
