package gateway

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestParkingLastsWhileTheLeaderRenewsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &session{}
		s.changed = sync.NewCond(&s.mu)
		parkedAfter := func(d time.Duration, renew bool) bool {
			time.Sleep(d)
			s.mu.Lock()
			defer s.mu.Unlock()
			parked := s.flow.Parked()
			if renew {
				s.park()
				s.boundParking()
			}
			return parked
		}
		parkedAfter(0, true)
		for range 4 {
			if !parkedAfter(parkedMax*2/3, true) {
				t.Fatal("the client has gone on during the pause")
			}
		}
		if parkedAfter(2*parkedMax, false) {
			t.Error("the client still waits for a leader that says nothing")
		}
	})
}
