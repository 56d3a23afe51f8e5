package sidecar

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/checks/profile"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/consumers/replicationslots"
	"quorate/sidecar/gateway"
	"quorate/sidecar/gateway/balancer"
	"quorate/sidecar/host/config"
	"quorate/sidecar/host/cputuning"
	"quorate/sidecar/host/fdstore"
	"quorate/sidecar/host/sparememory"
	"quorate/sidecar/operator/console"
	"quorate/sidecar/operator/diagnoser"
	"quorate/sidecar/operator/recovery"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/probing"
	"quorate/sidecar/region/xidfloor"
	"quorate/sidecar/shard/durablelog"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/admin/adminserver"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/history"
)

// Every cluster has the shard main and its group. Further shards and their groups are created while it runs.
const (
	mainShard = "main"
	mainGroup = durablelog.MainGroup
)

// errSuperseded ends a run whose replica must never vote again.
var errSuperseded = errors.New("data_dir was restored to an earlier state")

// unattendedMax is how long clients may wait at the gateway's ports while the sidecar starts,
// and while it stops. Then they are refused, so that they try their next host.
const unattendedMax = 5 * time.Second

// Run runs a sidecar. It returns nil when ctx ends, and otherwise why the sidecar
// cannot continue.
func Run(ctx context.Context, cfg config.Config, log *slog.Logger) error {
	log = log.With("region", cfg.Region)
	pgsession.LogEndedTo(log)
	catalog.KeepLoadedFilesIn(cfg.DataDir)
	fdstore.Inherit(unattendedMax)
	takeServerStops(cfg.DataDir) // it was meant for an earlier process
	var adoptionFailed time.Time
	for {
		err := damagedLog(run(ctx, cfg, log, &adoptionFailed))
		if ctx.Err() == nil {
			gateway.ForgetPorts()
		}
		if errors.Is(err, errRecovering) && ctx.Err() == nil {
			continue
		}
		if errors.Is(err, errDamaged) && ctx.Err() == nil {
			return standStill(ctx, cfg, err, log)
		}
		if !errors.Is(err, errSuperseded) || ctx.Err() != nil {
			return err
		}
		log.Error("replica retired: the region rejoins as a new replica and is re-seeded", "err", err)
	}
}

// process is one run of a replica, with everything that it needs from its start on.
type process struct {
	cfg       *config.Config
	log       *slog.Logger
	db        *pgserver.Server // nil in a witness
	prober    *probing.Prober  // nil in a witness
	access    *cluster.Access
	peers     *cluster.Clients
	member    *cluster.Member
	back      *backend
	diagnose  *diagnoser.Diagnoser
	history   *history.History
	registry  *prometheus.Registry
	gateway   *gateway.Gateway
	ids       *xidfloor.Keeper // nil in a witness
	profiles  *profile.Keeper
	directory *cluster.Directory
	recovery  *recovery.Region

	slots    durablelog.Log
	restored map[paxosgroup.GroupID]paxosgroup.Restored // content of the log when it was opened
}

