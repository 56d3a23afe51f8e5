package pgwire

import "bytes"

// Field returns a field of a notice or an error, whose end may be missing; nil: it has none.
func Field(body []byte, kind byte) []byte {
	for {
		one, rest, whole := bytes.Cut(body, []byte{0})
		if !whole || len(one) == 0 {
			return nil
		}
		if one[0] == kind {
			return one[1:]
		}
		body = rest
	}
}
