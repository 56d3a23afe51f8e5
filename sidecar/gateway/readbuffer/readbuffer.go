// Package readbuffer reads the streams of thousands of sessions, most of which are idle.
package readbuffer

import (
	"io"
	"sync"
	"sync/atomic"

	"quorate/sidecar/gateway/tracker"
)

const (
	// SmallBytes is the memory of each direction of an idle session.
	SmallBytes = 2 << 10
	// largeBytes is that while more arrives. It is a little below a power of two, so that what was read
	// still fits a buffer of that size as a message to another region.
	largeBytes = 2*tracker.WholeMax - 64
	// largeKeptMax is how many streams may keep a large buffer although it was not filled. That saves a busy
	// session a read for each answer, but an idle one would keep the memory for good.
	largeKeptMax = 256
)

var largeBuffers = sync.Pool{New: func() any { b := make([]byte, largeBytes); return &b }}

var largeInUse atomic.Int64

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
	case b.large != nil && len(b.rest) == 0 && (b.filled < SmallBytes || b.filled < largeBytes && largeInUse.Load() > largeKeptMax):
		b.Release()
	case b.large == nil && b.filled == SmallBytes:
		b.large = largeBuffers.Get().(*[]byte)
		largeInUse.Add(1)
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
		largeInUse.Add(-1)
		b.large = nil
	}
}
