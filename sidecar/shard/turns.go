package shard

import (
	"context"
	"errors"
	"sync"
)

// errOvertaken ends the wait of a transfer for its clients, because an operator has asked for another one.
var errOvertaken = errors.New("another transfer goes first")

// turns lets one planned transfer of a shard at a time wait for the clients. Otherwise one would release those that
// another holds. The zero value is ready.
type turns struct {
	mu     sync.Mutex
	cancel context.CancelCauseFunc // of the transfer that has the turn; nil: none has
	freed  chan struct{}           // closed when the waiting ones are to look again
	urgent int                     // urgent transfers that wait
}

// take waits for the turn. An urgent transfer goes before the others, and ends the context of the one that has it.
func (q *turns) take(ctx context.Context, urgent bool) (turn context.Context, done func(), err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if urgent {
		q.urgent++
		defer func() { q.urgent--; q.wake() }()
	}
	for q.cancel != nil || !urgent && q.urgent > 0 {
		if urgent {
			q.cancel(errOvertaken)
		}
		if q.freed == nil {
			q.freed = make(chan struct{})
		}
		freed := q.freed
		q.mu.Unlock()
		select {
		case <-freed:
		case <-ctx.Done():
		}
		if q.mu.Lock(); ctx.Err() != nil {
			return nil, nil, ctx.Err()
		}
	}
	turn, q.cancel = context.WithCancelCause(ctx)
	return turn, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.cancel(nil)
		q.cancel = nil
		q.wake()
	}, nil
}

// wake has all waiting transfers look again. The caller holds mu.
func (q *turns) wake() {
	if q.freed != nil {
		close(q.freed)
		q.freed = nil
	}
}
