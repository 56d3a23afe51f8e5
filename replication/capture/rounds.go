package capture

import (
	"context"
	"sync"
	"time"

	"quorate/replication/entry"
)

// rounds decides how long a stream gathers commits while earlier ones are unconfirmed.
//
// Each batch of commits costs all regions the same few messages, flushes and
// wake-ups, however many there are. Where processors or disks are busy, commits wait for
// those, and larger batches release all of them sooner. So commits are gathered while
// confirmations take more time than they need, and never longer than the earlier commits are
// unconfirmed: one that comes alone is not held back. Where most of that time goes into the
// network, gathering saves little of it, and is short.
//
// Where batches follow each other closely, they are also gathered for a small part of the time
// that a confirmation takes anyway. Fewer batches leave more of the processors to the clients.
// Beyond a millisecond that saves little more, and every commit would pay for it.
type rounds struct {
	mu        sync.Mutex
	confirmed entry.LSN
	awaited   entry.LSN     // done is signalled when everything up to here is confirmed; 0: nobody waits
	done      chan struct{} // capacity 1

	// One batch at a time is measured, from when it was proposed.
	proposed entry.LSN // the end of the last batch
	last     time.Time // when that was
	end      entry.LSN // of the batch; 0: none is
	began    time.Time
	took     latencies
}

const (
	gatherMax      = 5 * time.Millisecond
	gatherDenseMax = time.Millisecond
	gatherPart     = 25 // divides the time that a confirmation takes at least
)

// confirm takes note of a confirmation.
func (r *rounds) confirm(lsn entry.LSN, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.confirmed = max(r.confirmed, lsn)
	if r.end != 0 && r.confirmed >= r.end {
		r.took.add(now, now.Sub(r.began))
		r.end = 0
	}
	if r.awaited != 0 && r.confirmed >= r.awaited {
		r.awaited = 0
		r.done <- struct{}{}
	}
}

// gather is called after a batch was proposed, whose last commit ends at a position. It
// returns when that is confirmed, or when more should be read all the same.
func (r *rounds) gather(ctx context.Context, proposed entry.LSN) {
	r.mu.Lock()
	if proposed == r.proposed || proposed <= r.confirmed { // nothing new
		r.mu.Unlock()
		return
	}
	now := time.Now()
	part := min(r.took.floor()/gatherPart, gatherDenseMax)
	dense := now.Sub(r.last) < 2*part
	r.proposed, r.last = proposed, now
	if r.end == 0 {
		r.end, r.began = proposed, now
	}
	wait := time.Duration(r.took.excess() * float64(gatherMax))
	if dense {
		wait = max(wait, part)
	}
	if wait <= 0 {
		r.mu.Unlock()
		return
	}
	r.awaited = proposed
	r.mu.Unlock()
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-r.done:
		return
	case <-timer.C:
	case <-ctx.Done():
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.awaited == 0 {
		<-r.done // it was confirmed in the last moment
	}
	r.awaited = 0
}

// latencies compares the usual latency with the least of the last half minute or so, which
// is about what network and disks take by themselves.
type latencies struct {
	usual         time.Duration
	least, before time.Duration // of the present period and the one before; 0: none
	period        time.Time     // beginning of the present one
}

const (
	leastPeriod = 30 * time.Second
	excessMin   = time.Millisecond
)

func (l *latencies) add(now time.Time, took time.Duration) {
	if now.Sub(l.period) >= leastPeriod {
		l.period, l.before, l.least = now, l.least, 0
	}
	if l.least == 0 || took < l.least {
		l.least = took
	}
	if l.usual == 0 {
		l.usual = took
	}
	l.usual += (took - l.usual) / 8
}

// excess returns how much of the usual latency is more than necessary, from 0 to 1; 0 if that
// is within what varies anyway.
func (l *latencies) excess() float64 {
	least := l.floor()
	excess := l.usual - least
	if excess < excessMin+least/8 {
		return 0
	}
	return float64(excess) / float64(l.usual)
}

// floor returns about what network and disks take by themselves.
func (l *latencies) floor() time.Duration {
	if l.before != 0 {
		return min(l.least, l.before)
	}
	return l.least
}
