package gateway

import "time"

// parkedMax bounds how long a client waits after its long transaction, for those of others.
const parkedMax = 10 * time.Second

// boundParking lets a parked client continue after a limited time. The caller holds mu.
func (s *session) boundParking() {
	if s.transit.parked == nil {
		s.transit.parked = time.AfterFunc(parkedMax, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.unpark()
		})
	}
}

// unpark lets the client continue. The caller holds mu.
func (s *session) unpark() {
	if s.transit.parked != nil {
		s.transit.parked.Stop()
	}
	s.transit.parked = nil
	s.flow.Unpark()
	s.changed.Broadcast()
}
