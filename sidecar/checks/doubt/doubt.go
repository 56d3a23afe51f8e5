// Package doubt knows when this region's database may show commits that are not effective, although
// their COMMIT has waited. PostgreSQL hides such a commit only while its session waits. A crash of the
// server shows it, and so does the end of that session.
//
// The region sets the State. The gateway's sessions and the streams of notifications ask it, through
// package earlycommit.
//
// What is always true:
//
//   - A file in data_dir exists from before a fence opens until all commits of the region are effective
//     and all fences are closed. A sidecar that finds the file begins in doubt.
//   - From before the sidecar terminates a session that may be in COMMIT, a region that has led is in doubt. That
//     doubt lasts at least until the region has accounted for the session.
//   - A View's Await ends well only when there is no doubt, and no commit was discarded since the View was made.
package doubt

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"quorate/replication/durable"
)

// Marker returns the path of the file that a promotion creates. See durable.Reserve.
func Marker(dataDir string) string { return filepath.Join(dataDir, "has-led") }

// ErrDiscarded says that a session may have seen commits which the region discards.
var ErrDiscarded = errors.New("the region discards commits that no majority has")

// State is that of one region. It is safe for concurrent use.
type State struct {
	marker   string
	markerMu sync.Mutex // held while the file changes
	marked   atomic.Bool

	active   atomic.Bool
	discards atomic.Uint64

	mu      sync.Mutex
	changed chan struct{} // closed when active or discards has changed

	interrupting int      // calls of Interrupt that are not done
	interrupted  []string // their sessions, until Account
}

// New returns the State of a sidecar that starts.
func New(dataDir string) *State {
	s := &State{marker: Marker(dataDir), changed: make(chan struct{})}
	_, err := os.Stat(s.marker)
	s.marked.Store(!errors.Is(err, fs.ErrNotExist))
	s.active.Store(s.marked.Load())
	return s
}

// HasLed reports whether the region may have commits that are not effective, hidden or not.
func (s *State) HasLed() bool { return s.marked.Load() }

// NoteLeading makes HasLed true, also for the next process.
func (s *State) NoteLeading() error {
	s.markerMu.Lock()
	defer s.markerMu.Unlock()
	if s.marked.Load() {
		return nil
	}
	err := durable.WriteReserved(s.marker, []byte("This region has taken writes that may not be effective yet. The sidecar removes this file.\n"))
	if err != nil {
		return fmt.Errorf("note in data_dir that this region takes writes: %w", err)
	}
	s.marked.Store(true)
	return nil
}

// NoteFollowing makes HasLed false if follows returns true. NoteLeading waits meanwhile.
func (s *State) NoteFollowing(follows func() bool) error {
	s.markerMu.Lock()
	defer s.markerMu.Unlock()
	if !s.marked.Load() || !follows() {
		return nil
	}
	if err := durable.RemoveReserved(s.marker); err != nil {
		return fmt.Errorf("note in data_dir that this region takes no writes: %w", err)
	}
	s.marked.Store(false)
	return nil
}

// Active reports whether the database may show commits that are not effective.
func (s *State) Active() bool { return s.active.Load() }

// Begin says that it may from now on.
func (s *State) Begin() { s.update(func() { s.active.Store(true) }) }

// End says that all commits which the database shows are effective, except those of interrupted sessions that
// are not accounted for. It reports whether there are none, so that the doubt is over.
func (s *State) End() (over bool) {
	s.update(func() {
		if over = s.interrupting == 0 && len(s.interrupted) == 0; over {
			s.active.Store(false)
		}
	})
	return over
}

// Interrupt is the region's pgsession.Interrupter. It begins a doubt if the region has led.
func (s *State) Interrupt() (done func(sessions []string)) {
	if !s.HasLed() {
		return func([]string) {}
	}
	s.update(func() {
		s.interrupting++
		s.active.Store(true)
	})
	return func(sessions []string) {
		s.update(func() {
			s.interrupting--
			s.interrupted = append(s.interrupted, sessions...)
		})
	}
}

// Account passes the interrupted sessions to include, if there are any. That returns true if the next call of End
// will speak of their commits too. One goroutine at a time may call Account.
func (s *State) Account(include func(sessions []string) bool) {
	s.mu.Lock()
	sessions := slices.Clone(s.interrupted)
	s.mu.Unlock()
	if len(sessions) > 0 && include(sessions) {
		s.update(func() { s.interrupted = slices.Delete(s.interrupted, 0, len(sessions)) })
	}
}

// Discard says that commits in doubt are undone. The Views that exist fail from now on.
func (s *State) Discard() {
	s.update(func() {
		if s.active.Load() {
			s.discards.Add(1)
		}
	})
}

func (s *State) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	close(s.changed)
	s.changed = make(chan struct{})
}

// Changed returns a channel that is closed when the State may have changed.
func (s *State) Changed() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changed
}

// View is the State as it concerns one session of the server.
type View struct {
	state    *State
	discards uint64
}

// View returns that of a session which has read nothing yet.
func (s *State) View() View { return View{s, s.discards.Load()} }

// Doubtful reports whether what the session has read by now must not reach a client yet.
func (v View) Doubtful() bool { return v.state.Active() || v.Discarded() }

// Discarded reports whether it never may.
func (v View) Discarded() bool { return v.state.discards.Load() != v.discards }

// Await returns when Doubtful is false. It returns ErrDiscarded, or the cause of ctx, instead.
func (v View) Await(ctx context.Context) error {
	for {
		changed, active := v.state.Changed(), v.state.Active() // before Discarded: a discard precedes its doubt's end
		switch {
		case v.Discarded():
			return ErrDiscarded
		case !active:
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
