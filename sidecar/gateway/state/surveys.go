package state

import (
	"context"
	"io"
	"sync"

	"quorate/sidecar/gateway/routing"
)

// Surveys lets the sessions of a gateway share their surveys. The zero value has none.
type Surveys struct {
	mu      sync.Mutex
	regions map[string]*Survey       // the last one of each region's server
	shards  map[string]*leaderSurvey // of each shard's leader
}

type leaderSurvey struct {
	leader context.Context // of a leadership
	turn   chan struct{}   // holds a token while a session asks or reads found
	found  *Survey
}

// Last returns a survey that may be out of date, or of another database.
func (s *Surveys) Last(region string) *Survey {
	s.mu.Lock()
	defer s.mu.Unlock()
	if last := s.regions[region]; last != nil {
		return last
	}
	return &Survey{}
}

// Keep takes what Last is to return.
func (s *Surveys) Keep(region string, one *Survey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.regions == nil {
		s.regions = map[string]*Survey{}
	}
	s.regions[region] = one
}

// OfLeader returns a survey from after a region began to lead. The first session that comes there makes it, on conn.
func (s *Surveys) OfLeader(ctx context.Context, leader routing.Leadership, conn io.ReadWriter) (*Survey, error) {
	one := s.ofLeader(leader)
	select {
	case one.turn <- struct{}{}:
		defer func() { <-one.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if one.found != nil {
		return one.found, nil
	}
	var err error
	one.found, err = TakeSurvey(askerIn(conn, new([]byte)))
	return one.found, err
}

func (s *Surveys) ofLeader(leader routing.Leadership) *leaderSurvey {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.shards == nil {
		s.shards = map[string]*leaderSurvey{}
	}
	if one := s.shards[leader.Shard]; one == nil || one.leader != leader.Ctx {
		s.shards[leader.Shard] = &leaderSurvey{leader: leader.Ctx, turn: make(chan struct{}, 1)}
	}
	return s.shards[leader.Shard]
}
