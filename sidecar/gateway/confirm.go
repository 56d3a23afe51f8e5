package gateway

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/sidecarpb"
)

// cancelledWait is how long the gateway waits for a commit that the client has cancelled.
const cancelledWait = time.Second

// awaitCommit waits for a commit that the server has not waited for. It returns false when the session
// is over.
func (s *session) awaitCommit() bool {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	s.mu.Lock()
	b, wait := s.backend, s.track.Wait()
	if wait.Cancelled {
		defer time.AfterFunc(cancelledWait, cancel).Stop()
	}
	if s.giveUp = cancel; s.flow.Ended() {
		cancel()
	}
	s.mu.Unlock()
	err := s.confirm(ctx, b, wait.Applied)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.giveUp = nil
	if err != nil && wait.Cancelled {
		s.endLocked(unconfirmed(b.region))
	} else if err != nil {
		s.loseLocked(unconfirmed(b.region))
	}
	if !s.flow.Ended() && !s.flow.Lost() {
		s.track.Awaited()
	}
	return !s.flow.Ended()
}

// confirm waits as COMMIT would for all that the server of a session has committed. It ends at the
// latest when another region leads, because the session then gives its server up.
func (g *Gateway) confirm(ctx context.Context, b *backend, applied bool) error {
	if b.region == g.cfg.Region.Region {
		return g.leaders.joined().Confirmed(ctx, b.key.Process, applied)
	}
	conn, err := g.cfg.Peers.Conn(b.region)
	if err == nil {
		_, err = sidecarpb.NewGatewayClient(conn).AwaitCommits(ctx, &sidecarpb.AwaitCommitsRequest{Applied: applied, Process: b.key.Process})
	}
	return err
}

// AwaitCommits implements sidecarpb.GatewayServer.
func (s *service) AwaitCommits(ctx context.Context, r *sidecarpb.AwaitCommitsRequest) (*sidecarpb.AwaitCommitsReply, error) {
	shards := s.gateway.leaders.joined()
	if shards == nil {
		return nil, status.Error(codes.Unavailable, "the sidecar has not joined the cluster yet")
	}
	if err := shards.Confirmed(ctx, r.Process, r.Applied); err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &sidecarpb.AwaitCommitsReply{}, nil
}
