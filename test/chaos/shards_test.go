package chaos

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"quorate/sidecar/status/admin/adminpb"
)

var shards = flag.Int("chaos.shards", 3, "with the feature shards: so many, each with workloads of its own and led in a region of its own")

const mainShard = "main"

// split gives the run several shards, each with workloads of its own.
func (r *run) split(shards int) {
	for n := 1; n < shards; n++ {
		s := &run{Cluster: r.Cluster, journal: r.journal, shard: fmt.Sprintf("s%d", n)}
		s.shards, s.stamps = r.shards, newStamps(s)
		s.works = workloads(s)
		r.shards = append(r.shards, s)
		r.Exec(r.Leader(), "CREATE SCHEMA "+s.shard)
		r.Eventually(time.Minute, "create shard "+s.shard, func(ctx context.Context) error {
			return s.place(ctx, r.Names[0], "create", &adminpb.ShardPlaceRequest{Schemas: []string{s.shard}, Leader: r.Names[n%len(r.Names)]})
		})
	}
	for _, s := range r.shards {
		s.shards = r.shards
	}
}

// schema returns where the shard's tables are.
func (r *run) schema() string {
	if r.shard == mainShard {
		return "public"
	}
	return r.shard
}

// place has a region's sidecar make the shard or move it between logs.
func (r *run) place(ctx context.Context, region, step string, p *adminpb.ShardPlaceRequest) error {
	p.Name, p.Step = r.shard, step
	return r.admin(ctx, region, 20*time.Second, func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := adminpb.NewShardsClient(conn).Place(ctx, p)
		return err
	})
}

// handShard has a region lead the shard.
func (r *run) handShard(ctx context.Context, to string) error {
	return r.admin(ctx, to, 5*time.Second, func(ctx context.Context, conn *grpc.ClientConn) error {
		_, err := adminpb.NewShardsClient(conn).Transfer(ctx, &adminpb.ShardTransferRequest{Name: r.shard, To: to, Force: true})
		return err
	})
}

// spread has each shard beside main led in its preferred region, with a log of its own.
func (r *run) spread(ctx context.Context) error {
	if len(r.shards) == 1 {
		return nil
	}
	var known *adminpb.ShardListResponse
	err := r.admin(ctx, r.Names[0], 5*time.Second, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		known, err = adminpb.NewShardsClient(conn).List(ctx, &adminpb.ShardListRequest{})
		return err
	})
	if err != nil {
		return err
	}
	var errs []error
	for i, now := range known.Shards {
		s := r.shards[i]
		s.nowLeads(now.Leader)
		switch {
		case i == 0 && now.Leader != r.Names[0]:
			errs = append(errs, errors.New("main is led by "+now.Leader), r.handOver(ctx, r.Names[0], r.Names[0]))
		case !now.Apart:
			errs = append(errs, errors.New(s.shard+" is folded"), s.place(ctx, r.Names[0], "unfold", &adminpb.ShardPlaceRequest{}))
		case i > 0 && now.Leader != now.PreferredLeader:
			errs = append(errs, fmt.Errorf("%s is led by %q", s.shard, now.Leader), s.handShard(ctx, now.PreferredLeader))
		}
	}
	return errors.Join(errs...)
}

// shardKinds are the faults of a cluster with several shards.
var shardKinds = []kind{
	{"fold", 14, []role{anybody}, fold},
	{"transfer shard", 7, []role{anybody}, transferShard},
	{"move unseen", 6, []role{anybody}, oneAtATime(moveUnseen)},
	{"move around a stall", 6, []role{anybody}, oneAtATime(moveAroundStall)},
}

func (r *run) moved(f fault) *run { return r.shards[1+f.n%(len(r.shards)-1)] }

// fold gives a shard's commits to main's log, and has a log of its own order them again
// later. Either is also done if an earlier fault has left the shard in the other state.
func fold(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	s, asked := r.moved(f), r.Names[f.n/2%len(r.Names)]
	return func(ctx context.Context) error {
		return s.place(ctx, asked, "unfold", &adminpb.ShardPlaceRequest{})
	}, s.place(ctx, asked, "fold", &adminpb.ShardPlaceRequest{})
}

// refold moves a shard to main's log and back, or the other way round.
func refold(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	back, err := fold(ctx, r, f)
	if moved := back(ctx); err != nil && moved == nil {
		_, _ = fold(ctx, r, f) // an error: its moment has come
	}
	return func(context.Context) error { return nil }, nil
}

// transferShard hands a shard to another region.
func transferShard(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	return nil, r.moved(f).handShard(ctx, r.Names[f.n/2%len(r.Names)])
}
