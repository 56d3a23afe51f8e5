package control

import (
	"context"
	"encoding/json"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
)

// placingService answers other regions about the secondary shards.
type placingService struct {
	sidecarpb.UnimplementedShardsServer
	placer *Placer
}

func (p *placingService) find(clusterID uint64, name string) (*shard.Shard, error) {
	if clusterID != p.placer.clusterID {
		return nil, status.Errorf(codes.FailedPrecondition, "this sidecar belongs to cluster %016x, not %016x", p.placer.clusterID, clusterID)
	}
	s, err := p.placer.shards.Find(name)
	if err != nil {
		return nil, status.Error(codes.NotFound, err.Error())
	}
	return s, nil
}

// State implements sidecarpb.ShardsServer.
func (p *placingService) State(_ context.Context, r *sidecarpb.ShardStateRequest) (*sidecarpb.RegionReply, error) {
	s, err := p.find(r.ClusterId, r.Shard)
	if err != nil {
		return nil, err
	}
	return cluster.ReplyOf(s.RegionStatus(), p.placer.cfg.Consensus.LeaseDuration), nil
}

// States implements sidecarpb.ShardsServer.
func (p *placingService) States(_ context.Context, r *sidecarpb.ShardStatesRequest) (*sidecarpb.ShardStatesReply, error) {
	if _, err := p.find(r.ClusterId, p.placer.main.Name()); err != nil {
		return nil, err
	}
	reply := &sidecarpb.ShardStatesReply{Shards: map[string]*sidecarpb.RegionReply{}}
	for _, s := range p.placer.shards.All()[1:] {
		reply.Shards[s.Name()] = cluster.ReplyOf(s.RegionStatus(), p.placer.cfg.Consensus.LeaseDuration)
	}
	return reply, nil
}

// Begins implements sidecarpb.ShardsServer.
func (p *placingService) Begins(_ context.Context, r *sidecarpb.ShardBeginsRequest) (*sidecarpb.ShardBeginsReply, error) {
	if _, err := p.find(r.ClusterId, p.placer.main.Name()); err != nil {
		return nil, err
	}
	reply := &sidecarpb.ShardBeginsReply{}
	for _, s := range p.placer.shards.All()[1:] {
		base, err := s.LowestBase()
		if err != nil {
			return nil, status.Error(codes.Unavailable, err.Error())
		}
		record := s.Snapshot().Placement
		record.Members, record.Cut, record.Checkpoints = paxosgroup.EncodeMembership(base.Membership), false, nil
		text, err := json.Marshal(record)
		if err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
		reply.Shards = append(reply.Shards, &sidecarpb.ShardBegin{Record: text, Base: paxosgroup.EncodeBase(base), State: cluster.ReplyOf(s.RegionStatus(), p.placer.cfg.Consensus.LeaseDuration)})
	}
	return reply, nil
}

// Transfer implements sidecarpb.ShardsServer.
func (p *placingService) Transfer(ctx context.Context, r *sidecarpb.ShardTransferRequest) (*sidecarpb.TransferReply, error) {
	s, err := p.find(r.ClusterId, r.Shard)
	if err != nil {
		return nil, err
	}
	pause, err := s.Transfers().Transfer(ctx, r.To, r.Reason, admin.RequestedOptions(r.Force, &r.MaxPauseNs))
	if err != nil {
		return nil, admin.Refusal(err)
	}
	return &sidecarpb.TransferReply{PauseNs: int64(pause.Total), DrainNs: int64(pause.Drain), Ended: uint32(pause.Ended)}, nil
}

// Close implements sidecarpb.ShardsServer.
func (p *placingService) Close(ctx context.Context, r *sidecarpb.ShardCloseRequest) (*sidecarpb.ShardCloseReply, error) {
	s, err := p.find(r.ClusterId, r.Shard)
	if err != nil {
		return nil, err
	}
	since, release := p.placer.clients.Hold(ctx, s.Name(), p.placer.main.Leader())
	closed, err := s.CloseLog(ctx)
	release(err != nil)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	return &sidecarpb.ShardCloseReply{ClosedNs: int64(time.Since(shard.Paused(closed, since)))}, nil
}

// Place implements sidecarpb.ShardsServer.
func (p *placingService) Place(ctx context.Context, r *sidecarpb.PlaceRequest) (*sidecarpb.PlaceReply, error) {
	if _, err := p.find(r.ClusterId, p.placer.main.Name()); err != nil {
		return nil, err
	}
	reply, err := p.placer.place(ctx, r)
	return reply, admin.Refusal(err)
}
