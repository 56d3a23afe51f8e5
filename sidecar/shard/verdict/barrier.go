package verdict

import (
	"context"
	"errors"
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
)

const (
	// roundsApart is the least time between two requests for a read index. A request does not wait
	// for the answer to the one before, because that would add a round trip to a failover.
	roundsApart = 2 * time.Millisecond
	// roundWithin bounds a round. Its callers then begin another.
	roundWithin = 10 * time.Second
)

// barrier finds out where a log ends now, and who leads there. Calls at about the same time share a round.
type barrier struct {
	log Log

	mu    sync.Mutex
	next  *round    // has not asked yet; nil: no call waits for one
	asked time.Time // when the last round did
}

type round struct {
	done chan struct{}
	end  logEnd
	err  error
}

// logEnd is a slot that is chosen here, at or above all that were acknowledged anywhere before the call.
type logEnd struct {
	slot   paxosgroup.Slot
	leader string // the region of the last effective opening up to there
}

// await tries until a leader is confirmed, or ctx ends.
func (b *barrier) await(ctx context.Context) (logEnd, error) {
	for {
		r := b.join()
		select {
		case <-r.done:
		case <-ctx.Done():
			return logEnd{}, context.Cause(ctx)
		}
		if !errors.Is(r.err, runner.ErrUnconfirmed) && !errors.Is(r.err, runner.ErrReadsBusy) && !errors.Is(r.err, context.DeadlineExceeded) {
			return r.end, r.err
		}
	}
}

// join returns a round that has yet to ask. The answer to an earlier question may be out of date.
func (b *barrier) join() *round {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next == nil {
		r := &round{done: make(chan struct{})}
		b.next = r
		time.AfterFunc(time.Until(b.asked.Add(roundsApart)), func() {
			b.mu.Lock()
			b.next, b.asked = nil, time.Now()
			b.mu.Unlock()
			r.end, r.err = b.ask()
			close(r.done)
		})
	}
	return b.next
}

func (b *barrier) ask() (logEnd, error) {
	ctx, cancel := context.WithTimeout(context.Background(), roundWithin)
	defer cancel()
	index, err := b.log.ReadIndex(ctx)
	if err != nil {
		return logEnd{}, err
	}
	for chosen, moved := b.log.Chosen(); chosen < index; chosen, moved = b.log.Chosen() {
		select {
		case <-moved:
		case <-ctx.Done():
			return logEnd{}, ctx.Err()
		}
	}
	at, err := b.log.BaseAt(index)
	if errors.Is(err, runner.ErrCompacted) {
		err = errTruncated
	}
	return logEnd{slot: index, leader: at.Judge.Region}, err
}
