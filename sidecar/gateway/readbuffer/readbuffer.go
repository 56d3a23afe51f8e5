// Package readbuffer reads the streams of thousands of sessions, most of which are idle.
package readbuffer

import (
	"io"
	"sync"

	"quorate/sidecar/gateway/tracker"
)

const (
	// SmallBytes is the memory of each direction of an idle session.
	SmallBytes = 2 << 10
	largeBytes = 2 * tracker.WholeMax // while more arrives
)

var largeBuffers = sync.Pool{New: func() any { b := make([]byte, largeBytes); return &b }}

// Buffer reads a stream into little memory while little arrives.
type Buffer struct {
	small  [SmallBytes]byte
	large  *[]byte // nil: not in use
	filled int     // by the last read
	rest   []byte  // of the last result, which the next read returns again
	whole  bool    // rest is all that the next read returns
}

// Read reads what is there. The result is valid until the next call.
func (b *Buffer) Read(r io.Reader) ([]byte, error) {
	switch {
	case b.large != nil && b.filled < SmallBytes && len(b.rest) == 0:
		b.Release()
	case b.large == nil && b.filled == SmallBytes:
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

// Again has the next read return only the end of the last result.
func (b *Buffer) Again() { b.whole = true }

func (b *Buffer) bytes() []byte {
	if b.large != nil {
		return *b.large
	}
	return b.small[:]
}

// Keep has the next read return the end of the last result again, before what is new.
// Until then the result stays as it is.
func (b *Buffer) Keep(rest []byte) { b.rest = rest }

// Release gives up the memory that is needed only while much arrives.
func (b *Buffer) Release() {
	if b.large != nil {
		largeBuffers.Put(b.large)
		b.large = nil
	}
}
