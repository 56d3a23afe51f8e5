package localserver

import (
	"cmp"
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/sidecar/postgres/pgwire"
)

// service answers the gateways of other regions.
type service struct {
	sidecarpb.UnimplementedGatewayServer
	local  *Server
	relays relayKeys
}

// Register offers this region's server to the other regions' gateways.
func (h *Server) Register(server *grpc.Server) {
	sidecarpb.RegisterGatewayServer(server, &service{local: h})
}

// Connect implements sidecarpb.GatewayServer.
func (s *service) Connect(stream sidecarpb.Gateway_ConnectServer) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	open := first.GetOpen()
	if open == nil {
		return status.Error(codes.InvalidArgument, "the first message must open a session")
	}
	o := routing.Request{Parameters: make(map[string]string, len(open.Parameters)), Writes: open.Writes, Early: open.Early, Shard: cmp.Or(open.Shard, routing.MainShard), Place: routing.DecodePlace(open.Place),
		Client: routing.DecodeClient(open.Client)}
	for name, value := range open.Parameters {
		o.Parameters[name] = string(value)
	}
	ctx := stream.Context()
	a, err := s.local.begin(ctx, o)
	if err != nil {
		return refuseStream(stream, err)
	}
	defer a.Close()
	v := a.Verifier()
	err = stream.Send(&sidecarpb.FromServer{Part: &sidecarpb.FromServer_Verifier{Verifier: &sidecarpb.Verifier{
		Salt: v.Salt, Iterations: uint32(v.Iterations), StoredKey: v.StoredKey, ServerKey: v.ServerKey, Demand: a.Demand()}}})
	if err != nil {
		return err
	}
	second, err := stream.Recv()
	if err != nil {
		return err
	}
	b, err := a.login(ctx, routing.DecodeProof(second.GetLogin()))
	if err != nil {
		return refuseStream(stream, err)
	}
	s.local.carried.Inc()
	defer s.local.carried.Dec()
	defer s.relays.add(b.Key)()
	c := &relay{stream: stream, conn: b.Conn, commits: b.commits, fresh: s.local.fresh, done: map[routing.Step]func(){}}
	if b.tag != 0 {
		c.superseded = s.local.leaders.Supersession(b.Place)
	}
	c.sending.Lock() // notices follow Opened
	if open.Writes {
		defer s.local.inDoubt.add(b.Key, c)()
		defer s.local.clients.addOrSendOn(c.notify, b.Place, b.Key.Process, s.local.onward(o, b.Place))()
	}
	err = stream.Send(&sidecarpb.FromServer{Part: &sidecarpb.FromServer_Opened{Opened: &sidecarpb.Opened{
		Greeting: b.Greeting, Process: b.Key.Process, Secret: []byte(b.Key.Secret), Place: b.Place.Encode(), Freezes: true, Noticed: c.hasNotices()}}})
	c.sending.Unlock()
	if err != nil {
		c.finish()
		return err
	}
	err = c.run(ctx)
	if c.overstayed.Load() {
		s.endAbandoned(ctx, b.Key.Process)
	}
	return err
}

// endAbandoned ends the statement that keeps a session alive after its stream, and with it the session's locks.
func (s *service) endAbandoned(ctx context.Context, process uint32) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*abandonedMax)
	defer cancel()
	if err := s.local.db.EndAbandoned(ctx, process, abandonedMax); err != nil {
		s.local.log.Warn("cannot end a session whose gateway is gone: it keeps its locks until its statement ends", "pid", process, "err", err)
	}
}

// refuseStream tells the other gateway why there is no session.
func refuseStream(stream sidecarpb.Gateway_ConnectServer, err error) error {
	var r *refusal.Error
	switch {
	case errors.As(err, &r):
		return stream.Send(&sidecarpb.FromServer{Part: &sidecarpb.FromServer_Refused{Refused: r.Encode()}})
	case errors.Is(err, routing.ErrNotLeading):
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	return status.Error(codes.Unavailable, err.Error())
}

// Cancel implements sidecarpb.GatewayServer.
func (s *service) Cancel(ctx context.Context, request *sidecarpb.CancelRequest) (*sidecarpb.CancelReply, error) {
	key := pgwire.CancelKey{Process: request.Process, Secret: string(request.Secret)}
	if request.Gateway {
		return &sidecarpb.CancelReply{Found: s.local.cancelClient(ctx, key)}, nil
	}
	if err := s.local.Cancel(ctx, key); err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &sidecarpb.CancelReply{}, nil
}

// AwaitWrites implements sidecarpb.GatewayServer.
func (s *service) AwaitWrites(ctx context.Context, r *sidecarpb.AwaitWritesRequest) (*sidecarpb.AwaitWritesReply, error) {
	if err := s.local.AwaitWritable(ctx, cmp.Or(r.Shard, routing.MainShard)); err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &sidecarpb.AwaitWritesReply{}, nil
}

// AwaitCommits implements sidecarpb.GatewayServer.
func (s *service) AwaitCommits(ctx context.Context, r *sidecarpb.AwaitCommitsRequest) (*sidecarpb.AwaitCommitsReply, error) {
	shards := s.local.leaders.Joined()
	if shards == nil {
		return nil, status.Error(codes.Unavailable, "the sidecar has not joined the cluster yet")
	}
	// What the sidecar before this one did to its sessions and their commits is not known.
	if r.Process != 0 && !s.relays.has(r.Process, string(r.Secret)) {
		return nil, status.Error(codes.Unavailable, "the session ended before its commit was confirmed")
	}
	if err := shards.Confirmed(ctx, r.Process, r.Applied); err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &sidecarpb.AwaitCommitsReply{}, nil
}

// Unanswered implements sidecarpb.GatewayServer.
func (s *service) Unanswered(ctx context.Context, r *sidecarpb.UnansweredRequest) (*sidecarpb.UnansweredReply, error) {
	id, err := s.local.inDoubt.last(ctx, pgwire.CancelKey{Process: r.Process, Secret: string(r.Secret)})
	if err != nil {
		return nil, status.FromContextError(err).Err()
	}
	return &sidecarpb.UnansweredReply{Transaction: id}, nil
}
