package pgwire

import (
	"maps"
	"slices"
	"strings"
)

// Setting returns the value that a start-up packet gives to a setting, whatever the case of its name.
// What the packet names itself comes after its options, as in PostgreSQL.
func Setting(parameters map[string]string, name string) (value string, ok bool) {
	for _, key := range slices.Sorted(maps.Keys(parameters)) {
		if strings.EqualFold(key, name) {
			return parameters[key], true
		}
	}
	return optionOf(parameters["options"], name)
}

// optionOf returns the value that the options of a start-up packet give to a setting.
func optionOf(options, name string) (value string, ok bool) {
	for _, setting := range ParseOptions(options) {
		if strings.EqualFold(setting[0], name) {
			value, ok = setting[1], true // the last one counts
		}
	}
	return value, ok
}

// ParseOptions returns the names and values in the options of a start-up packet. The server splits
// them the same way: a backslash makes the next character ordinary.
func ParseOptions(options string) (settings [][2]string) {
	var words []string
	var word strings.Builder
	begun := false
	for i := 0; i < len(options); i++ {
		c := options[i]
		switch {
		case strings.IndexByte(" \t\n\r\v\f", c) >= 0:
			if begun {
				words = append(words, word.String())
				word.Reset()
				begun = false
			}
			continue
		case c == '\\' && i+1 < len(options):
			i++
			c = options[i]
		}
		word.WriteByte(c)
		begun = true
	}
	if begun {
		words = append(words, word.String())
	}
	for i, w := range words {
		if flags, ok := strings.CutPrefix(w, "-"); ok { // those without a value may stand before another
			w = "-" + strings.TrimLeft(flags, "bEeFijlnOPsT")
		}
		switch {
		case w == "-c":
			if i+1 == len(words) {
				continue
			}
			w = words[i+1]
		case strings.HasPrefix(w, "-c"), strings.HasPrefix(w, "--"):
			w = w[2:]
		default:
			continue
		}
		if is, v, found := strings.Cut(w, "="); found {
			settings = append(settings, [2]string{strings.ReplaceAll(is, "-", "_"), v})
		}
	}
	return settings
}

// IsReplication reports whether a start-up packet asks for the replication protocol. PostgreSQL takes
// every unambiguous beginning of its words for false.
func IsReplication(parameters map[string]string) bool {
	value, asked := parameters["replication"]
	value = strings.ToLower(value)
	off := value != "" && (strings.HasPrefix("false", value) || strings.HasPrefix("no", value)) || value == "of" || value == "off" || value == "0"
	return asked && !off
}
