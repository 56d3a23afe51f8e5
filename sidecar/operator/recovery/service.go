package recovery

import (
	"context"
	"encoding/json"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/operator/recovery/recoverypb"
)

// replyBytesMax bounds a report, which holds the undecided entries of all shards.
const replyBytesMax = 1 << 30

type service struct {
	recoverypb.UnimplementedRecoveryServer
	region   *Region
	forwards bool
}

// Register serves other regions.
func (r *Region) Register(server *grpc.Server) {
	recoverypb.RegisterRecoveryServer(server, &service{region: r})
}

// RegisterAdmin serves paxosctl, and passes its calls on to the other regions.
func (r *Region) RegisterAdmin(server *grpc.Server) {
	recoverypb.RegisterRecoveryServer(server, &service{region: r, forwards: true})
}

// route answers a call, or has the region answer that it names.
func route[Reply any](ctx context.Context, s *service, t *recoverypb.Target, req any, answer func() (*Reply, error)) (*Reply, error) {
	cfg := s.region.cfg
	if to := t.GetTo(); to != "" && to != cfg.Region.Region {
		if !s.forwards {
			return nil, status.Errorf(codes.FailedPrecondition, "region %s answers at its address", cfg.Region.Region)
		}
		conn, err := cfg.Peers.Conn(to)
		if err != nil {
			return nil, status.Errorf(codes.FailedPrecondition, "region %s does not know its address: use --addr with another survivor", cfg.Region.Region)
		}
		method, _ := grpc.Method(ctx)
		reply := new(Reply)
		return reply, conn.Invoke(ctx, method, req, reply, grpc.MaxCallRecvMsgSize(replyBytesMax))
	}
	reply, err := answer()
	if _, coded := status.FromError(err); !coded {
		if ctx.Err() != nil {
			return nil, errStarting
		}
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return reply, err
}

func done(ctx context.Context, s *service, t *recoverypb.Target, req any, do func() error) (*recoverypb.Done, error) {
	return route(ctx, s, t, req, func() (*recoverypb.Done, error) { return &recoverypb.Done{}, do() })
}

func (s *service) Survey(ctx context.Context, req *recoverypb.SurveyRequest) (*recoverypb.SurveyReply, error) {
	return route(ctx, s, req.Target, req, func() (*recoverypb.SurveyReply, error) {
		rep, err := s.region.survey(ctx, req)
		if err != nil {
			return nil, err
		}
		text, err := json.Marshal(rep)
		return &recoverypb.SurveyReply{Report: text}, err
	})
}

func (s *service) Read(ctx context.Context, req *recoverypb.ReadRequest) (*recoverypb.ReadReply, error) {
	return route(ctx, s, req.Target, req, func() (*recoverypb.ReadReply, error) { return s.region.read(req) })
}

func (s *service) Freeze(ctx context.Context, req *recoverypb.FreezeRequest) (*recoverypb.Done, error) {
	return done(ctx, s, req.Target, req, func() error { return s.region.freeze(req) })
}

func (s *service) Prepare(ctx context.Context, req *recoverypb.PrepareRequest) (*recoverypb.PrepareReply, error) {
	return route(ctx, s, req.Target, req, func() (*recoverypb.PrepareReply, error) { return s.region.prepare(ctx, req) })
}

func (s *service) Append(ctx context.Context, req *recoverypb.AppendRequest) (*recoverypb.Done, error) {
	return done(ctx, s, req.Target, req, func() error { return s.region.append(req) })
}

func (s *service) Seal(ctx context.Context, t *recoverypb.Target) (*recoverypb.Done, error) {
	return done(ctx, s, t, t, func() error { return s.region.seal(t) })
}

func (s *service) Switch(ctx context.Context, t *recoverypb.Target) (*recoverypb.Done, error) {
	return done(ctx, s, t, t, func() error { return s.region.switchTo(t) })
}

func (s *service) Cancel(ctx context.Context, t *recoverypb.Target) (*recoverypb.Done, error) {
	return done(ctx, s, t, t, func() error { return s.region.cancel(t) })
}

func (s *service) Successor(_ context.Context, req *recoverypb.SuccessorRequest) (*recoverypb.SuccessorReply, error) {
	next := s.region.successorOf(req.ClusterId)
	return &recoverypb.SuccessorReply{ClusterId: next.clusterID, ReplicasBelow: uint32(next.replicasBelow), Led: next.led}, nil
}
