package prefetch

import "sync"

// sessionsMax is the number of reads that can be under way at once.
const sessionsMax = 16

// sessions is the budget of this process, which serves one server.
var sessions budget

// budget divides the sessions evenly among the Readers that want some.
type budget struct {
	mu    sync.Mutex
	taken map[*Reader]int // 0: it has been refused its first one
	sum   int
}

func (b *budget) share() int { return max(sessionsMax/max(len(b.taken), 1), 1) }

// take gives a Reader a further session, unless it has so many, or its share.
func (b *budget) take(r *Reader, most int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.taken == nil {
		b.taken = make(map[*Reader]int)
	}
	has := b.taken[r]
	b.taken[r] = has
	if b.sum >= sessionsMax || has >= min(most, b.share()) {
		return false
	}
	b.taken[r]++
	b.sum++
	return true
}

// giveBack ends a session's use of the budget.
func (b *budget) giveBack(r *Reader) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.release(r)
}

// giveBackSurplus is giveBack if the Reader has more sessions than most, or than its share.
func (b *budget) giveBackSurplus(r *Reader, most int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	surplus := b.taken[r] > min(most, b.share())
	if surplus {
		b.release(r)
	}
	return surplus
}

func (b *budget) release(r *Reader) {
	b.sum--
	if b.taken[r]--; b.taken[r] == 0 {
		delete(b.taken, r)
	}
}

// forget takes back the claim of a Reader that has no session and wants none any more.
func (b *budget) forget(r *Reader) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.taken[r] == 0 {
		delete(b.taken, r)
	}
}
