package sidecar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/paxosgroup/peer"
	"quorate/replication/entry"
	"quorate/sidecar/checks/compare"
	"quorate/sidecar/checks/compare/verifypb"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/consumers/archiver"
	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/consumers/replicationslots"
	"quorate/sidecar/consumers/replicationslots/slotspb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/operator/console"
	"quorate/sidecar/operator/control"
	"quorate/sidecar/operator/control/controlpb"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/sidecar/status/health"
)

// backend answers operators. It exists from the sidecar's start; it has its parts once
// the sidecar has joined the cluster.
type backend struct {
	cfg     *config.Config
	regions *cluster.Regions
	db      *pgserver.Server // nil: a witness
	member  *cluster.Member  // nil while the sidecar stands still
	log     *slog.Logger

	stopped bool // permanently, and note says why
	seeding *seeding.Progress
	events  *console.Events

	mu       sync.Mutex
	parts    *parts
	note     string // what the sidecar is waiting for before it joins
	standing string // meanwhile; see admin.RegionStatus
}

// say records what the sidecar is waiting for, and logs it if it is new.
func (b *backend) say(note string) {
	b.mu.Lock()
	news := note != b.note && note != ""
	b.note = note
	b.mu.Unlock()
	if news {
		b.log.Info("not taking part in the cluster yet", "reason", note)
	}
}

func (b *backend) stand(standing string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.standing = standing
}

// hasLeft is gateway.Config.HasLeft.
func (b *backend) hasLeft() bool {
	b.mu.Lock()
	retired := b.standing == admin.StandingRetired
	b.mu.Unlock()
	return retired || b.regions.HasLeft()
}

func (b *backend) run(s *parts) {
	b.mu.Lock()
	b.parts = s
	b.mu.Unlock()
}

func (b *backend) running() (s *parts, note string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.parts, cmp.Or(b.note, "the sidecar has just started")
}

// serving returns the parts or, if there are none yet, the reason.
func (b *backend) serving() (*parts, error) {
	s, note := b.running()
	if s == nil {
		return nil, errors.New(note)
	}
	return s, nil
}

// Version implements admin.Backend.
func (b *backend) Version() admin.VersionInfo {
	v := admin.Build()
	v.Protocol, v.Postgres = peer.ProtocolVersion, b.db.ServerVersion()
	return v
}

// Status implements admin.Backend.
func (b *backend) Status(ctx context.Context, all bool) (admin.ClusterStatus, error) {
	if s, _ := b.running(); s != nil {
		return s.main.Status(ctx, all), nil
	}
	return b.regions.Status(ctx, b.outside(), 0, paxosgroup.Membership{}, all), nil
}

// outside returns the status of this region while it has no parts.
func (b *backend) outside() admin.RegionStatus {
	_, note := b.running()
	b.mu.Lock()
	own := admin.RegionStatus{Name: b.cfg.Region, Reachable: true, State: admin.StateStarting, Role: admin.RoleFollower, Health: note, Standing: b.standing}
	b.mu.Unlock()
	if b.cfg.Own().IsGateway() { // a region of unknown kind is taken for a voter
		own.Kind = config.KindGateway
	}
	switch failure, loading := b.seeding.Problem(), b.seeding.String(); {
	case b.stopped && own.Standing != "":
		own.State, own.Problems = admin.StateStopped, health.Kinds{health.Recovery}
	case b.stopped:
		own.State, own.Problems = admin.StateStopped, health.Kinds{health.LogDamaged}
	case failure != "":
		own.State, own.Health, own.Problems = admin.StateSeeding, failure, health.Kinds{health.NotJoined, health.SeedingFailed}
	case loading != "":
		own.State, own.Health, own.Problems = admin.StateSeeding, loading, health.Kinds{health.NotJoined, health.Seeding}
	default:
		own.Problems = health.Kinds{health.NotJoined}
	}
	return own
}

// ShardStatus implements admin.Backend.
func (b *backend) ShardStatus(ctx context.Context, name string, all bool) (admin.ClusterStatus, error) {
	p, err := b.serving()
	if err != nil {
		return admin.ClusterStatus{}, err
	}
	return p.region.Shards().StatusFor(ctx, name, all)
}

