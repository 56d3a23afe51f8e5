package fixes

import (
	"slices"
	"strings"
)

// argumentBytesMax bounds the search for the end of an argument. It is the length of the longest path.
const argumentBytesMax = 4096

// Leading returns the fix with which a text begins, and what follows it.
func Leading(text string) (f Fix, rest string, ok bool) { return read(all, text) }

// Replace returns a text in which each fix is as show prints it.
func Replace(text string, show func(Fix) string) string {
	var b strings.Builder
	for kinds := all; text != ""; kinds = anywhere {
		if f, rest, ok := read(kinds, text); ok {
			b.WriteString(show(f))
			text = rest
			continue
		}
		skipped := max(nameLength(text), 1)
		b.WriteString(text[:skipped])
		text = text[skipped:]
	}
	return b.String()
}

// read is Leading for some kinds.
func read(kinds []Kind, text string) (f Fix, rest string, ok bool) {
	for _, k := range kinds {
		if text == "" || k[0] != text[0] {
			continue
		}
		if args, rest, ok := match(string(k), text, nil, nil); ok {
			return Fix{k, args}, rest, true
		}
	}
	return Fix{}, "", false
}

// match reads the beginning of a text by a template. names and args are the parameters that were read before it.
//
// An argument is the shortest part of a line with which the remainder fits. At the end of a template it is one word,
// or the rest of the line if it is a comment.
func match(template, text string, names, args []string) (found []string, rest string, ok bool) {
	before, name, after := cut(template)
	if text, ok = strings.CutPrefix(text, before); !ok {
		return nil, "", false
	}
	if name == "" {
		return args, text, nameLength(text) == 0 // quorate@shop is another unit than quorate
	}
	if i := slices.Index(names, name); i >= 0 {
		if text, ok = strings.CutPrefix(text, args[i]); !ok {
			return nil, "", false
		}
		return match(after, text, names, args)
	}
	line, _, _ := strings.Cut(text[:min(len(text), argumentBytesMax)], "\n")
	if after == "" {
		if !strings.HasSuffix(before, "# ") {
			line, _, _ = strings.Cut(line, " ")
		}
		return append(args, line), text[len(line):], line != ""
	}
	for end := 1; end <= len(line); end++ {
		if end == len(text) || text[end] != after[0] {
			continue
		}
		if found, rest, ok = match(after, text[end:], append(names, name), append(args, line[:end])); ok {
			return found, rest, true
		}
	}
	return nil, "", false
}

// nameLength returns the length of the name of a program or a unit with which a text begins.
func nameLength(text string) (n int) {
	for ; n < len(text); n++ {
		if c := text[n]; !('a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '_' || c == '-' || c == '@') {
			break
		}
	}
	return n
}
