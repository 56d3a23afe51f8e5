package sqltext

// Literal returns a string constant whose value is s, with or without standard_conforming_strings.
// It is not for replication commands, whose grammar has no escapes.
func Literal(s string) string { return string(AppendLiteral(nil, s)) }

// AppendLiteral appends what Literal returns. dst must not end in a word or a quote.
func AppendLiteral[Text string | []byte](dst []byte, value Text) []byte {
	for i := range len(value) {
		if value[i] == '\\' {
			dst = append(dst, 'E')
			break
		}
	}
	dst = append(dst, '\'')
	for i := range len(value) {
		if value[i] == '\'' || value[i] == '\\' {
			dst = append(dst, value[i])
		}
		dst = append(dst, value[i])
	}
	return append(dst, '\'')
}
