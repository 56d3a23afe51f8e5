package walsend

import (
	"context"
	"errors"
	"sync"
	"time"

	"quorate/replication/feed"
)

const (
	// spansMax bounds the large transactions that are remembered until they are confirmed. Further ones count as one.
	spansMax = 10_000
	// completeWithin bounds the reading that is left when a stream ends.
	completeWithin = time.Minute
	// completeStep is after how many slots that reading confirms what it has reached.
	completeStep = 10_000
)

// progress turns what a consumer reports into confirmed positions.
type progress struct {
	confirm func(Position)

	mu          sync.Mutex
	confirmed   Position
	start       uint64 // the consumer asked for nothing up to this slot
	sent        uint64 // everything up to this slot is written, or being written
	flushed     uint64 // the consumer has everything up to this slot
	deltas      []loggedDelta
	deltasBytes int
	extents     []extent // that were read and are not confirmed, in order
}

// noteExtent remembers a large transaction before its commit is sent. A consumer may report the LSN of any change.
func (p *progress) noteExtent(s extent) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.extents) == spansMax {
		p.extents[spansMax-1].commit = s.commit
		return
	}
	p.extents = append(p.extents, s)
}

// note remembers a change of facts until its slot is confirmed.
func (p *progress) note(d loggedDelta) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.deltas = append(p.deltas, d)
	if p.deltasBytes += d.bytes; p.deltasBytes > deltasBytesMax {
		return errorf(codeLimitExceeded, "too many schema changes since position %s", End(p.confirmed.Slot)).
			hint("The consumer must report the position that it has flushed.")
	}
	return nil
}

func (p *progress) lastSent() uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.sent
}

func (p *progress) send(slot uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sent = max(p.sent, slot)
	p.settle()
}

// report takes the consumer's flush position, as far as it can have got there.
func (p *progress) report(flushed LSN) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.flushed = max(p.flushed, min(Through(flushed), max(p.sent, p.start)))
	p.settle()
}

func (p *progress) settle() {
	next := Position{Slot: min(p.flushed, p.sent), Facts: p.confirmed.Facts}
	for len(p.extents) > 0 && p.extents[0].commit <= next.Slot {
		p.extents = p.extents[1:]
	}
	if len(p.extents) > 0 {
		next.Slot = min(next.Slot, p.extents[0].first-1)
	}
	if next.Slot <= p.confirmed.Slot {
		return
	}
	for len(p.deltas) > 0 && p.deltas[0].at.tx.slot <= next.Slot {
		if next.Facts == p.confirmed.Facts {
			next.Facts = next.Facts.clone()
		}
		next.Facts.apply(p.deltas[0].delta)
		p.deltasBytes -= p.deltas[0].bytes
		p.deltas[0] = loggedDelta{}
		p.deltas = p.deltas[1:]
	}
	p.confirmed = next
	p.confirm(next)
}

// complete confirms what the consumer has reported and the stream had not reached when it ended. The facts of that
// position are only in the log, so it reads on although ctx has ended. No goroutine of the stream is left.
func (p *progress) complete(ctx context.Context, source feed.Source) error {
	if p.flushed <= p.sent {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), completeWithin)
	defer cancel()
	for to := p.confirmed.Slot; to < p.flushed; {
		to = min(to+completeStep, p.flushed)
		at, err := Advance(ctx, source, p.confirmed, to)
		if errors.Is(err, context.DeadlineExceeded) {
			return errorf(codeLimitExceeded, "the replication slot has reached only %s of the confirmed %s within %s", End(p.confirmed.Slot), End(p.flushed), completeWithin).
				hint("Start the stream again, and confirm the position again.")
		} else if err != nil {
			return err
		}
		if at.Slot > p.confirmed.Slot {
			p.confirmed = at
			p.confirm(at)
		}
	}
	return nil
}
