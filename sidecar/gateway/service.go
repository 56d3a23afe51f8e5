package gateway

import (
	"cmp"
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/pgwire"
	"quorate/sidecar/sidecarpb"
)

// service answers the gateways of other regions.
type service struct {
	sidecarpb.UnimplementedGatewayServer
	gateway *Gateway
}

// Register offers this region's server to the other regions' gateways.
func (g *Gateway) Register(server *grpc.Server) {
	sidecarpb.RegisterGatewayServer(server, &service{gateway: g})
	g.notifications.Register(server)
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
	o := loginRequest{parameters: make(map[string]string, len(open.Parameters)), writes: open.Writes, early: open.Early, shard: cmp.Or(open.Shard, mainShard), place: decodePlace(open.Place)}
	for name, value := range open.Parameters {
		o.parameters[name] = string(value)
	}
	ctx := stream.Context()
	a, err := s.gateway.local.beginLogin(ctx, o)
	if err != nil {
		return refuseStream(stream, err)
	}
	defer a.close()
	v := a.verifier()
	err = stream.Send(&sidecarpb.FromServer{Part: &sidecarpb.FromServer_Verifier{Verifier: &sidecarpb.Verifier{
		Salt: v.Salt, Iterations: uint32(v.Iterations), StoredKey: v.StoredKey, ServerKey: v.ServerKey}}})
	if err != nil {
		return err
	}
	second, err := stream.Recv()
	if err != nil {
		return err
	}
	b, err := a.login(ctx, second.GetLogin().GetClientKey())
	if err != nil {
		return refuseStream(stream, err)
	}
	s.gateway.metrics.carried.Inc()
	defer s.gateway.metrics.carried.Dec()
	c := &relay{stream: stream, conn: b.conn, commits: b.commits, done: map[step]func(){}}
	if b.tag != 0 {
		c.superseded = s.gateway.leaders.supersession(b.place)
	}
	c.sending.Lock() // notices follow Opened
	if open.Writes {
		defer s.gateway.inDoubt.add(b.key, c)()
		defer s.gateway.local.clients.add(c.notify, b.place, b.key.Process)()
	}
	err = stream.Send(&sidecarpb.FromServer{Part: &sidecarpb.FromServer_Opened{Opened: &sidecarpb.Opened{
		Greeting: b.greeting, Process: b.key.Process, Secret: []byte(b.key.Secret), Place: b.place.encode(), Freezes: true, Noticed: c.hasNotices()}}})
	c.sending.Unlock()
	if err != nil {
		c.finish()
		return err
	}
	return c.run(ctx)
}

// refuseStream tells the other gateway why there is no session.
func refuseStream(stream sidecarpb.Gateway_ConnectServer, err error) error {
	var r *refusal
	switch {
	case errors.As(err, &r):
		return stream.Send(&sidecarpb.FromServer{Part: &sidecarpb.FromServer_Refused{Refused: r.encode()}})
	case errors.Is(err, errNotLeading):
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	return status.Error(codes.Unavailable, err.Error())
}

// Cancel implements sidecarpb.GatewayServer.
func (s *service) Cancel(ctx context.Context, request *sidecarpb.CancelRequest) (*sidecarpb.CancelReply, error) {
	key := pgwire.CancelKey{Process: request.Process, Secret: string(request.Secret)}
	if request.Gateway {
		return &sidecarpb.CancelReply{Found: s.gateway.cancelHere(ctx, key)}, nil
	}
	if err := s.gateway.local.cancel(ctx, key); err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &sidecarpb.CancelReply{}, nil
}
