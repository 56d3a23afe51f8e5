package gateway

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/sidecarpb"
)

// watch gives the session's server up when another region leads its shard, unless the session is being
// moved there.
func (g *Gateway) watch(s *session) {
	shard, _ := g.leaders.shardOf(s.belongs())
	now, _, _ := g.leaders.get(shard)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.flow.Ended() || s.flow.Holding() { // what holds it calls this afterwards
		return
	}
	if s.leader.shard != shard && now.region != "" { // its schema has changed shards
		if now.region != s.backend.region {
			s.endLocked(leaderMoved(s.leader))
			return
		}
		s.leader = now
	}
	if s.unwatch != nil {
		s.unwatch()
	}
	leader := s.leader
	s.unwatch = context.AfterFunc(leader.ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.leader.ctx == leader.ctx && !s.flow.Moving() {
			s.loseLocked(leaderMoved(leader))
		}
	})
}

// adopt gives the sessions that have come to belong to a shard, or have left it, their leader to watch.
func (g *Gateway) adopt(shard string) {
	for _, s := range g.sessions.writing() {
		of, _ := g.leaders.shardOf(s.belongs())
		s.mu.Lock()
		watched := s.leader.shard
		s.mu.Unlock()
		if (of == shard || watched == shard) && shard != mainShard {
			g.watch(s)
		}
	}
}

// follows has the session watch a leadership, unless that is none.
func (s *session) follows(leader leadership) {
	if leader.region == "" {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leader = leader
}

// awaitLeader waits until the region takes writes, or another one leads. stays reports that the
// old leader goes on, or leads again: next is then its new leadership, if it has one. If nothing
// of that happens, next is empty.
func (g *Gateway) awaitLeader(ctx context.Context, at place, to string, old leadership, stay <-chan struct{}) (next leadership, stays bool) {
	for {
		shard, _ := g.leaders.shardOf(at) // which may have to arrive here
		leader, known, moved := g.leaders.get(shard)
		back := leader.region == old.region
		again := back && leader.shard == old.shard && leader.ctx != old.ctx
		switch {
		case !known:
		case leader.region == to, again:
			if g.awaitWrites(ctx, leader.region, shard) == nil {
				return leader, again
			}
		case !back:
			return leader, false
		}
		if !again {
			leader = leadership{}
		}
		pause := time.NewTimer(retryPause)
		select {
		case <-moved:
		case <-pause.C:
		case <-stay:
			if back {
				return leader, true
			}
			stay = nil // the next transfer has begun
		case <-ctx.Done():
			return leader, back
		}
		pause.Stop()
	}
}

// awaitWrites returns nil when the region takes writes of a shard. All sessions that are moved
// wait for the same.
func (g *Gateway) awaitWrites(ctx context.Context, region, shard string) error {
	refused, err := g.writable.get(ctx, region+" "+shard, time.Now(), func() error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), g.leaderWait)
		defer cancel()
		return g.askWrites(ctx, region, shard)
	})
	return cmp.Or(err, refused)
}

func (g *Gateway) askWrites(ctx context.Context, region, shard string) error {
	if region == g.cfg.Region.Region {
		return g.local.awaitWritable(ctx, shard)
	}
	conn, err := g.cfg.Peers.Conn(region)
	if err == nil {
		_, err = sidecarpb.NewGatewayClient(conn).AwaitWrites(ctx, &sidecarpb.AwaitWritesRequest{Shard: shard})
	}
	return err
}

// AwaitWrites implements sidecarpb.GatewayServer.
func (s *service) AwaitWrites(ctx context.Context, r *sidecarpb.AwaitWritesRequest) (*sidecarpb.AwaitWritesReply, error) {
	if err := s.gateway.local.awaitWritable(ctx, cmp.Or(r.Shard, mainShard)); err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &sidecarpb.AwaitWritesReply{}, nil
}
