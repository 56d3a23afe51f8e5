package adminserver

import (
	"cmp"
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/tick"
)

// followInterval is the interval at which a followed log is read.
const followInterval = 100 * time.Millisecond

// service serves a Backend over gRPC.
type service struct {
	adminpb.UnimplementedAdminServer
	backend admin.Backend
}

func (s *service) Status(ctx context.Context, r *adminpb.StatusRequest) (*adminpb.StatusResponse, error) {
	st, err := statusOf(ctx, s.backend, cmp.Or(r.GetShard(), admin.MainShard), r.GetAll())
	if err != nil {
		return nil, rpcError(err)
	}
	return admin.StatusToProto(st), nil
}

// statusOf returns the status of the log that orders a shard's commits.
func statusOf(ctx context.Context, b admin.Backend, shard string, all bool) (admin.ClusterStatus, error) {
	if shard == admin.MainShard {
		return b.Status(ctx, all)
	}
	return b.ShardStatus(ctx, shard, all)
}

func (s *service) Leader(ctx context.Context, _ *adminpb.LeaderRequest) (*adminpb.LeaderResponse, error) {
	st, err := s.backend.Status(ctx, false)
	if err != nil {
		return nil, rpcError(err)
	}
	if st.Leader == "" {
		return nil, rpcError(admin.ErrNoLeader)
	}
	return &adminpb.LeaderResponse{
		Region:   st.Leader,
		Writable: st.Leader == st.Region && st.Own().Writable,
	}, nil
}

func (s *service) Transfer(ctx context.Context, r *adminpb.TransferRequest) (*adminpb.TransferResponse, error) {
	before, err := s.backend.Status(ctx, false)
	if err != nil {
		return nil, rpcError(err)
	}
	response := &adminpb.TransferResponse{From: before.Leader}
	if before.Leader == r.GetTo() && r.GetTo() != "" {
		return response, nil // it is the leader already: nothing pauses
	}
	pause, err := s.backend.Transfer(ctx, r.GetTo(), admin.RequestedOptions(r.GetForce(), r.MaxPauseNs))
	if err != nil {
		return nil, rpcError(err)
	}
	response.Ended = uint32(pause.Ended)
	response.PauseMs, response.DrainMs, response.PauseMeasured = milliseconds(pause.Total), milliseconds(pause.Drain), true
	return response, nil
}

func milliseconds(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

func (s *service) LogRead(r *adminpb.LogReadRequest, stream grpc.ServerStreamingServer[adminpb.LogEntry]) error {
	ctx := stream.Context()
	from, left := r.GetFrom(), int(r.GetLimit())
	for {
		err := s.backend.ReadLog(ctx, cmp.Or(r.GetShard(), admin.MainShard), from, left, r.GetChanges(), func(e admin.LogEntry) error {
			from = uint64(e.Slot) + 1
			if left > 0 {
				left--
			}
			return sendEntry(e, stream.Send)
		})
		if err != nil {
			return rpcError(err)
		}
		if !r.GetFollow() || r.GetLimit() > 0 && left == 0 {
			return nil
		}
		if err := tick.Sleep(ctx, followInterval); err != nil {
			return rpcError(err)
		}
	}
}

func (s *service) MemberApply(ctx context.Context, r *adminpb.MemberApplyRequest) (*adminpb.MemberApplyResponse, error) {
	changes, err := s.backend.ApplyMembers(ctx, r.GetDryRun())
	if err != nil {
		return nil, rpcError(err)
	}
	return &adminpb.MemberApplyResponse{Changes: changes}, nil
}

func (s *service) Version(context.Context, *adminpb.VersionRequest) (*adminpb.VersionResponse, error) {
	v := s.backend.Version()
	return &adminpb.VersionResponse{
		Version:   v.Version,
		Commit:    v.Commit,
		GoVersion: v.GoVersion,
		Protocol:  v.Protocol,
		Postgres:  v.Postgres,
	}, nil
}

func (s *service) Gateway(context.Context, *adminpb.GatewayRequest) (*adminpb.GatewayResponse, error) {
	g := s.backend.Gateway()
	return &adminpb.GatewayResponse{Address: g.Address, Database: g.Database}, nil
}

// rpcError gives an error of the backend the status code on which callers act.
func rpcError(err error) error {
	switch {
	case errors.Is(err, admin.ErrNoLeader):
		return status.Error(codes.NotFound, err.Error())
	case errors.Is(err, admin.ErrUnknownRegion), errors.Is(err, admin.ErrUnknownShard):
		return status.Error(codes.InvalidArgument, err.Error())
	case errors.Is(err, admin.ErrCompacted):
		return status.Error(codes.OutOfRange, err.Error())
	case admin.ReasonOf(err) != nil:
		return admin.Refusal(err)
	case errors.Is(err, context.Canceled):
		return status.Error(codes.Canceled, err.Error())
	case errors.Is(err, context.DeadlineExceeded):
		return status.Error(codes.DeadlineExceeded, err.Error())
	}
	if _, ok := status.FromError(err); ok {
		return err
	}
	return status.Error(codes.Unknown, err.Error())
}
