package region

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/sidecar/checks/compare"
	"quorate/sidecar/checks/doubt"
	"quorate/sidecar/checks/patrol"
	"quorate/sidecar/checks/prover"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/role"
	"quorate/sidecar/cluster/sidecarpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/clients"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/probing"
	"quorate/sidecar/region/leadersnapshot"
	"quorate/sidecar/region/pgroles"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/monitor"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/replaystop"
)

// Region is this region's database and what its shards share: one stream of commits, whose
// confirmations release the COMMITs of all shards in the order of the WAL. The monitor guards
// its mutable fields.
type Region struct {
	cfg       *config.Config // this region's configuration
	clusterID uint64
	others    *cluster.Regions
	clients   shard.Clients
	cpus      shard.CPUs
	log       *slog.Logger
	metrics   *metrics
	mu        *monitor.Monitor
	health    *health.Board
	stoppages *replaystop.History // its own lock may be taken under mu
	seeding   *seeding.Progress   // nil: nothing is ever loaded
	outcomes  *compare.Outcomes
	prober    *probing.Prober
	examiner  Examiner
	doubt     *doubt.State
	reloaded  chan struct{} // holds a token when the server has reloaded its files

	gatewayClients *clients.Registry
	proofs         *prover.Prover
	snapshots      *leadersnapshot.Exchange
	result         func(entry.Tag, uint64) []byte                   // see Config.Result
	explain        func(process uint32, why string)                 // see Config.Explain
	blame          func(process uint32, why string) <-chan struct{} // see Config.Blame

	shards *shard.Set
	main   *shard.Shard

	database incarnation
	conn     *connection // nil unless the shards have sessions that serve requests

	upgraded      sync.Map               // has the replication slots of the further databases whose schema this process has brought up to date
	firstDatabase atomic.Pointer[string] // the first database's name; nil in a witness

	// Capture and confirmation.
	ledger     *shard.Ledger
	stream     *capture.Stream
	receiving  capture.Times // the times of the transaction that is being received
	lastCommit entry.LSN     // the end of the last commit that was received; see mayPassMarks
	held       bool          // confirm nothing, because a test commit is in flight or the database is divergent
	unwatched  bool          // confirm nothing, because the watchdog has lost its session and not seen the server since
	paced      time.Duration // minimum time between confirmations, because replay in other regions is behind
	told       time.Time     // time of the last confirmation

	// About the database, whatever its incarnation.
	accessMu    sync.Mutex // held while the database is opened or closed to clients
	logLevel    int        // as recorded in the database; 0: not read yet
	carried     *pgroles.Carried
	standing    role.Standing // see watchStanding
	unadopted   unadopted     // see NoteUnadopted
	refusal     refusal       // errors with which the server ended the stream
	unapplied   unapplied     // a region that commits wait for, because of remote_apply
	notWaiting  notWaiting    // commits that did not wait
	discarded   discardedFiles
	replayedDDL atomic.Uint64 // counts the replayed schema changes
	computed    patrol.Computed
	rewindTries int       // interrupted repairs; only connections use it
	ajar        bool      // the set-up has left a closed database open to superusers, for the first connection; only these two use it
	crowded     time.Time // since when clients have left no connection to the sidecar; only makeRoom uses it
}

// Config is what a region needs.
type Config struct {
	Shards     shard.Config
	Seeding    *seeding.Progress // the progress of images for this region's database
	Outcomes   *compare.Outcomes // receives what replay finds for paxosctl verify
	Prober     *probing.Prober   // probes this region's server; nil in a witness
	Examiner   Examiner          // examines this region's server; nil if there is none
	LogFlushed func() uint64     // see prover.Config
	Doubt      *doubt.State      // the state that the gateway obeys; nil if there is no gateway
	// GatewayClients has the sessions that gateways have opened with this server; nil: there is no gateway.
	GatewayClients *clients.Registry
	// Dial returns the connection to another region.
	Dial func(region string) (*grpc.ClientConn, error)
	// Result returns entry.Payload.Result for a transaction, and may wait for a moment; nil: there is no gateway.
	Result func(tag entry.Tag, xid uint64) []byte
	// Explain tells a gateway's client why its session is about to be terminated; nil: there is no gateway.
	Explain func(process uint32, why string)
	// Blame is Explain for a session whose request must not be run again. The channel is closed when its gateway has ended it.
	Blame func(process uint32, why string) <-chan struct{}
}

