package archiver

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/sidecar/cluster"
	"quorate/sidecar/consumers/archiver/archiverpb"
	"quorate/sidecar/host/config"
	"quorate/sidecar/shard"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/replaystop"
	"quorate/snapshot/snapshotpb"
)

// Shards are those of this region.
type Shards interface {
	Main() *shard.Shard
	All() []*shard.Shard
	Find(name string) (*shard.Shard, error)
	Groups() (running []cluster.ShardGroup, pending string)
}

// Config is what an Archiver needs.
type Config struct {
	Region        *config.Config
	ClusterID     uint64
	Shards        Shards
	Images        snapshotpb.SnapshotServer // of this region's database
	Busy          func() float64            // the load of the CPUs, from 0 to 1
	Stoppages     *replaystop.History
	ServerVersion func() string // of this region's PostgreSQL; empty: not known
	Registry      prometheus.Registerer
	Logger        *slog.Logger
}

// Archiver is this region's part in the backups. A region without a section backup only lends its log.
type Archiver struct {
	cfg       Config
	archive   *backup.Archive // nil: no backups are configured
	formerCAs *backup.FormerCAs
	gaps      prometheus.Counter
	started   time.Time

	mu    sync.Mutex
	term  *term // nil unless this region leads
	heard heard
}

// heard is the last news from the region that archives, which may be this one.
type heard struct {
	ballot   paxosgroup.Ballot
	at       time.Time // the start of the sidecar, if there was no news yet
	archived map[string]uint64
	view     admin.BackupView
}

// rememberEvery is the interval at which the region's CAs are added to its former ones.
const rememberEvery = 10 * time.Second

var errNotConfigured = errors.New("backups are off: region.yaml has no backup.store")

// New returns an archiver. It does not touch the store.
func New(c Config) (*Archiver, error) {
	a := &Archiver{cfg: c, started: time.Now(), heard: heard{at: time.Now()}}
	if !c.Region.Backup.Enabled() {
		return a, nil
	}
	archive, err := c.Region.Backup.Open(c.Shards.Main().Peers().Keeper(), c.ClusterID)
	if err != nil {
		return nil, err
	}
	a.formerCAs = backup.NewFormerCAs(c.Region.DataDir)
	a.archive = archive.Knowing(a.formerCAs).Continuing(c.Shards.Main().ContinuedClusterIDs())
	_ = a.rememberCAs() // Run tries again, and reports it
	a.heard.view = a.describe(facts{}, time.Now())
	a.exportMetrics(c.Registry)
	return a, nil
}

// Register registers the services for other regions.
func (a *Archiver) Register(server *grpc.Server) {
	archiverpb.RegisterArchivingServer(server, &peerService{archiver: a})
	archiverpb.RegisterBackupsServer(server, &Service{Serving: func() (*Archiver, error) { return a, nil }})
}

// Consumed is a shardlog.Consumer.
func (a *Archiver) Consumed(shard string) paxosgroup.Slot {
	a.mu.Lock()
	defer a.mu.Unlock()
	return paxosgroup.Slot(a.heard.archived[shard])
}

// hear takes in news, unless it is from a leader that was deposed.
func (a *Archiver) hear(news heard) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !news.ballot.Less(a.heard.ballot) {
		a.heard = news
	}
}

func (a *Archiver) writer() backup.Writer {
	return backup.Writer{Cluster: a.cfg.Region.Cluster, Region: a.cfg.Region.Region}
}

// leading returns the current term; nil if this region does not archive.
func (a *Archiver) leading() *term {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.term
}

func (a *Archiver) rememberCAs() error {
	keeper := a.cfg.Shards.Main().Peers().Keeper()
	if keeper == nil {
		return nil
	}
	return a.formerCAs.Add(keeper.RootsPEM())
}

// keepCAs remembers every CA that the region comes to trust.
func (a *Archiver) keepCAs(ctx context.Context) {
	var before error
	every(ctx, rememberEvery, func() {
		err := a.rememberCAs()
		if err != nil && before == nil {
			a.cfg.Logger.Warn("cannot keep the CA for the backups, retrying", "err", err)
		}
		before = err
	})
}

// Run archives whenever this region leads main, until ctx ends.
func (a *Archiver) Run(ctx context.Context) error {
	var keeping sync.WaitGroup
	defer keeping.Wait()
	keeping.Go(func() { a.keepCAs(ctx) })
	group := a.cfg.Shards.Main().Group()
	await := func(holds func(paxosgroup.Status) bool) (paxosgroup.Status, bool) {
		for {
			changed := group.StatusChanged()
			if st := group.Status(); holds(st) {
				return st, ctx.Err() == nil
			}
			select {
			case <-changed:
			case <-ctx.Done():
				return paxosgroup.Status{}, false
			}
		}
	}
	for {
		won, ok := await(func(st paxosgroup.Status) bool { return st.Role == paxosgroup.Leader })
		if !ok {
			return nil
		}
		leading, end := context.WithCancel(ctx)
		t := a.newTerm(won.Ballot, leading.Done())
		a.setTerm(t)
		var loops sync.WaitGroup
		loops.Go(func() { t.keepLog(leading) })
		loops.Go(func() { t.keepImages(leading) })
		loops.Go(func() { t.keepExchanging(leading) })
		await(func(st paxosgroup.Status) bool { return st.Role != paxosgroup.Leader || st.Ballot != won.Ballot })
		a.setTerm(nil)
		end()
		loops.Wait()
	}
}

func (a *Archiver) setTerm(t *term) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.term = t
}
