// Package control serves the operator's commands on shards and on replay: paxosctl shard, migrate
// and replay, and what they ask of other regions.
package control

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"quorate/replication/entry"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/operator/control/controlpb"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
)

// Shards are those of this region.
type Shards interface {
	Main() *shard.Shard
	All() []*shard.Shard
	Find(name string) (*shard.Shard, error)
	Definitions() placement.Definitions
}

// Placer carries out the commands that make, fold and unfold shards.
type Placer struct {
	// CheckSchemas may refuse to give schemas to a shard. Set it before any command arrives.
	CheckSchemas func(ctx context.Context, schemas []string) error

	cfg        *config.Config
	clusterID  uint64
	shards     Shards
	main       *shard.Shard
	clients    shard.Clients
	begun      time.Time // when this process began
	migrations migrations
	changing   *semaphore.Weighted // held by a command that changes definitions
	moving     sync.Map            // by shard, a chan struct{} that holds a token while a command moves it between logs
}

// NewPlacer returns a Placer.
func NewPlacer(cfg *config.Config, clusterID uint64, shards Shards, clients shard.Clients) *Placer {
	return &Placer{
		cfg: cfg, clusterID: clusterID, shards: shards, main: shards.Main(), clients: clients,
		begun: time.Now(), changing: semaphore.NewWeighted(1), migrations: migrations{claims: make(map[string]migration)},
	}
}

// Register registers the service that other regions use.
func (p *Placer) Register(server *grpc.Server) {
	sidecarpb.RegisterShardsServer(server, &placingService{placer: p})
	controlpb.RegisterShardChangesServer(server, &changeService{placer: p})
}

// Place makes a shard or moves it between logs, wherever main is led.
func (p *Placer) Place(ctx context.Context, r *sidecarpb.PlaceRequest) (*sidecarpb.PlaceReply, error) {
	leader, conn, err := p.main.ToLeader()
	if err != nil {
		return nil, err
	}
	if conn == nil {
		return p.place(ctx, r)
	}
	r.ClusterId = p.clusterID
	reply, err := sidecarpb.NewShardsClient(conn).Place(ctx, r)
	if err != nil {
		return nil, admin.Relayed(leader, err)
	}
	return reply, nil
}

// Steps of a migration, beside those of package entry: see migrations.
const (
	claimStep   entry.Step = "claim"
	releaseStep entry.Step = "release"
)

func (p *Placer) place(ctx context.Context, r *sidecarpb.PlaceRequest) (*sidecarpb.PlaceReply, error) {
	step := entry.Step(r.Step)
	if step == entry.Made {
		if err := p.CheckSchemas(ctx, r.Schemas); err != nil {
			return nil, err
		}
		return &sidecarpb.PlaceReply{}, p.main.Make(ctx, r.Shard, r.Schemas, r.Leader)
	}
	x, err := p.shards.Find(r.Shard)
	if err != nil {
		return nil, err
	}
	if x.IsMain() {
		return nil, errors.New("main always has a log of its own: fold or unfold another shard")
	}
	move := map[entry.Step]func(context.Context, *shard.Shard) (time.Duration, error){entry.Apart: p.unfold, entry.Folded: p.foldShard}[step]
	switch {
	case step == claimStep && x.Dropped():
		return nil, fmt.Errorf("no shard %q: it was dropped", x.Name())
	case step == claimStep:
		if err := p.main.AwaitWritable(ctx); err != nil {
			return nil, err
		}
		return p.claim(ctx, x, r)
	case step == releaseStep:
		p.migrations.release(x.Name(), r.Migration)
		return &sidecarpb.PlaceReply{}, nil
	case move == nil:
		return nil, fmt.Errorf("unknown step %q", r.Step)
	}
	if err := p.lockMoving(ctx, x, movedWithin); err != nil {
		return nil, fmt.Errorf("%w: run this command again when that has ended", err)
	}
	defer p.unlockMoving(x)
	if x.Dropped() {
		return nil, fmt.Errorf("no shard %q: it was dropped", x.Name())
	}
	if busy := p.migrations.busy(x.Name(), r.Migration, time.Now()); busy != "" {
		return nil, fmt.Errorf("%s: run this command again when that has ended", busy)
	}
	pause, err := move(ctx, x)
	return &sidecarpb.PlaceReply{PauseNs: int64(pause)}, err
}

// unfold gives a shard a log of its own. It returns for how long no region took its writes.
func (p *Placer) unfold(ctx context.Context, x *shard.Shard) (time.Duration, error) {
	if err := p.prepareMove(ctx, x, true); err != nil {
		return 0, err
	}
	since, release, err := p.holdForOwnLog(ctx, x)
	if err != nil {
		return 0, err
	}
	defer func() { release(err != nil) }()
	closed, err := p.main.SetApart(ctx, x.Name())
	if err != nil {
		return 0, err
	}
	opened, err := p.awaitOpen(ctx, x)
	return opened.Sub(shard.Paused(closed, since)), err
}

