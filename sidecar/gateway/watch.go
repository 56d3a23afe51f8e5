package gateway

import (
	"context"

	"quorate/sidecar/gateway/routing"
)

// watch gives the session's server up when another region leads its shard, unless the session is being
// moved there.
func (g *Gateway) watch(s *session) {
	shard, _ := g.leaders.ShardOf(s.belongs())
	now, _, _ := g.leaders.Get(shard)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.flow.Ended() || s.flow.Holding() { // what holds it calls this afterwards
		return
	}
	if s.leader.Shard != shard && now.Region != "" { // its schema has changed shards
		if now.Region != s.backend.Region {
			s.endLocked(leaderMoved(s.leader))
			return
		}
		s.leader = now
	}
	if s.unwatch != nil {
		s.unwatch()
	}
	leader := s.leader
	s.unwatch = context.AfterFunc(leader.Ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.leader.Ctx == leader.Ctx && !s.flow.Moving() {
			s.loseLocked(leaderMoved(leader))
		}
	})
}

// adopt gives the sessions that have come to belong to a shard, or have left it, their leader to watch.
func (g *Gateway) adopt(shard string) {
	for _, s := range g.sessions.writing() {
		of, _ := g.leaders.ShardOf(s.belongs())
		s.mu.Lock()
		watched := s.leader.Shard
		s.mu.Unlock()
		if (of == shard || watched == shard) && shard != routing.MainShard {
			g.watch(s)
		}
	}
}

// follows has the session watch a leadership, unless that is none.
func (s *session) follows(leader routing.Leadership) {
	if leader.Region == "" {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leader = leader
}
