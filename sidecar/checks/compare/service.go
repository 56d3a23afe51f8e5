package compare

import (
	"context"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
)

// Shards are those of this region.
type Shards interface {
	Main() *shard.Shard
	All() []*shard.Shard
	Find(name string) (*shard.Shard, error)
}

// Comparer runs comparisons in a region that takes part in the cluster.
type Comparer struct {
	cfg       *config.Config
	clusterID uint64
	shards    Shards
	outcomes  *Outcomes
}

// New returns a Comparer. Replay must pass its parts of comparisons to outcomes.
func New(cfg *config.Config, clusterID uint64, shards Shards, outcomes *Outcomes) *Comparer {
	return &Comparer{cfg: cfg, clusterID: clusterID, shards: shards, outcomes: outcomes}
}

// Register registers the service that other regions use.
func (c *Comparer) Register(server *grpc.Server) {
	verifypb.RegisterComparisonsServer(server, comparisonsServer{comparer: c})
}

// comparisonsServer serves comparisons to other regions.
type comparisonsServer struct {
	verifypb.UnimplementedComparisonsServer
	comparer *Comparer
}

// VerifyShard implements verifypb.ComparisonsServer.
func (s comparisonsServer) VerifyShard(r *verifypb.VerifyRequest, stream grpc.ServerStreamingServer[verifypb.TableResult]) error {
	x, err := s.comparer.shards.Find(r.Shard)
	if err != nil {
		return status.Error(codes.NotFound, err.Error())
	}
	return statusOfVerify(s.comparer.verifyDatabases(stream.Context(), x, r, stream.Send))
}

// Outcomes implements verifypb.ComparisonsServer.
func (s comparisonsServer) Outcomes(ctx context.Context, r *verifypb.OutcomesRequest) (*verifypb.OutcomesReply, error) {
	return s.comparer.outcomes.report(ctx, r)
}

// Service implements verifypb.VerificationServer.
type Service struct {
	verifypb.UnimplementedVerificationServer
	Serving func() (*Comparer, error)
}

// Verify implements verifypb.VerificationServer.
func (v *Service) Verify(r *verifypb.VerifyRequest, stream grpc.ServerStreamingServer[verifypb.TableResult]) error {
	c, err := v.Serving()
	if err != nil {
		return status.Error(codes.Unavailable, "this sidecar has not joined the cluster yet: "+err.Error())
	}
	for _, x := range c.shards.All() {
		if err := c.verifyWhereLed(stream.Context(), x, r, stream.Send); err != nil {
			return statusOfVerify(err)
		}
	}
	return nil
}

func statusOfVerify(err error) error {
	if e, elsewhere := errors.AsType[*admin.NotLeaderError](err); elsewhere {
		if e.Leader == "" {
			return status.Error(codes.NotFound, "no leader is known here at the moment: try again, or see paxosctl status")
		}
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	return err
}

// verifyWhereLed has the region that leads the shard compare its tables, unless main's log has
// them.
func (c *Comparer) verifyWhereLed(ctx context.Context, s *shard.Shard, r *verifypb.VerifyRequest, tell func(*verifypb.TableResult) error) error {
	if !s.Snapshot().Apart {
		return nil
	}
	leader, conn, err := s.ToLeader()
	switch {
	case errors.Is(err, admin.ErrNoLeader):
		return &admin.NotLeaderError{}
	case err != nil:
		return err
	case conn == nil:
		return c.verifyDatabases(ctx, s, r, tell)
	}
	stream, err := verifypb.NewComparisonsClient(conn).VerifyShard(ctx, &verifypb.VerifyRequest{Tables: r.Tables, Repair: r.Repair, Shard: s.Name(), Database: r.Database}, grpc.MaxCallRecvMsgSize(64<<20))
	if err != nil {
		return err
	}
	for {
		result, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("region %s, which leads shard %s: %s", leader, s.Name(), status.Convert(err).Message())
		}
		if err := tell(result); err != nil {
			return err
		}
	}
}