func run(ctx context.Context, cfg config.Config, log *slog.Logger, adoptionFailed *time.Time) error {
	if err := os.MkdirAll(cfg.DataDir, 0o700); err != nil {
		return fmt.Errorf("data_dir: %w", err)
	}
	if err := recovery.CompleteSwitch(&cfg); err != nil {
		return err
	}
	id, err := cluster.LoadIdentity(cfg.DataDir)
	if err != nil {
		return err
	}
	if id != nil && (id.Cluster != cfg.Cluster || id.Region != cfg.Region) {
		return fmt.Errorf("data_dir %s belongs to region %s of cluster %s, the configuration names region %s of cluster %s", cfg.DataDir, id.Region, id.Cluster, cfg.Region, cfg.Cluster)
	}
	if err := cluster.HideLost(&cfg, id); err != nil {
		return err
	}
	p := &process{cfg: &cfg, log: log, registry: prometheus.NewRegistry()}
	if p.directory, err = cluster.OpenDirectory(&cfg, id); err != nil {
		return err
	}
	if p.slots, p.restored, err = durablelog.Open(&cfg, log); err != nil {
		return err
	}
	defer func() { p.slots.Close() }()
	_, has := p.restored[mainGroup]
	switch {
	case has && id == nil:
		return fmt.Errorf("%s holds a log, but %s has no %s: they belong together; if the identity is lost, move both away and start again: the region then joins as a new replica", cfg.Log.Where(), cfg.DataDir, cluster.IdentityFile)
	case !has && id != nil && id.Began:
		return fmt.Errorf("the log in %s is lost, and with it this replica's promises, so that it must not vote again. Bring the log back, or move data_dir %s away and empty the database: the region then joins as a new replica", cfg.Log.Where(), cfg.DataDir)
	}
	if cfg.Own().HasDatabase() {
		if p.db, err = pgserver.New(pgserver.Config{Postgres: cfg.Postgres, SeedDir: filepath.Join(cfg.DataDir, "seeding"), Shard: mainShard, Logger: log,
			IndexMemoryMax: cfg.Replay.IndexMemoryMax}); err != nil {
			return err
		}
		defer p.db.Close()
		p.prober = probing.New(p.db, log)
	}
	if p.access, err = cluster.NewAccess(&cfg, log); err != nil {
		return err
	}
	p.peers = cluster.NewClients(&cfg, p.access)
	defer p.peers.Close()
	p.back = &backend{cfg: &cfg, regions: cluster.NewRegions(&cfg, p.peers), db: p.db, log: log, note: "starting", seeding: &seeding.Progress{}, events: &console.Events{}}
	p.diagnose = newDiagnoser(p.back)
	p.profiles = p.newProfileKeeper()
	p.history = p.openHistory()
	first := cluster.NewFirstLook(p.db, cfg.Region, cfg.ReplicateRoles)
	p.member = cluster.NewMember(&cfg, id, p.peers, log, first.State)
	p.back.member = p.member
	p.member.Directory, p.member.Database = p.directory, p.back.Gateway().Database
	if p.db != nil {
		p.member.Reserve = func(ctx context.Context) error { return p.db.Reserve(ctx, cfg.ReplicateRoles) }
	}
	ctx, restart := context.WithCancelCause(ctx)
	defer restart(nil)
	if err := p.openRecovery(func() { restart(errRecovering) }, adoptionFailed); err != nil {
		return err
	}

	p.registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), adminserver.StatusMetrics{Backend: p.back}, p.back.seeding, tlsMetrics{p.access.Keeper()})
	adminServer, err := adminserver.New(adminserver.Config{Address: cfg.Listen.Admin, Probes: cfg.Listen.Probes, Keeper: p.access.Keeper(), AllowPlain: cfg.TLS.AllowPlain,
		Backend: p.back, Console: newConsole(p.back, p.diagnose, p.history.Newest).Handler(), Gatherer: p.registry, Logger: log, Record: p.history.Record,
		Balancers: balancer.List(cfg.Gateway.Balancers()).ForProbes,
		Register: func(server *grpc.Server) {
			p.back.register(server)
			p.history.RegisterAdmin(server)
			p.recovery.RegisterAdmin(server)
			diagnosispb.RegisterDiagnosisServer(server, p.diagnose)
		}})
	if err != nil {
		return err
	}
	if err := adminServer.Listen(); err != nil {
		return err
	}
	// Connections of their own, so that results of queries hold up nothing else.
	carriers := cluster.NewClients(&cfg, p.access)
	defer carriers.Close()
	p.gateway = gateway.New(gateway.Config{Region: &cfg, Database: p.db, Prober: p.prober, Peers: carriers, Keeper: p.access.Keeper(), Registry: p.registry, Logger: log,
		HasLeft: p.back.hasLeft, OwnRole: p.profiles.OwnRole, Authorities: p.profiles.Authorities})
	if err := p.gateway.Listen(); err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	defer refuseIfSlowToStop(ctx)()
	g.Go(func() error { return adminServer.Run(ctx) })
	g.Go(func() error { return p.access.Run(ctx) })
	g.Go(func() error { return p.history.Run(ctx) })
	g.Go(func() error { return p.gateway.Run(ctx) })
	if p.db != nil {
		p.ids = p.newIDKeeper()
		g.Go(func() error { return p.ids.Run(ctx) })
	}
	g.Go(func() error { return sparememory.GiveBack(ctx) })
	g.Go(func() error {
		if p.recovery.Apart() != "" {
			return p.standApart(ctx)
		}
		id, err := cluster.Enter(ctx, &cfg, p.access, p.member, first, p.back.say)
		if err == nil && id.Life == sidecarpb.Life_LIFE_JOINING {
			err = cluster.WhileJoining(ctx, &cfg, p.access, func() string { return p.back.outside().Health }, func(ctx context.Context) (err error) {
				p.back.stand(admin.StandingJoining)
				id, err = p.join(ctx, id)
				return err
			})
		}
		switch {
		case err == nil:
			return p.takePart(ctx, id)
		case ctx.Err() != nil:
			return nil // every error is a consequence of ctx having ended
		}
		return err
	})
	if err = g.Wait(); errors.Is(context.Cause(ctx), errRecovering) {
		return errRecovering
	}
	return err
}

