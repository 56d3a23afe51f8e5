package gateway

import (
	"encoding/binary"
	"errors"
	"io"
	"sync"

	"quorate/sidecar/gateway/tracker"
)

// headerBytes is the length of a message's type and length.
const headerBytes = 5

// Types of messages, from the client or from the server.
const (
	terminate     = 'X'
	readyForQuery = 'Z'
	errorResponse = 'E'
	dataRow       = 'D'
	statusReport  = 'S'
	notification  = 'A'
)

var errFrame = errors.New("malformed message")

// readMessage reads one message, and nothing after it.
func readMessage(r io.Reader, bytesMax int) (kind byte, body []byte, err error) {
	var head [headerBytes]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, nil, err
	}
	length := binary.BigEndian.Uint32(head[1:])
	if length < 4 || int64(length) > int64(bytesMax)+4 {
		return 0, nil, errFrame
	}
	body = make([]byte, length-4)
	_, err = io.ReadFull(r, body)
	return head[0], body, err
}

const (
	smallBytes = 2 << 10              // of each direction of an idle session
	largeBytes = 2 * tracker.WholeMax // while more arrives
)

var largeBuffers = sync.Pool{New: func() any { b := make([]byte, largeBytes); return &b }}

// buffer reads a stream into little memory while little arrives.
type buffer struct {
	small  [smallBytes]byte
	large  *[]byte // nil: not in use
	filled int     // by the last read
	rest   []byte  // of the last result, which the next read returns again
	whole  bool    // rest is all that the next read returns
}

// read reads what is there. The result is valid until the next call.
func (b *buffer) read(r io.Reader) ([]byte, error) {
	switch {
	case b.large != nil && b.filled < smallBytes && len(b.rest) == 0:
		b.release()
	case b.large == nil && b.filled == smallBytes:
		b.large = largeBuffers.Get().(*[]byte)
	}
	into := b.bytes()
	kept := copy(into, b.rest)
	if b.whole {
		b.filled, b.rest, b.whole = kept, nil, false
		return into[:kept], nil
	}
	n, err := r.Read(into[kept:])
	b.filled, b.rest = kept+n, nil
	return into[:b.filled], err
}

// again has the next read return only the end of the last result.
func (b *buffer) again() { b.whole = true }

func (b *buffer) bytes() []byte {
	if b.large != nil {
		return *b.large
	}
	return b.small[:]
}

// keep has the next read return the end of the last result again, before what is new.
// Until then the result stays as it is.
func (b *buffer) keep(rest []byte) { b.rest = rest }

func (b *buffer) release() {
	if b.large != nil {
		largeBuffers.Put(b.large)
		b.large = nil
	}
}
