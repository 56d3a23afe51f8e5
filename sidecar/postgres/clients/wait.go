package clients

import (
	"context"
	"fmt"
	"strings"
	"time"

	"quorate/replication/catalog"
)

// ListOpen lists the open transactions that a transfer would end: those of some server processes, and those
// of direct connections. The oldest comes first.
type ListOpen = func(ctx context.Context, processes []uint32) ([]catalog.OpenTransaction, error)

// Wait is how one transfer of leadership waits for open transactions, in all its attempts.
type Wait struct {
	List         ListOpen
	Begun, Until time.Time
	PauseMax     time.Duration // for which new transactions may be held, once
	Paused       bool          // they have been
}

// gapMin is how long a transfer looks for a gap before it pauses, if it has the time.
const gapMin = 10 * time.Second

// PauseFor returns for how long new transactions may be held from now on, if the oldest open one has this age. It is zero while a gap
// may still come, and if that transaction has already lasted longer than a pause could.
//
// The search for a gap takes as long as the pause may, so that a BEGIN which was forgotten before the transfer never causes one.
func (w *Wait) PauseFor(now time.Time, oldest time.Duration) time.Duration {
	limit := min(w.PauseMax, w.Until.Sub(now))
	if w.Paused || oldest > limit || now.Sub(w.Begun) < min(max(w.PauseMax, gapMin), w.Until.Sub(w.Begun)/3) {
		return 0
	}
	return limit
}

// namedMax is how many transactions an error names.
const namedMax = 10

// StillOpen returns the error of a transfer that gives up because of these transactions.
func StillOpen(open []catalog.OpenTransaction) error {
	var names []string
	for _, o := range open[:min(len(open), namedMax)] {
		names = append(names, o.String())
	}
	if len(open) > namedMax {
		names = append(names, fmt.Sprintf("and %d more", len(open)-namedMax))
	}
	return fmt.Errorf("transactions did not end in time: %s", strings.Join(names, ", "))
}
