package pgwire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"

	"github.com/jackc/pgx/v5/pgproto3"
)

// HeaderBytes is the length of a message's type and length.
const HeaderBytes = 5

// MessageBytes returns the length of the message that begins with a header. A length that PostgreSQL would refuse counts as
// the nearest one that it accepts.
func MessageBytes(header []byte) int {
	return 1 + int(min(max(binary.BigEndian.Uint32(header[1:]), 4), 1<<31-2))
}

// WellFormed reports whether PostgreSQL accepts the length in a header.
func WellFormed(header []byte) bool {
	return int64(MessageBytes(header)) == 1+int64(binary.BigEndian.Uint32(header[1:]))
}

// The lengths up to which PostgreSQL reads a client's message: PQ_LARGE_MESSAGE_LIMIT and PQ_SMALL_MESSAGE_LIMIT.
const (
	largeMessageMax = 1<<30 - 2
	smallMessageMax = 10_000
)

// ServerAccepts is WellFormed for a client that has logged in. Its messages have lower limits.
func ServerAccepts(header []byte) bool {
	limit := largeMessageMax
	switch header[0] {
	case Close, Describe, Execute, Flush, Sync, Terminate, CopyDone, CopyFail:
		limit = smallMessageMax
	}
	return WellFormed(header) && MessageBytes(header)-1 <= limit
}

// ErrMalformed is the error for a message that breaks the protocol, or is longer than allowed.
var ErrMalformed = errors.New("malformed message")

// ReadMessage reads one message, and nothing after it.
func ReadMessage(r io.Reader, bytesMax int) (kind byte, body []byte, err error) {
	var head [HeaderBytes]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, nil, err
	}
	length := binary.BigEndian.Uint32(head[1:])
	if length < 4 || int64(length) > int64(bytesMax)+4 {
		return 0, nil, ErrMalformed
	}
	body = make([]byte, length-4)
	_, err = io.ReadFull(r, body)
	return head[0], body, err
}

// Frame returns a whole message.
func Frame(kind byte, body []byte) []byte {
	return append(AppendHeader(make([]byte, 0, HeaderBytes+len(body)), kind, len(body)), body...)
}

// AppendHeader appends the header of a message whose body has so many bytes.
func AppendHeader(out []byte, kind byte, bodyBytes int) []byte {
	return binary.BigEndian.AppendUint32(append(out, kind), uint32(4+bodyBytes))
}

// ErrorCode returns the SQLSTATE of an ErrorResponse.
func ErrorCode(body []byte) string {
	var m pgproto3.ErrorResponse
	if m.Decode(body) != nil {
		return ""
	}
	return m.Code
}

// TextRow decodes a row of texts; null is an empty one.
func TextRow(body []byte) ([]string, error) {
	if len(body) < 2 {
		return nil, ErrMalformed
	}
	row := make([]string, 0, 8)
	for b := body[2:]; len(b) > 0; {
		if len(b) < 4 {
			return nil, ErrMalformed
		}
		n := int(int32(binary.BigEndian.Uint32(b)))
		b = b[4:]
		if n = max(n, 0); n > len(b) {
			return nil, ErrMalformed
		}
		row = append(row, string(b[:n]))
		b = b[n:]
	}
	return row, nil
}

// Goodbye is the message by which a client ends its session.
var Goodbye = []byte{Terminate, 0, 0, 0, 4}

// KeepMessages returns those of some whole messages for which keep is true.
func KeepMessages(messages []byte, keep func(kind byte, body []byte) bool) (kept []byte) {
	for r := bytes.NewReader(messages); ; {
		kind, body, err := ReadMessage(r, r.Len())
		if err != nil {
			return kept
		}
		if keep(kind, body) {
			kept = append(kept, Frame(kind, body)...)
		}
	}
}
