package earlycommit

import (
	"context"
	"errors"
	"slices"
	"time"

	"quorate/replication/entry"
	"quorate/sidecar/checks/doubt"
)

const (
	holdMax = 30 * time.Second
	// cancelledMax is how long a wait goes on after its client has cancelled.
	cancelledMax = time.Second
)

// Why a wait has failed, in words for the client.
var (
	errTimeout   = errors.New("no majority answered within " + holdMax.String())
	errCancelled = errors.New("its wait for a majority was cancelled")
	errLost      = errors.New("the region has lost its leadership or its server")
)

// Waiter waits for the early commits that one session of the server may have seen. It is not safe for
// concurrent use.
type Waiter struct {
	keeper  *Keeper
	process uint32
	clean   state // in which the session has nothing to wait for
	view    doubt.View
}

// Waiter returns that of a session which has read nothing yet.
func (k *Keeper) Waiter(process uint32) *Waiter {
	return &Waiter{keeper: k, process: process, clean: k.load() &^ holding, view: k.doubt.View()}
}

// Due reports whether what has arrived from the session by now may tell of commits that can still be lost.
func (w *Waiter) Due() bool { return w.keeper.load() != w.clean || w.view.Doubtful() }

// Discarded reports whether the session may have seen commits that were undone, so that every wait fails.
func (w *Waiter) Discarded() bool { return w.view.Discarded() }

// Await returns when it cannot any more.
func (w *Waiter) Await(ctx context.Context) error {
	if w.view.Doubtful() {
		if err := w.awaitDoubt(ctx); err != nil {
			return err
		}
	}
	if w.keeper.load() == w.clean {
		return nil
	}
	return w.awaitRound(ctx)
}

func (w *Waiter) awaitDoubt(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, holdMax, errTimeout)
	defer cancel()
	err := w.view.Await(ctx)
	if err != nil && !errors.Is(err, errTimeout) {
		return errLost
	}
	return err
}

func (w *Waiter) awaitRound(ctx context.Context) error {
	timeout := time.NewTimer(holdMax)
	defer timeout.Stop()
	r, cancelled := w.keeper.join(w)
	defer w.keeper.leave(w.process)
	for late := errTimeout; ; {
		select {
		case <-r.done:
			if r.err != nil || slices.Contains(r.gone, w.process) || w.Discarded() {
				return errLost
			}
			w.clean = r.epoch
			return nil
		case <-cancelled:
			cancelled, late = nil, errCancelled
			timeout.Reset(cancelledMax)
		case <-timeout.C:
			return late
		case <-ctx.Done():
			return errLost
		}
	}
}

// round is one wait for all that the server has committed, shared by the sessions that joined before it began.
type round struct {
	members []Waiter
	end     entry.LSN // of the WAL

	done  chan struct{} // closed when the fields below are set
	epoch state
	gone  []uint32 // processes that ended before it could be ruled out that their commits were undone
	err   error
}

func (r *round) finish(err error) {
	r.err = err
	close(r.done)
}

// succeeded reports whether a round, which may be nil, has ended well.
func (r *round) succeeded() bool {
	if r == nil {
		return false
	}
	select {
	case <-r.done:
		return r.err == nil
	default:
		return false
	}
}

// join returns the next round, and a channel that is closed if the client cancels. w is nil for the Keeper's own.
func (k *Keeper) join(w *Waiter) (r *round, cancelled chan struct{}) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.next == nil {
		k.next = &round{done: make(chan struct{})}
		k.signal()
	}
	if w != nil {
		cancelled = make(chan struct{})
		k.next.members, k.waiting[w.process] = append(k.next.members, *w), cancelled
	}
	return k.next, cancelled
}

func (k *Keeper) leave(process uint32) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.waiting, process)
}

// take returns the next round, which nobody joins any more; nil: nobody waits.
func (k *Keeper) take() (r *round) {
	k.mu.Lock()
	defer k.mu.Unlock()
	r, k.next = k.next, nil
	return r
}

// Cancel says that the client of a process has asked to cancel. If it waits here, the server has nothing to cancel.
func (k *Keeper) Cancel(process uint32) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if cancelled := k.waiting[process]; cancelled != nil {
		close(cancelled)
		delete(k.waiting, process)
	}
}
