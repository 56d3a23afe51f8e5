package control

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"quorate/paxosgroup"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/replaystop"
)

// Region is what the commands on replay need of a region that takes part in the cluster.
type Region struct {
	Shards interface {
		Main() *shard.Shard
		All() []*shard.Shard
		StoppedAt(paxosgroup.Slot) *shard.Shard
	}
	Stoppages  *replaystop.History
	AskSeeding func() (string, error)
}

// ReplayService lets operators resume replay where it has stopped, if automatic healing
// is off or does not help.
type ReplayService struct {
	adminpb.UnimplementedReplayServer
	Name    string // of this region
	Serving func() (Region, error)
}

// Stops implements adminpb.ReplayServer.
func (m *ReplayService) Stops(context.Context, *adminpb.StopsRequest) (*adminpb.StopsResponse, error) {
	region, err := m.Serving()
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	halts := map[string]shard.Halt{}
	for _, s := range region.Shards.All() {
		halts[s.Stops().StopKey()] = s.Snapshot().Halt
	}
	r := &adminpb.StopsResponse{Region: m.Name}
	for _, st := range region.Stoppages.All() {
		halt := halts[st.Shard]
		stop := &adminpb.Stop{
			Shard: st.Shard, Slot: uint64(st.Slot), Transaction: st.Transaction, Region: st.Region, Statement: st.Statement, Table: st.Table, Key: st.Key,
			Expected: st.Expected, Found: st.Found, Problem: st.Problem, Since: timestamppb.New(st.Since), How: st.How, From: st.From,
		}
		if !st.Committed.IsZero() {
			stop.Committed = timestamppb.New(st.Committed)
		}
		switch {
		case !st.Ended.IsZero():
			stop.Ended = timestamppb.New(st.Ended)
		case halt.Stop == nil || halt.Stop.Slot != st.Slot || halt.Stop.Incarnation != st.Incarnation:
			continue // from an earlier run: if the problem persists, it is found again
		default:
			stop.Aid = halt.Aid
		}
		r.Stops = append(r.Stops, stop)
	}
	return r, nil
}

// Mend implements adminpb.ReplayServer.
func (m *ReplayService) Mend(ctx context.Context, r *adminpb.MendRequest) (*adminpb.MendResponse, error) {
	region, err := m.Serving()
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	if r.Region != m.Name {
		return nil, status.Errorf(codes.FailedPrecondition, "this is the sidecar of region %s: connect to that of region %q, with --addr or on its machine", m.Name, r.Region)
	}
	var done string
	switch r.How {
	case "repair":
		done, err = region.Shards.StoppedAt(0).Stops().AskRepair(ctx)
	case "seed":
		done, err = region.AskSeeding()
	case "skip":
		done, err = region.Shards.StoppedAt(paxosgroup.Slot(r.Slot)).Stops().Skip(paxosgroup.Slot(r.Slot))
	default:
		return nil, status.Errorf(codes.InvalidArgument, "unknown method %q: use repair, seed or skip", r.How)
	}
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	region.Shards.Main().Logger().Warn("operator asked for a repair, a seeding or a skip", "method", r.How, "slot", r.Slot, "result", done)
	return &adminpb.MendResponse{Done: done}, nil
}
