package capture

import (
	"slices"
	"sync"
)

// changeOverheadBytes is about what a change takes in the server's memory beyond its values.
const changeOverheadBytes = 128

// largeSet has the running transactions that have filled a block by themselves. A smaller one can be sent while it
// runs too, because the server's memory serves all transactions together.
type largeSet struct {
	mu   sync.Mutex
	xids []uint64
}

func (l *largeSet) add(xid uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.xids = append(l.xids, xid)
}

func (l *largeSet) remove(xid uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.xids = slices.DeleteFunc(l.xids, func(other uint64) bool { return other == xid })
}

// weigh counts a message of the present block.
func (d *decoder) weigh(r *running, messageBytes int) {
	if r.large || d.tx.replayed {
		return
	}
	if r.weight += messageBytes + changeOverheadBytes; r.weight >= blockBytes(d.fragmentBytesMax) {
		r.large = true
		d.blocks.large.add(d.tx.begin.Xid)
	}
}

// Large returns the ids of the large transactions whose end the stream has not received yet, in the order in which
// they became large. It may be called from any goroutine.
func (s *Stream) Large() []uint64 {
	large := &s.decoder.blocks.large
	large.mu.Lock()
	defer large.mu.Unlock()
	return slices.Clone(large.xids)
}
