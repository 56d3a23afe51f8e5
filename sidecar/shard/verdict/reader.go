package verdict

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
)

const (
	// searchSlotsMax and searchBytesMax bound what one call searches in a log.
	searchSlotsMax = 1 << 17
	searchBytesMax = 256 << 20

	// stretchSlots is the size of the stretches in which a log is read. They begin at its multiples,
	// so that calls with different marks need the same ones.
	stretchSlots = 64
	readBytes    = 256 << 10

	// Stretches are kept for stretchesKeptFor, and no more than stretchesMax of them.
	stretchesKeptFor = 30 * time.Second
	stretchesMax     = 2 * searchSlotsMax / stretchSlots
)

// reader reads one log for all calls.
type reader struct {
	log     Log
	barrier barrier

	mu        sync.Mutex
	stretches map[span]func() (*stretch, error) // each function reads once; nil: none is kept
}

// span is the slots from first to last.
type span struct{ first, last paxosgroup.Slot }

// excerpt is the part of a stretch after a slot.
type excerpt struct {
	*stretch
	after paxosgroup.Slot
}

func newReader(log Log) *reader { return &reader{log: log, barrier: barrier{log: log}} }

// between returns the slots after from and up to end, which are chosen.
func (r *reader) between(ctx context.Context, from, end paxosgroup.Slot) (found []excerpt, _ error) {
	base := r.log.Status().Base
	switch {
	case from < base:
		return nil, errTruncated
	case end > from+searchSlotsMax:
		return nil, errTooOld
	}
	for size := 0; end > from; {
		if size > searchBytesMax {
			return nil, errTooOld
		}
		if ctx.Err() != nil {
			return nil, fmt.Errorf("the log was not searched in time: %w", context.Cause(ctx))
		}
		s := span{first: max(end-end%stretchSlots, base+1), last: end}
		p, err := r.stretch(s)
		switch {
		case errors.Is(err, runner.ErrCompacted):
			return nil, errTruncated
		case err != nil:
			return nil, fmt.Errorf("the log cannot be read: %w", err)
		case p.placed > from:
			return nil, errPlacement
		}
		found, size, end = append(found, excerpt{p, from}), size+p.bytes, s.first-1
	}
	return found, nil
}

// stretch reads a span, unless another call has or does.
func (r *reader) stretch(s span) (*stretch, error) {
	r.mu.Lock()
	if r.stretches == nil {
		r.stretches = map[span]func() (*stretch, error){}
		time.AfterFunc(stretchesKeptFor, r.forget)
	}
	read := r.stretches[s]
	if read == nil {
		if len(r.stretches) >= stretchesMax {
			clear(r.stretches)
		}
		read = sync.OnceValues(func() (*stretch, error) { return readStretch(r.log, s) })
		r.stretches[s] = read
	}
	r.mu.Unlock()
	return read()
}

func (r *reader) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stretches = nil
}
