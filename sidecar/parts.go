package sidecar

import (
	"context"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/sidecar/checks/compare"
	"quorate/sidecar/checks/patrol"
	"quorate/sidecar/cluster"
	"quorate/sidecar/consumers/archiver"
	"quorate/sidecar/consumers/changefeed"
	"quorate/sidecar/consumers/replicationslots"
	"quorate/sidecar/host/config"
	"quorate/sidecar/operator/control"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/region"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/snapshot"
)

// parts are the region and the services around it, in a sidecar that takes part in the cluster.
type parts struct {
	cfg       *config.Config
	clusterID uint64
	region    *region.Region
	main      *shard.Shard
	members   *cluster.Reconfigurer // nil until join
	records   *cluster.Records      // nil until join
	placer    *control.Placer
	comparer  *compare.Comparer
	patrol    *patrol.Patrol
	feed      *changefeed.Feed
	slots     *replicationslots.Service // nil until keepReplicationSlots
	remote    *shardlog.Remote
	images    *snapshot.Server   // nil until serve
	archiver  *archiver.Archiver // nil until addArchiver
}

func (p *process) newParts(c shard.Config) *parts {
	outcomes := &compare.Outcomes{}
	flushed := func() uint64 { return p.slots.Flushed(mainGroup) }
	r := region.New(region.Config{Shards: c, LogFlushed: flushed, Seeding: p.back.seeding, Outcomes: outcomes, Prober: p.prober, Examiner: p.profiles, Dial: p.peers.Conn,
		Doubt: p.gateway.Local().Doubt(), GatewayClients: p.gateway.Local().Clients(), Result: p.gateway.Local().Results().Take,
		Explain: p.gateway.Local().EarlyCommits().Explain, Blame: p.gateway.Local().EarlyCommits().Blame})
	shards := r.Shards()
	remote := &shardlog.Remote{Clients: p.peers, ClusterID: c.ClusterID, Region: p.cfg.Region, RecoveryGap: shards.RecoveryGap,
		IsGateway: func(m paxosgroup.Member) bool { return cluster.IsGateway(p.cfg, m) }}
	feed := changefeed.New(p.cfg, c.ClusterID, shards, remote, p.registry)
	if p.cfg.Feed.Enabled {
		shards.AddConsumer(shardlog.Reading(shardlog.Feed, feed.Consumed))
		shards.AddToStatus(feed.AddToStatus)
		r.Health().AddSource(feed.ReportHealth)
	}
	comparer := compare.New(p.cfg, c.ClusterID, shards, outcomes)
	patrolling := patrol.New(patrol.Config{Region: p.cfg, ClusterID: c.ClusterID, Shards: shards, Database: r, Doubt: p.gateway.Local().Doubt(),
		Comparer: comparer, Registry: p.registry, Logger: p.log})
	shards.AddToStatus(patrolling.AddToStatus)
	if p.db != nil {
		shards.AddToStatus(func(_ string, s *admin.RegionStatus) { s.Databases = control.DatabaseNames(p.db.DatabaseName(), r) })
	}
	r.Health().AddSource(patrolling.ReportHealth)
	return &parts{
		cfg: p.cfg, clusterID: c.ClusterID, region: r, main: shards.Main(), feed: feed,
		placer:   control.NewPlacer(p.cfg, c.ClusterID, shards, c.Clients),
		comparer: comparer,
		patrol:   patrolling,
		remote:   remote,
	}
}

// join gives main its consensus group.
func (p *parts) join(group *runner.Group, directory *cluster.Directory, duties func() []string) {
	p.main.Join(group)
	p.members = cluster.NewReconfigurer(p.cfg, p.clusterID, p.region.Shards(), p.main.Transfers())
	p.records = cluster.NewRecords(p.members, directory, cluster.Region{
		Status: p.RegionStatus, InFeed: p.feed.Counts, FeedCarrying: p.feed.Carrying, Duties: duties,
	})
}

// register registers the services that other regions use.
func (p *parts) register(server *grpc.Server) {
	p.region.Register(server)
	p.placer.Register(server)
	p.comparer.Register(server)
	p.patrol.Register(server)
	p.slots.Register(server)
	p.remote.Register(server, func(name string) (shardlog.Group, error) {
		s, err := p.region.Shards().Find(name)
		if err != nil {
			return nil, err
		}
		return s.Group(), nil
	})
	p.archiver.Register(server)
}

// run runs all parts until ctx ends or one fails. db is nil in a witness.
func (p *parts) run(ctx context.Context, db *pgserver.Server, member *cluster.Member) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return p.region.Run(ctx, db, member) })
	if db != nil {
		g.Go(func() error {
			db.WatchPrograms(ctx, func(text, fix string) { p.region.Health().Set(health.Programs, health.Of(text, fix)) })
			return nil
		})
	}
	p.region.Shards().ForEach(ctx, g, func(ctx context.Context, s *shard.Shard) error {
		if s.IsMain() {
			return p.members.AdmitLearners(ctx)
		}
		return p.members.FollowMain(ctx, cluster.ShardGroup{Name: s.Name(), Group: s.Group(), Peers: s.Peers(), Log: s.Logger(), Leader: s.Transfers()})
	})
	if p.cfg.Backup.Enabled() {
		g.Go(func() error { return p.archiver.Run(ctx) })
	}
	g.Go(func() error { return p.slots.Run(ctx) })
	g.Go(func() error { return p.patrol.Run(ctx) })
	g.Go(func() error { return p.records.Run(ctx) })
	greeter := &cluster.Greeter{Member: member, Main: cluster.ShardGroup{Group: p.main.Group(), Peers: p.main.Peers(), Log: p.main.Logger()}, Health: p.region.Health()}
	g.Go(func() error { return greeter.Run(ctx) })
	if p.cfg.Feed.Enabled {
		g.Go(func() error { return p.feed.Run(ctx) })
	}
	return g.Wait()
}

// AddReplica implements cluster.Serving.
func (p *parts) AddReplica(ctx context.Context, region string) (paxosgroup.ReplicaID, paxosgroup.Membership, error) {
	return p.members.AddReplica(ctx, region)
}

// ApplyMembers implements cluster.Serving.
func (p *parts) ApplyMembers(ctx context.Context, dryRun bool) ([]string, error) {
	return p.members.ApplyMembers(ctx, dryRun)
}

// RegionStatus implements cluster.Serving.
func (p *parts) RegionStatus() admin.RegionStatus { return p.main.RegionStatus() }

// Transfer implements cluster.Serving.
func (p *parts) Transfer(ctx context.Context, to, why string, force bool) (admin.Pause, error) {
	return p.main.Transfers().Transfer(ctx, to, why, admin.TransferOptions{Force: force})
}

// LowestBase implements cluster.Serving.
func (p *parts) LowestBase() (paxosgroup.Base, error) { return p.main.LowestBase() }
