package patrol

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/verify"
	"quorate/sidecar/checks/compare/verifypb"
)

// Register registers the service that the region which leads main uses.
func (p *Patrol) Register(server *grpc.Server) {
	verifypb.RegisterPatrolServer(server, service{patrol: p})
}

type service struct {
	verifypb.UnimplementedPatrolServer
	patrol *Patrol
}

var errOtherCluster = status.Error(codes.FailedPrecondition, "it belongs to another cluster")

// Look implements verifypb.PatrolServer.
func (s service) Look(ctx context.Context, r *verifypb.LookRequest) (*verifypb.LookReply, error) {
	p := s.patrol
	if r.ClusterId != p.cfg.ClusterID {
		return nil, errOtherCluster
	}
	var parts []verify.Part
	if err := json.Unmarshal(r.Parts, &parts); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if len(parts) == 0 || slices.ContainsFunc(parts, func(part verify.Part) bool { return part.In() != parts[0].In() }) {
		return nil, status.Error(codes.InvalidArgument, "the parts of one call must be of one database")
	}
	if p.cfg.Shards.Main().Snapshot().Session == nil {
		return nil, status.Error(codes.FailedPrecondition, "its database is out of service")
	}
	if err := p.awaitFresh(ctx); err != nil {
		return nil, status.Error(codes.FailedPrecondition, "its replay is behind, or stopped")
	}
	began := time.Now()
	reader, err := p.openReader(ctx, parts[0].In())
	if err != nil && parts[0].In() != "" {
		return nil, status.Errorf(codes.FailedPrecondition, "it cannot enter database %s", parts[0].In())
	}
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, "its PostgreSQL does not answer")
	}
	defer reader.Close()
	seen, err := p.readAll(ctx, reader, parts)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	readings, err := json.Marshal(seen)
	return &verifypb.LookReply{Readings: readings, CostNs: int64(reader.Cost(ctx, time.Since(began)))}, err
}

// Exchange implements verifypb.PatrolServer.
func (s service) Exchange(_ context.Context, r *verifypb.ExchangeRequest) (*verifypb.ExchangeReply, error) {
	p := s.patrol
	if r.ClusterId != p.cfg.ClusterID {
		return nil, errOtherCluster
	}
	p.keep(r.State)
	return &verifypb.ExchangeReply{State: p.store.current().encode(), Roles: p.cfg.Database.RolesNotApplied(), Build: p.build}, nil
}

// Computed implements verifypb.PatrolServer.
func (s service) Computed(_ context.Context, r *verifypb.ComputedRequest) (*verifypb.ComputedReply, error) {
	p := s.patrol
	if r.ClusterId != p.cfg.ClusterID {
		return nil, errOtherCluster
	}
	var tables []TableName
	if err := json.Unmarshal(r.Tables, &tables); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if p.term().IsZero() {
		return nil, status.Error(codes.FailedPrecondition, "it does not lead main")
	}
	p.cfg.Database.Computed().announce(tables)
	return &verifypb.ComputedReply{}, nil
}
