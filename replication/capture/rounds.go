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
// network, gathering saves little of it, and is short. Where commits come further apart than
// the wait would last, little would gather, and there is no wait.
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
	proposed entry.LSN     // the end of the last batch
	last     time.Time     // when that was
	commits  uint64        // how many had been proposed by then
	gap      time.Duration // the usual time between two commits
	end      entry.LSN     // of the batch; 0: none is
	began    time.Time
	took     latencies
}

const (
	gatherMax      = 5 * time.Millisecond
	gatherDenseMax = time.Millisecond
	gatherPart     = 25            // divides the time that a confirmation takes at least
	gapMax         = 4 * gatherMax // a longer pause counts as this long, so that it is soon forgotten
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

// gather is called after a batch was proposed, with the end of its last commit and the number of all commits so far. It
// returns when the batch is confirmed, or when more should be read all the same.
func (r *rounds) gather(ctx context.Context, proposed entry.LSN, commits uint64) {
	r.mu.Lock()
	if proposed == r.proposed || proposed <= r.confirmed { // nothing new
		r.mu.Unlock()
		return
	}
	now := time.Now()
	part := min(r.took.floor()/gatherPart, gatherDenseMax)
	dense := now.Sub(r.last) < 2*part
	r.gap += (min(now.Sub(r.last)/time.Duration(max(1, commits-r.commits)), gapMax) - r.gap) / 8
	r.proposed, r.last, r.commits = proposed, now, commits
	if r.end == 0 {
		r.end, r.began = proposed, now
	}
	wait := time.Duration(r.took.excess() * float64(gatherMax))
	if wait < r.gap {
		wait = 0
	}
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
//
// That least is out of date when the route to the quorum has become longer. Waiting for processors varies from
// batch to batch, and a route does not. So the latencies of one steady second replace all earlier ones.
type latencies struct {
	usual         time.Duration
	least, before time.Duration // of the present period and the one before; 0: none
	period        time.Time     // beginning of the present one
	recent        summary
}

// summary sums up the latencies since a time.
type summary struct {
	since      time.Time
	least, sum time.Duration
	count      int
}

// isSteady reports whether their mean is hardly above their least.
func (s summary) isSteady() bool { return isNoise(s.sum/time.Duration(s.count)-s.least, s.least) }

// isNoise reports whether a latency varies by that much anyway.
func isNoise(excess, least time.Duration) bool { return excess < excessMin+least/8 }

const (
	leastPeriod    = 30 * time.Second
	excessMin      = time.Millisecond
	steadyFor      = time.Second
	steadyCountMin = 4 // latencies, of which fewer would be alike by chance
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

	if l.recent.count == 0 {
		l.recent = summary{since: now, least: took}
	}
	l.recent.least, l.recent.sum, l.recent.count = min(l.recent.least, took), l.recent.sum+took, l.recent.count+1
	if now.Sub(l.recent.since) >= steadyFor && l.recent.count >= steadyCountMin {
		if l.recent.isSteady() {
			l.period, l.before, l.least = now, 0, l.recent.least
		}
		l.recent = summary{}
	}
}

// excess returns how much of the usual latency is more than necessary, from 0 to 1; 0 if that
// is within what varies anyway.
func (l *latencies) excess() float64 {
	least := l.floor()
	excess := l.usual - least
	if isNoise(excess, least) {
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
