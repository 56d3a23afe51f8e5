package replay

import (
	"cmp"
	"time"
)

// standstillAfter is how long replay may spend on one step before it stands still.
const standstillAfter = time.Second

// StandsStill reports whether replay is held up by something that does not grow with the rate of
// commits: another session's lock, or one command such as an index build.
func (s *Session) StandsStill() bool {
	if b := s.Blocker(); b != nil && time.Since(b.Since) >= standstillAfter {
		return true
	}
	begun := cmp.Or(s.running.awaited.Load(), s).stepBegun.Load()
	return begun != nil && time.Since(*begun) >= standstillAfter
}

// beginStep notes the beginning of a step that may take long, until end is called.
func (s *Session) beginStep() (end func()) {
	now := time.Now()
	s.stepBegun.Store(&now)
	return func() { s.stepBegun.Store(nil) }
}
