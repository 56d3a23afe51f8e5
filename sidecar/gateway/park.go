package gateway

import "time"

// parkedMax bounds how long a client waits for the long transactions of others, after the leader's last notice.
const parkedMax = 10 * time.Second

// park keeps the client from beginning another transaction. The caller holds mu.
func (s *session) park() {
	if s.flow.Park(); s.transit.parked != nil {
		s.transit.parked.Reset(parkedMax)
	}
}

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
