package replicationslots

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/walsend"
	"quorate/sidecar/cluster"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/status/health"
	"quorate/snapshot"
	"quorate/tick"
)

const (
	// recordEvery is the shortest interval between two records of positions, and that of the other periodic work.
	recordEvery = time.Second
	// recordWithin bounds the wait for a record.
	recordWithin = 15 * time.Second
)

// SQLSTATEs, as PostgreSQL uses them for its own slots.
const (
	codeNotSupported     = "0A000"
	codeProtocol         = "08P01"
	codeInvalidValue     = "22023"
	codeActiveTx         = "25001"
	codeFailedTx         = "25P02"
	codeNoPrivilege      = "42501"
	codeUndefined        = "42704"
	codeDuplicate        = "42710"
	codeLimit            = "53400"
	codeWrongState       = "55000"
	codeInUse            = "55006"
	codeLockTimeout      = "55P03"
	codeCancelled        = "57014"
	codeShutdown         = "57P01"
	codeCannotConnectNow = "57P03"
	codeInternal         = "XX000"
)

func refuse(code, hint, format string, args ...any) *walsend.Error {
	return &walsend.Error{Code: code, Message: fmt.Sprintf(format, args...), Hint: hint}
}

// Shards are those of this region.
type Shards interface {
	Main() *shard.Shard
	Find(name string) (*shard.Shard, error)
	TakesWrites(shard string) bool
	AddConsumer(shardlog.Consumer)
}

// Config is what a Service needs.
type Config struct {
	Region    *config.Config // of this region
	ClusterID uint64
	Member    *cluster.Member
	Shards    Shards
	Remote    *shardlog.Remote
	Database  *pgserver.Server // nil in a witness
	Further   Databases
	// Connect opens a session with a replicated database.
	Connect   func(context.Context, entry.Database, purpose.Purpose) (*pgx.Conn, error)
	Snapshots snapshot.Source
	Health    *health.Board
	Registry  prometheus.Registerer
	Logger    *slog.Logger
}

// Service keeps the replication slots in one region, and serves their consumers while that leads main.
type Service struct {
	cfg     Config
	main    *shard.Shard
	journal journal
	saved   atomic.Uint64 // the identity has the registry up to this slot
	uses    uses
	views   views
	visible visibility
	answers answers
	exports chan struct{} // holds a token for each image
	waits   sync.Map      // by process of the server: the context.CancelCauseFunc of what its session waits for

	changing chan struct{} // holds a token from the check of a change until its record is effective

	assessed atomic.Pointer[[]report] // for HEALTH and metrics, which may not wait
}

// New returns a service that keeps the logs for the slots. Main has joined its group, and no shard runs yet.
func New(cfg Config) (*Service, error) {
	s := &Service{cfg: cfg, main: cfg.Shards.Main(), exports: make(chan struct{}, exportsMax), changing: make(chan struct{}, 1)}
	s.journal.log = s.main.Group()
	s.uses.all = map[string]*use{}
	s.answers.unread = map[*consumer]catalog.SlotAnswer{}
	s.views.all = map[entry.Database]*view{}
	s.assessed.Store(&[]report{})
	if err := s.load(); err != nil {
		return nil, err
	}
	s.main.Space().Holds().Pin(shardlog.SlotRegistry, s.pinned)
	cfg.Shards.AddConsumer(s.consumed)
	cfg.Health.AddSource(s.reportHealth)
	s.exportMetrics(cfg.Registry)
	return s, nil
}

// Run does the periodic work until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	var running sync.WaitGroup
	whileWritten := func() error {
		_, written := s.main.Group().Chosen()
		return tick.WaitIdle(ctx, followEvery, written)
	}
	always := func() error { return tick.Wait(ctx, recordEvery) }
	running.Go(func() { s.repeat(ctx, whileWritten, "follow the replication slots", s.follow) })
	running.Go(func() { s.repeat(ctx, always, "assess the replication slots", s.assess) })
	if s.cfg.Database != nil {
		running.Go(func() { s.repeat(ctx, always, "record the positions of replication slots", s.recordProgress) })
		running.Go(func() { s.repeat(ctx, always, "show the replication slots in SQL", s.refreshViews) })
	}
	running.Wait()
	return nil
}

// quietFor is how long periodic work may fail before the log says so. It does at every change of leader.
const quietFor = 10 * time.Second

func (s *Service) repeat(ctx context.Context, wait func() error, what string, step func(context.Context) error) {
	worked, logged := time.Now(), false
	for wait() == nil {
		switch err := step(ctx); {
		case err == nil:
			worked, logged = time.Now(), false
		case !logged && ctx.Err() == nil && time.Since(worked) > quietFor:
			logged = true
			s.cfg.Logger.Warn("cannot "+what+", retrying", "err", err)
		}
	}
}

// leads reports whether this region takes the writes of main.
func (s *Service) leads() bool { return s.cfg.Shards.TakesWrites(s.main.Name()) }

func (s *Service) notLeading() *walsend.Error {
	return refuse(codeShutdown, "Connect again.", "region %s does not lead, and only the leader serves replication slots", s.cfg.Region.Region)
}

// change appends the record that decide returns for the current registry, unless that is nil.
func (s *Service) change(ctx context.Context, decide func(*registry) (*record, error)) (paxosgroup.Slot, error) {
	ctx, cancel := context.WithTimeout(ctx, recordWithin)
	defer cancel()
	select {
	case s.changing <- struct{}{}:
		defer func() { <-s.changing }()
	case <-ctx.Done():
		return 0, fmt.Errorf("wait for another change of the replication slots: %w", ctx.Err())
	}
	if !s.main.Snapshot().Writable {
		return 0, s.notLeading()
	}
	r, err := s.journal.current()
	if err != nil {
		return 0, err
	}
	change, err := decide(r)
	if err != nil || change == nil {
		return 0, err
	}
	at, err := s.journal.append(ctx, s.main.Group(), change)
	if err != nil {
		return 0, refuse(codeShutdown, "paxosctl slot list shows whether it has.", "the change of the replication slots may not have reached a majority of the regions: %v", err)
	}
	return at, nil
}

// incarnation returns that of the database whose term it is.
func (s *Service) incarnation() paxosgroup.Incarnation { return s.main.RegionStatus().Incarnation }

// lost reports whether a slot can never be read again.
func (s *Service) lost(slot *Slot) bool { return slot.Lost || slot.ClusterID != s.cfg.ClusterID }
