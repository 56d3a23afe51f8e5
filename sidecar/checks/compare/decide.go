package compare

import (
	"context"
	"encoding/json"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/verify"
	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/shard"
)

// Decide compares one small part at one slot of a shard's log: some objects, a few rows by key, or a whole table
// without a key. It returns the region that leads the shard, and how the others compare with it. A
// *verify.SkippedError says that the table cannot be locked without keeping writers waiting.
func (c *Comparer) Decide(ctx context.Context, shardName string, p verify.Part) (leader string, regions []*verifypb.RegionResult, err error) {
	s, err := c.shards.Find(shardName)
	if err != nil {
		return "", nil, err
	}
	leader, conn, err := s.ToLeader()
	if err != nil {
		return "", nil, err
	}
	if conn == nil {
		regions, err = c.decide(ctx, s, p)
		return c.cfg.Region, regions, err
	}
	content, err := json.Marshal(p)
	if err != nil {
		return "", nil, err
	}
	result, err := verifypb.NewComparisonsClient(conn).Decide(ctx, &verifypb.DecideRequest{Shard: shardName, Part: content})
	if status.Code(err) == codes.Aborted {
		err = &verify.SkippedError{Why: status.Convert(err).Message()}
	}
	return leader, result.GetRegions(), err
}

// Decide implements verifypb.ComparisonsServer.
func (s comparisonsServer) Decide(ctx context.Context, r *verifypb.DecideRequest) (*verifypb.TableResult, error) {
	x, err := s.comparer.shards.Find(r.Shard)
	if err != nil {
		return nil, status.Error(codes.NotFound, err.Error())
	}
	var p verify.Part
	if err := json.Unmarshal(r.Part, &p); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	regions, err := s.comparer.decide(ctx, x, p)
	if _, skipped := errors.AsType[*verify.SkippedError](err); skipped {
		return nil, status.Error(codes.Aborted, err.Error())
	}
	return &verifypb.TableResult{Regions: regions}, statusOfVerify(err)
}

func (c *Comparer) decide(ctx context.Context, s *shard.Shard, p verify.Part) ([]*verifypb.RegionResult, error) {
	run, end, err := c.begin(ctx, s, p.In())
	if err != nil {
		return nil, err
	}
	defer end()
	if err := run.sendBriefly(ctx, s, p); err != nil {
		return nil, err
	}
	if err := run.catchUp(ctx, 0); err != nil {
		return nil, err
	}
	var regions []*verifypb.RegionResult
	for _, r := range run.regions {
		regions = append(regions, r.result(1, run.leader.Sent()))
	}
	return regions, nil
}

// sendBriefly sends one part. It never sends a repair, whatever kind the caller has named.
func (v *verifyRun) sendBriefly(ctx context.Context, s *shard.Shard, p verify.Part) error {
	if p.Kind == verify.Objects {
		if !s.IsMain() || len(p.Names) == 0 {
			return errors.New("definitions are compared by name, in the log of main")
		}
		_, err := v.leader.Schema(ctx, p.Names...)
		return err
	}
	if err := v.leader.BeBrief(ctx); err != nil {
		return err
	}
	t, err := v.leader.Find(ctx, s.Name(), &p)
	switch {
	case err != nil:
	case len(t.Key) == 0:
		_, err = v.leader.Rows(ctx, *t, nil)
	default:
		_, err = v.leader.Narrow(ctx, *t, p.After, p.Through)
	}
	return err
}
