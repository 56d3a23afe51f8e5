// Package turns decides in which order sessions go to the next leader. Sessions whose clients wait and idle sessions have
// a lane each, so no number of idle ones can delay a client that waits. A session changes lanes at its client's next request.
package turns

import (
	"context"
	"time"
)

// Config says how many sessions have their turn at a time.
type Config struct {
	Waiting int // of those whose clients wait; 0: all
	Idle    int
	// Rest is how long a place stays empty after the turn of an idle session.
	Rest time.Duration
	// Within bounds the wait for a turn, from when the client waits. Until then there is no bound: each turn has one.
	Within time.Duration
}

// Queue has both lanes. Each serves in the order of arrival.
type Queue struct {
	cfg           Config
	waiting, idle chan struct{} // hold a token for each turn
}

// New returns a Queue in which nobody has a turn.
func New(cfg Config) *Queue {
	return &Queue{cfg: cfg, waiting: make(chan struct{}, cfg.Waiting), idle: make(chan struct{}, cfg.Idle)}
}

// Await returns when it is a session's turn, which lasts until the caller calls end. waits is closed when the client waits.
// ok is false if ctx has ended first, stay was closed, or the client has waited too long.
func (q *Queue) Await(ctx context.Context, waits, stay <-chan struct{}) (end func(), ok bool) {
	if !isClosed(waits) && !isClosed(stay) {
		select {
		case q.idle <- struct{}{}:
			return func() { time.AfterFunc(q.cfg.Rest, func() { <-q.idle }) }, true
		case <-waits:
		case <-stay:
		case <-ctx.Done():
		}
	}
	if isClosed(stay) || ctx.Err() != nil {
		return nil, false
	}
	if q.cfg.Waiting == 0 {
		return func() {}, true
	}
	select {
	case q.waiting <- struct{}{}:
		return func() { <-q.waiting }, true
	case <-stay:
	case <-ctx.Done():
	case <-time.After(q.cfg.Within):
	}
	return nil, false
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