// New returns a region whose shard main still needs its consensus group: see shard.Shard.Join.
func New(c Config) *Region {
	s := c.Shards
	r := &Region{
		cfg: s.Region, clusterID: s.ClusterID, others: s.Others, clients: s.Clients, cpus: s.CPUs, metrics: newMetrics(s.Registry),
		mu: &monitor.Monitor{}, health: &health.Board{}, stoppages: replaystop.Load(s.Region.DataDir, s.Logger),
		seeding: c.Seeding, outcomes: c.Outcomes, prober: c.Prober, examiner: c.Examiner, ledger: &shard.Ledger{}, doubt: c.Doubt, gatewayClients: c.GatewayClients,
		result: c.Result, explain: c.Explain, blame: c.Blame, reloaded: make(chan struct{}, 1),
	}
	if r.doubt == nil {
		r.doubt = doubt.New(s.Region.DataDir)
	}
	pgsession.SetInterrupter(r.doubt.Interrupt)
	r.shards = shard.NewSet(s, shard.Shared{Database: r, Monitor: r.mu, Ledger: r.ledger, Health: r.health, Stoppages: r.stoppages})
	r.main = r.shards.Main()
	r.log = r.main.Logger()
	r.carried = pgroles.New(pgroles.Config{Region: r.cfg, Monitor: r.mu, Ledger: r.ledger, Shards: r.shards, Logger: r.log})
	r.snapshots = leadersnapshot.New(leadersnapshot.Config{Region: r.cfg.Region, Leader: r.main.Leader, Dial: c.Dial, Logger: r.log})
	r.shards.AddToStatus(r.addToStatus)
	r.health.AddSource(r.reportHealth)
	r.proofs = prover.New(prover.Config{
		Region: r.cfg, ClusterID: r.clusterID, Shards: r.shards, Health: r.health, Pipeline: r.pipeline, LogFlushed: c.LogFlushed,
		Registry: s.Registry, Logger: s.Logger,
	})
	r.exportMetrics(s.Registry)
	return r
}

// Run runs the shards and the database until ctx ends. db is nil in a witness.
func (r *Region) Run(ctx context.Context, db *pgserver.Server, member *cluster.Member) error {
	if db != nil {
		r.firstDatabase.Store(new(db.DatabaseName()))
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return r.shards.Run(ctx, member) })
	g.Go(func() error { return r.proofs.Run(ctx, db) })
	if db != nil {
		g.Go(func() error { return r.runIncarnations(ctx, db, member) })
	}
	return g.Wait()
}

// Register registers the service with which other regions ask for their turn to be seeded.
func (r *Region) Register(server *grpc.Server) {
	r.snapshots.Register(server)
	sidecarpb.RegisterSeedingServer(server, &seeding.PermitService{ClusterID: r.clusterID, Leads: func() (paxosgroup.Ballot, time.Time) {
		if now := r.main.Snapshot(); now.Writable {
			return now.Proposing, now.OpenSince
		}
		return paxosgroup.Ballot{}, time.Time{}
	}})
}

// Shards returns the region's shards.
func (r *Region) Shards() *shard.Set { return r.shards }

// Health returns the board on which components report their problems.
func (r *Region) Health() *health.Board { return r.health }

// Stoppages returns the past and present stops of replay.
func (r *Region) Stoppages() *replaystop.History { return r.stoppages }

// endOf returns nil if ctx has ended, because every error is a consequence of that.
func endOf(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
