package health

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// A region that waits in the middle of a change of role looks well, and takes no writes. So each such procedure runs
// under a Watch, and names each of its waits with WaitFor. HEALTH shows a wait that lasts, and a wait fails at its limit.
// The procedure is then repeated from its beginning, so no wait is ever skipped.

// Procedure is what a region is doing while it waits. Its value completes "this region".
type Procedure string

// The procedures.
const (
	Start     Procedure = "is starting"
	Promotion Procedure = "was elected"
	Demotion  Procedure = "is becoming a follower"
	Vetting   Procedure = "holds commits back"
)

const (
	// waitReported is how long a wait may last before HEALTH shows it.
	waitReported = 5 * time.Second
	// doublingsMax bounds how often the limit of a wait doubles. It does after each failure, because some
	// work begins again with each attempt, and would never end if it needed more than its limit.
	doublingsMax = 6
)

// watch is one run of a procedure. The Board's lock guards it.
type watch struct {
	board     *Board
	procedure Procedure
	cancel    context.CancelCauseFunc

	what  string // empty: HEALTH has another problem for this wait
	since time.Time
	limit *time.Timer // nil: the wait has a limit of its own
}

type watchKey struct{}

// overdueError ends a wait at its limit.
type overdueError struct {
	what  string
	limit time.Duration
}

func (e *overdueError) Error() string {
	return fmt.Sprintf("gave up after waiting %v for %s", e.limit, e.what)
}
func (e *overdueError) Unwrap() error { return context.DeadlineExceeded }

// Watch runs a procedure. If one of its waits has reached its limit, the error says so, and is a context.DeadlineExceeded.
func (b *Board) Watch(ctx context.Context, p Procedure, run func(context.Context) error) error {
	w := &watch{board: b, procedure: p}
	inner, cancel := context.WithCancelCause(context.WithValue(ctx, watchKey{}, w))
	defer cancel(nil)
	b.mu.Lock()
	w.cancel, b.watches = cancel, append(b.watches, w)
	b.mu.Unlock()
	err := run(inner)
	b.mu.Lock()
	defer b.mu.Unlock()
	w.endWait()
	b.watches = slices.DeleteFunc(b.watches, func(other *watch) bool { return other == w })
	if overdue, ok := errors.AsType[*overdueError](context.Cause(inner)); ok && err != nil {
		return fmt.Errorf("%w: %s", overdue, err.Error()) // err is a context.Canceled, which callers take for the end of their own work
	}
	return err
}

// WaitFor names what the procedure of ctx waits for from now on. A limit of 0 is for a wait that has its own.
// Outside a Watch it does nothing.
func WaitFor(ctx context.Context, what string, limit time.Duration) {
	beginWait(ctx, what, limit, true)
}

// WaitQuietlyFor is WaitFor for a wait that HEALTH shows as another kind of problem.
func WaitQuietlyFor(ctx context.Context, what string, limit time.Duration) {
	beginWait(ctx, what, limit, false)
}

type waitsKey struct{}

// CountWaits returns a context that counts the waits which begin under it, and so shows that a procedure makes progress.
func CountWaits(ctx context.Context) (context.Context, *atomic.Int64) {
	begun := new(atomic.Int64)
	return context.WithValue(ctx, waitsKey{}, begun), begun
}

func beginWait(ctx context.Context, what string, limit time.Duration, shown bool) {
	if begun, ok := ctx.Value(waitsKey{}).(*atomic.Int64); ok {
		begun.Add(1)
	}
	w, _ := ctx.Value(watchKey{}).(*watch)
	if w == nil {
		return
	}
	b := w.board
	b.mu.Lock()
	defer b.mu.Unlock()
	if w.endWait(); shown {
		w.what, w.since = what, time.Now()
	}
	if limit == 0 {
		return
	}
	if failed := b.overdue[what]; time.Since(failed.last) <= failuresKept {
		limit <<= min(failed.times, doublingsMax)
	}
	w.limit = time.AfterFunc(limit, func() {
		b.noteOverdue(what)
		w.cancel(&overdueError{what, limit})
	})
}

func (w *watch) endWait() {
	if w.limit != nil {
		w.limit.Stop()
	}
	w.what, w.limit = "", nil
}

// failures counts how often a wait has reached its limit.
type failures struct {
	times int
	last  time.Time
}

// failuresKept is how long failures count after the last one.
const failuresKept = 24 * time.Hour

func (b *Board) noteOverdue(what string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.overdue == nil {
		b.overdue = map[string]failures{}
	}
	maps.DeleteFunc(b.overdue, func(_ string, f failures) bool { return time.Since(f.last) > failuresKept })
	b.overdue[what] = failures{b.overdue[what].times + 1, time.Now()}
}

// ChangesRole reports whether a promotion or a demotion is running.
func (b *Board) ChangesRole() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.watches, func(w *watch) bool { return w.procedure == Promotion || w.procedure == Demotion })
}

// VetsFor reports whether the vetting of a commit has waited for PostgreSQL for some time.
func (b *Board) VetsFor(d time.Duration) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.watches, func(w *watch) bool { return w.procedure == Vetting && w.what != "" && time.Since(w.since) >= d })
}

// reportWaits adds the oldest wait, if it has lasted. Hundreds of shards may wait for the same thing. The caller holds mu.
func (b *Board) reportWaits(now time.Time, r *Report) {
	var oldest *watch
	for _, w := range b.watches {
		if w.what != "" && now.Sub(w.since) >= waitReported && (oldest == nil || w.since.Before(oldest.since)) {
			oldest = w
		}
	}
	if w := oldest; w != nil {
		r.Add(Waiting, Of(fmt.Sprintf("%s %v for %s", w.procedure.hasWaited(), now.Sub(w.since).Round(time.Second), w.what), showWaits))
	}
}

func (p Procedure) hasWaited() string { return "this region " + string(p) + ", and has waited" }

// WaitsToStart reports whether the text of a problem tells of a wait during the region's start.
func WaitsToStart(text string) bool { return strings.HasPrefix(text, Start.hasWaited()) }

const showWaits = `psql -d postgres -c 'SELECT pid, application_name, state, wait_event, pg_blocking_pids(pid) FROM pg_stat_activity'`
