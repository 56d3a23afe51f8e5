// Package contact bounds the age of the commits that a region has missed while it was out of touch with a leader.
//
// A region dates an entry by when it learns that the entry is chosen. That is too late for the entries that were chosen
// while it knew no leader, or while its process did not run. The first messages after such a gap do not help, because
// they may have waited in a socket. So the region asks for a read index, which takes a round trip. Until it has the
// answer and has applied that slot, its data counts as being as old as the gap. A region that stays in touch asks nothing.
package contact

import (
	"context"
	"math"
	"sync"
	"time"

	"quorate/paxosgroup"
	"quorate/tick"
)

// Unknown is the age of commits that may be arbitrarily old.
const Unknown time.Duration = math.MaxInt64

// pauseMin is how long the process must not have run for that to be a gap.
const pauseMin = 3 * tick.Idle

// Group is the consensus group of a log.
type Group interface {
	Status() paxosgroup.Status
	StatusChanged() <-chan struct{}
	ReadIndex(context.Context) (paxosgroup.Slot, error)
}

// Tracker records the gaps of all logs of a process.
type Tracker struct {
	now func() paxosgroup.Instant

	mu   sync.Mutex
	ran  paxosgroup.Instant // when the process was last seen to run
	logs []*Log
}

// NewTracker returns a Tracker that reads the given clock, which is that of the groups.
func NewTracker(now func() paxosgroup.Instant) *Tracker { return &Tracker{now: now, ran: now()} }

// WatchPauses opens a gap in every log after each pause of the process, until ctx ends. A group cannot do that, because
// it may receive its leader's waiting messages before it looks at the clock.
func (t *Tracker) WatchPauses(ctx context.Context) error {
	for tick.Wait(ctx, tick.Idle) == nil {
		t.noteRunning()
	}
	return nil
}

func (t *Tracker) noteRunning() {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	if now.Sub(t.ran) > pauseMin {
		for _, l := range t.logs {
			l.open(t.ran)
			select {
			case l.paused <- struct{}{}:
			default:
			}
		}
	}
	t.ran = now
}

// Log is the latest gap of one log. The Tracker's mutex guards its fields.
type Log struct {
	tracker *Tracker
	paused  chan struct{} // has a token after a pause of the process

	began   paxosgroup.Instant // 0: unknown
	noticed paxosgroup.Instant // only a read index that was asked for since then closes the gap
	closed  bool
	last    paxosgroup.Slot // of a closed gap: no later slot was chosen during it
	earlier paxosgroup.Slot // the same for the gap before, whose beginning is forgotten
}

// Add returns the record of a log with which the region is not in touch yet, and whose entries have at most the given age.
func (t *Tracker) Add(age time.Duration) *Log {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := &Log{tracker: t, paused: make(chan struct{}, 1)}
	if age != Unknown {
		l.began = t.now().Add(-age)
	}
	t.logs = append(t.logs, l)
	return l
}

// MissedAge returns how old the commits may be that were chosen during a gap and follow the slot applied.
func (l *Log) MissedAge(applied paxosgroup.Slot) time.Duration {
	t := l.tracker
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	unwatched := now.Sub(t.ran) // A pause may have just ended.
	switch {
	case l.closed && applied >= l.last:
		return unwatched
	case l.began == 0 || applied < l.earlier:
		return Unknown
	}
	return max(unwatched, now.Sub(l.began))
}

// Follow opens a gap whenever the group loses its leader, and closes it when there is one again, until ctx ends.
func (l *Log) Follow(ctx context.Context, group Group) error {
	for ctx.Err() == nil {
		changed := group.StatusChanged()
		if !l.observe(group.Status()) {
			select {
			case <-ctx.Done():
			case <-changed:
			case <-l.paused:
			}
			continue
		}
		asked := l.tracker.now()
		if index, err := group.ReadIndex(ctx); err == nil {
			l.close(asked, index)
			continue
		}
		select { // The gap stays open, and HEALTH says why no leader answers.
		case <-ctx.Done():
		case <-changed:
		case <-tick.After(tick.Idle):
		}
	}
	return nil
}

// observe takes in the group's status, and reports whether a leader can be asked to close a gap.
func (l *Log) observe(st paxosgroup.Status) bool {
	l.tracker.mu.Lock()
	defer l.tracker.mu.Unlock()
	if st.Leader == 0 {
		l.open(st.LeaderLastKnown)
	}
	return st.Leader != 0 && !l.closed
}

// open records that the region has been out of touch since an instant. The caller holds the Tracker's mutex.
func (l *Log) open(since paxosgroup.Instant) {
	if l.closed {
		l.began, l.earlier, l.closed = since, l.last, false
	}
	l.noticed = l.tracker.now()
}

func (l *Log) close(asked paxosgroup.Instant, index paxosgroup.Slot) {
	l.tracker.mu.Lock()
	defer l.tracker.mu.Unlock()
	if asked >= l.noticed {
		l.closed, l.last = true, index
	}
}
