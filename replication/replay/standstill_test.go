package replay

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestStandsStill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Session
		want := func(still bool, when string) {
			t.Helper()
			if s.StandsStill() != still {
				t.Errorf("%s: StandsStill is %v", when, !still)
			}
		}
		end := s.beginStep()
		want(false, "at the beginning of a command")
		time.Sleep(standstillAfter)
		want(true, "in a long command")
		end()
		want(false, "after the command")
		s.blocker.Store(&Blocker{Since: time.Now(), seen: time.Now()})
		want(false, "behind a short lock")
		time.Sleep(standstillAfter)
		want(true, "behind a long lock")
	})
}
