package pgwire

import "bytes"

// Stream divides the bytes of one direction, which arrive in pieces of any size, into the heads of messages and the rest of
// their bodies. The zero value is between two messages.
type Stream struct {
	begun []byte // a head of which more must arrive
	left  int    // bytes of the current message that follow its head
}

// Join returns the next bytes, after those that Next has kept.
func (s *Stream) Join(b []byte) []byte {
	if len(s.begun) > 0 {
		b, s.begun = append(s.begun, b...), nil
	}
	return b
}

// Body returns how many of the next bytes follow the head of the current message.
func (s *Stream) Body(b []byte) int {
	n := min(s.left, len(b))
	s.left -= n
	return n
}

// Next returns the head of the message with which b begins: all of it that has arrived, if that is the whole message
// or as much as is wanted of its kind. Otherwise it keeps b for Join, and returns nil.
func (s *Stream) Next(b []byte, wanted func(kind byte) int) (head []byte, whole bool) {
	if len(b) >= HeaderBytes {
		size := MessageBytes(b)
		if n := min(size, len(b)); n == size || n >= wanted(b[0]) {
			s.left = size - n
			return b[:n], n == size
		}
	}
	s.begun = bytes.Clone(b)
	return nil, false
}

// Keeps reports whether Next has kept bytes for Join.
func (s *Stream) Keeps() bool { return len(s.begun) > 0 }
