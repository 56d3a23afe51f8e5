package sqltext

// EachWord calls f with each run of ASCII letters, digits and underscores, in quotes and comments
// too, and with the index at which it ends. The result is the same in all of PostgreSQL's encodings
// but those of clients that reuse ASCII bytes.
func EachWord(text []byte, f func(word []byte, end int)) {
	for i := 0; i < len(text); i++ {
		from := i
		for i < len(text) && text[i] < 0x80 && (isStart(text[i]) || isDigit(text[i])) {
			i++
		}
		if i > from {
			f(text[from:i], i)
		}
	}
}

// Identifiers returns those of a text, as the catalog would have them.
func Identifiers(text string) (all []string) {
	for _, t := range lex(text, false) {
		if t.identifier() {
			all = append(all, t.text)
		}
	}
	return all
}
