package control

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/entry"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
)

// ShardsService implements adminpb.ShardsServer.
type ShardsService struct {
	adminpb.UnimplementedShardsServer
	Serving func() (*Placer, error)
}

// List implements adminpb.ShardsServer.
func (m *ShardsService) List(context.Context, *adminpb.ShardListRequest) (*adminpb.ShardListResponse, error) {
	p, err := m.Serving()
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	r := &adminpb.ShardListResponse{}
	for _, s := range p.shards.All() {
		if s.Dropped() {
			continue
		}
		st := s.RegionStatus()
		one := &adminpb.Shard{Name: s.Name(), Leader: st.Leader, Chosen: uint64(st.Chosen), Applied: uint64(st.Applied), PreferredLeader: s.Preferred()}
		now := s.Snapshot()
		one.Apart, one.Schemas = now.Apart, now.Placement.Schemas
		if !one.Apart {
			one.Leader = r.Shards[0].Leader
		}
		r.Shards = append(r.Shards, one)
	}
	return r, nil
}

// steps are those of adminpb.ShardPlaceRequest.
var steps = map[string]entry.Step{"create": entry.Made, "unfold": entry.Apart, "fold": entry.Folded, "claim": claimStep, "release": releaseStep}

// Place implements adminpb.ShardsServer.
func (m *ShardsService) Place(ctx context.Context, r *adminpb.ShardPlaceRequest) (*adminpb.ShardPlaceResponse, error) {
	p, err := m.Serving()
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	step, ok := steps[r.Step]
	if !ok {
		return nil, status.Errorf(codes.InvalidArgument, "unknown step %q: use create, fold or unfold", r.Step)
	}
	reply, err := p.Place(ctx, &sidecarpb.PlaceRequest{Shard: r.Name, Step: string(step), Schemas: r.Schemas, Leader: r.Leader,
		Migration: r.Migration.GetId(), MigrationBy: r.Migration.GetBy(), MigrationAgain: r.Migration.GetAgain()})
	if err != nil {
		return nil, admin.Refusal(err)
	}
	return &adminpb.ShardPlaceResponse{PauseMs: float64(reply.PauseNs) / float64(time.Millisecond), Busy: reply.Busy}, nil
}

// Transfer implements adminpb.ShardsServer.
func (m *ShardsService) Transfer(ctx context.Context, r *adminpb.ShardTransferRequest) (*adminpb.ShardTransferResponse, error) {
	p, err := m.Serving()
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	if _, ok := cluster.Configured(p.cfg, r.To); !ok {
		return nil, status.Errorf(codes.InvalidArgument, "unknown region %q", r.To)
	}
	s, err := p.shards.Find(r.Name)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if !s.Snapshot().Apart {
		return nil, status.Errorf(codes.FailedPrecondition, "shard %s is folded: its writes go where main is led", s.Name())
	}
	pause, err := s.Transfers().AskTransfer(ctx, r.To, admin.RequestedOptions(r.Force, r.MaxPauseNs))
	if err != nil {
		return nil, admin.Refusal(err)
	}
	return &adminpb.ShardTransferResponse{PauseMs: float64(pause.Total) / float64(time.Millisecond), DrainMs: float64(pause.Drain) / float64(time.Millisecond), Ended: uint32(pause.Ended)}, nil
}
