package results

import (
	"bytes"
	"encoding/binary"

	"quorate/sidecar/pgwire"
)

// stream divides the bytes of one direction into the heads of messages, and the rest of their bodies.
type stream struct {
	begun []byte // a head of which more must arrive
	left  int    // bytes of the current message that follow its head
}

// join returns the next bytes, after those that next has kept.
func (s *stream) join(b []byte) []byte {
	if len(s.begun) > 0 {
		b, s.begun = append(s.begun, b...), nil
	}
	return b
}

// body returns how many of the next bytes follow the head of the current message.
func (s *stream) body(b []byte) int {
	n := min(s.left, len(b))
	s.left -= n
	return n
}

// next returns the head of the message with which b begins: all of it that has arrived, if that is the whole message
// or as much as is wanted of its kind. Otherwise it keeps b for join, and returns nil.
func (s *stream) next(b []byte, wanted func(kind byte) int) (head []byte, whole bool) {
	if len(b) >= pgwire.HeaderBytes {
		size := int(min(max(binary.BigEndian.Uint32(b[1:]), 4), 1<<31-2)) + 1
		if n := min(size, len(b)); n == size || n >= wanted(b[0]) {
			s.left = size - n
			return b[:n], n == size
		}
	}
	s.begun = bytes.Clone(b)
	return nil, false
}