// Transfer implements admin.Backend.
func (b *backend) Transfer(ctx context.Context, to string, how admin.TransferOptions) (admin.Pause, error) {
	if _, ok := cluster.Configured(b.cfg, to); !ok {
		return admin.Pause{}, fmt.Errorf("%w: %q", admin.ErrUnknownRegion, to)
	}
	s, note := b.running()
	if s == nil {
		return admin.Pause{}, fmt.Errorf("%w: %s", admin.ErrNoLeader, note)
	}
	return s.main.Transfers().AskTransfer(ctx, to, how)
}

// ApplyMembers implements admin.Backend.
func (b *backend) ApplyMembers(ctx context.Context, dryRun bool) ([]string, error) {
	s, note := b.running()
	if s == nil {
		return nil, fmt.Errorf("%w: %s", admin.ErrNoLeader, note)
	}
	return s.members.AskApplyMembers(ctx, dryRun)
}

// Fresh implements admin.Backend.
func (b *backend) Fresh(ctx context.Context) (paxosgroup.Slot, error) {
	s, note := b.running()
	switch {
	case s == nil:
		return 0, errors.New(note)
	case !b.cfg.Own().HasDatabase():
		return 0, fmt.Errorf("a %s has no database", b.cfg.Own().Kind)
	}
	return s.region.Shards().Fresh(ctx)
}

// ReadLog implements admin.Backend.
func (b *backend) ReadLog(ctx context.Context, name string, from uint64, limit int, changes bool, yield func(admin.LogEntry) error) error {
	p, err := b.serving()
	if err != nil {
		return err
	}
	s, err := p.region.Shards().FindForOperator(name)
	if err != nil {
		return err
	}
	further := p.region.Databases()
	return s.Commits().ReadLog(ctx, from, limit, changes, func(e admin.LogEntry) error {
		for _, d := range further {
			if d.ID == entry.Database(e.Database) {
				e.DatabaseName = d.Name
			}
		}
		return yield(e)
	})
}

// Gateway implements admin.Backend.
func (b *backend) Gateway() admin.GatewayInfo {
	g := admin.GatewayInfo{Address: b.cfg.Listen.Postgres}
	if b.db != nil {
		g.Database = b.db.DatabaseName()
	}
	return g
}

// register registers the services of paxosctl that need the parts.
func (b *backend) register(server *grpc.Server) {
	sidecarpb.RegisterRecordsServer(server, b.records())
	verifypb.RegisterVerificationServer(server, &compare.Service{Serving: partOf(b, func(p *parts) *compare.Comparer { return p.comparer })})
	adminpb.RegisterReplayServer(server, &control.ReplayService{Name: b.cfg.Region, Serving: partOf(b, func(p *parts) control.Region {
		return control.Region{Shards: p.region.Shards(), Stoppages: p.region.Stoppages(), AskSeeding: p.region.AskSeeding}
	})})
	adminpb.RegisterDatabasesServer(server, &control.DatabasesService{Serving: partOf(b, func(p *parts) control.Databases { return p.region })})
	archiverpb.RegisterBackupsServer(server, &archiver.Service{Serving: partOf(b, func(p *parts) *archiver.Archiver { return p.archiver })})
	slotspb.RegisterReplicationSlotsServer(server, &replicationslots.OperatorService{Serving: partOf(b, func(p *parts) *replicationslots.Service { return p.slots })})
	controlpb.RegisterShardChangesServer(server, &control.ChangeService{Serving: partOf(b, func(p *parts) *control.Placer { return p.placer })})
	adminpb.RegisterShardsServer(server, &control.ShardsService{Serving: partOf(b, func(p *parts) *control.Placer { return p.placer })})
}

// records serves the cluster record, to operators and to other regions.
func (b *backend) records() *cluster.RecordService {
	return &cluster.RecordService{Serving: partOf(b, func(p *parts) *cluster.Records { return p.records })}
}

// partOf returns a function that returns one of the parts or, if there are none yet, the reason.
func partOf[T any](b *backend, pick func(*parts) T) func() (T, error) {
	return func() (part T, err error) {
		p, err := b.serving()
		if err != nil {
			return part, err
		}
		return pick(p), nil
	}
}