// foldShard is the opposite.
func (p *Placer) foldShard(ctx context.Context, x *shard.Shard) (time.Duration, error) {
	if err := p.prepareMove(ctx, x, false); err != nil {
		return 0, err
	}
	var since time.Time
	if x.Leader() == p.cfg.Region { // otherwise that region has them wait
		var release func(stays bool)
		since, release = p.clients.Hold(ctx, x.Name(), p.cfg.Region)
		defer release(true)
	}
	closed, err := p.askClose(ctx, x)
	if err != nil {
		return 0, err
	}
	err = p.main.Fold(ctx, x.Name())
	return time.Since(shard.Paused(closed, since)), err
}

// prepareMove returns when a shard can get a log of its own, or lose it, with a short pause.
func (p *Placer) prepareMove(ctx context.Context, x *shard.Shard, apart bool) (err error) {
	placed := x.Snapshot().Placement
	_, err = placed.Prepare(apart).Run(func(placement.Step) error { // its only one is AwaitNextWriter
		if !apart {
			return shard.AwaitNextWriter(ctx, x, p.main)
		}
		if err := x.AwaitLeader(ctx); err != nil {
			return err
		}
		if err := p.main.AwaitOlderWriters(ctx); err != nil {
			return err
		}
		return shard.AwaitNextWriter(ctx, p.main, x)
	})
	if err != nil {
		return fmt.Errorf("shard %s was not moved: %w", x.Name(), err)
	}
	return nil
}

// awaitOpen returns since when a region has taken the shard's writes.
func (p *Placer) awaitOpen(ctx context.Context, s *shard.Shard) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, shard.WritableWait)
	defer cancel()
	for {
		for _, region := range p.cfg.Current().Regions {
			asked := time.Now()
			r := s.RegionStatus()
			if region.Name != p.cfg.Region {
				if region.Name != r.Leader {
					continue
				}
				r = s.Peers().Ask(ctx, region.Name, p.clusterID)
			}
			if r.Reachable && r.Writable {
				return asked.Add(time.Since(asked) / 2).Add(-r.WritableFor), nil
			}
		}
		select {
		case <-time.After(shard.WritableEvery):
		case <-ctx.Done():
			return time.Time{}, fmt.Errorf("shard %s has a log of its own, but no region takes its writes yet: %w", s.Name(), ctx.Err())
		}
	}
}

// askClose has the region that leads the shard close it, and returns since when. If that
// region is lost, another leads the shard in a moment.
func (p *Placer) askClose(ctx context.Context, s *shard.Shard) (time.Time, error) {
	deadline := time.Now().Add(shard.ElectedWithin)
	for {
		closed, err := p.askCloseOnce(ctx, s)
		if !errors.Is(err, admin.ErrNoLeader) || time.Now().After(deadline) {
			return closed, err
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return closed, err
		}
	}
}

func (p *Placer) askCloseOnce(ctx context.Context, s *shard.Shard) (time.Time, error) {
	placed := s.Snapshot().Placement
	apart, closed := placed.Apart, placed.Apart && !placed.MayOpen()
	switch {
	case !apart:
		return time.Time{}, fmt.Errorf("shard %s is folded already", s.Name())
	case closed:
		return time.Now(), nil
	}
	leader := s.Leader()
	switch leader {
	case "":
		return time.Time{}, fmt.Errorf("%w shard %s at the moment: see paxosctl status --shard %[2]s", admin.ErrNoLeader, s.Name())
	case p.cfg.Region:
		return s.CloseLog(ctx)
	}
	conn, err := s.Peers().Conn(leader)
	if err != nil {
		return time.Time{}, err
	}
	reply, err := sidecarpb.NewShardsClient(conn).Close(ctx, &sidecarpb.ShardCloseRequest{ClusterId: p.clusterID, Shard: s.Name()})
	if status.Code(err) == codes.Unavailable {
		return time.Time{}, fmt.Errorf("%w shard %s at the moment: region %s, the last to do so, does not answer", admin.ErrNoLeader, s.Name(), leader)
	}
	if err != nil {
		return time.Time{}, fmt.Errorf("region %s, which leads shard %s: %s", leader, s.Name(), status.Convert(err).Message())
	}
	return time.Now().Add(-time.Duration(reply.ClosedNs)), nil
}

// holdForOwnLog has the clients of a folded shard wait, because the region that leads the
// shard's group is about to take its writes. release says whether that has failed.
func (p *Placer) holdForOwnLog(ctx context.Context, s *shard.Shard) (since time.Time, release func(failed bool), err error) {
	if err := s.AwaitLeader(ctx); err != nil {
		return since, nil, err
	}
	st := s.Group().Status()
	to := st.Membership.RegionOf(st.Leader)
	since, held := p.clients.Hold(ctx, s.Name(), to)
	return since, func(failed bool) { held(failed || to == p.cfg.Region) }, nil
}