// refuseIfSlowToStop closes the gateway's ports for good unless stopped is called within
// unattendedMax of the end of ctx, with which the gateway stops accepting.
func refuseIfSlowToStop(ctx context.Context) (stopped func()) {
	done := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		select {
		case <-ctx.Done():
		case <-done:
			return
		}
		select {
		case <-time.After(unattendedMax):
			gateway.ForgetPorts()
		case <-done:
		}
	})
	return func() { close(done); watching.Wait() }
}

// join gives a sidecar that is new or lost its disk an image of the database, and a log
// that begins at the image's slot.
func (p *process) join(ctx context.Context, id cluster.Identity) (cluster.Identity, error) {
	if _, begun := p.restored[mainGroup]; begun {
		// An earlier attempt ended after it had created the log and before it had
		// recorded that. No promise was ever made in that log.
		if err := p.reopenLog(func() error { return durablelog.Remove(p.cfg.Log) }); err != nil {
			return id, err
		}
	}
	bases, err := p.joinAt(ctx, id)
	if err != nil {
		return id, err
	}
	for group, base := range bases {
		if err := durablelog.Start(p.slots, group, base); err != nil {
			return id, err
		}
	}
	if err := p.reopenLog(nil); err != nil {
		return id, err
	}
	err = p.member.Update(func(now *cluster.Identity) (*cluster.Identity, error) {
		joined := *now
		joined.Life, joined.Began = sidecarpb.Life_LIFE_MEMBER, true
		joined.ReplicationSlots = replicationslots.Unknown
		id = joined
		return &joined, nil
	})
	return id, err
}

// reopenLog closes the log, calls closed, which may change its files, and opens it
// again.
func (p *process) reopenLog(closed func() error) error {
	if err := p.slots.Close(); err != nil {
		return fmt.Errorf("log: %w", err)
	}
	if closed != nil {
		if err := closed(); err != nil {
			return fmt.Errorf("log: %w", err)
		}
	}
	again, restored, err := durablelog.Open(p.cfg, p.log)
	if err != nil {
		return err
	}
	p.slots, p.restored = again, restored
	return nil
}

// joinAt returns where the log of a joining replica begins: at the slot of the image
// with which its database was seeded or, in a witness, where another region's log
// begins.
func (p *process) joinAt(ctx context.Context, id cluster.Identity) (seeding.Bases, error) {
	if p.db != nil {
		seeder := &seeding.Seeder{Region: p.cfg, Server: p.db, Peers: p.back.regions, Member: p.member, ClusterID: id.ClusterID, Logger: p.log, Say: p.back.say, Progress: p.back.seeding, CPUs: cputuning.Process{}}
		return seeder.Join(ctx)
	}
	members, err := paxosgroup.DecodeMembership(id.Membership)
	if err != nil {
		return nil, fmt.Errorf("read the membership that added this replica: %w", err)
	}
	for {
		base, err := seeding.WitnessBase(ctx, p.cfg, members, p.peers, id.ClusterID, mainShard, 0)
		if err == nil {
			return seeding.Bases{mainGroup: base}, nil
		}
		p.back.say("waiting for another region to say where the log begins: " + err.Error())
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(500 * time.Millisecond):
		}
	}
}
