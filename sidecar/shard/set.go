package shard

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/entry"
	"quorate/replication/replay"
	"quorate/sidecar/cluster"
	"quorate/sidecar/cluster/placement"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/contact"
	"quorate/sidecar/shard/monitor"
	"quorate/sidecar/shard/pacing"
	"quorate/sidecar/shard/seeding"
	"quorate/sidecar/shard/shardlog"
	"quorate/sidecar/shard/verdict"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
	"quorate/sidecar/status/replaystop"
	"quorate/tracing"
	"quorate/tracing/wait"
)

// Set is the shards of this region: main, and the secondary ones that main's log has made. The
// monitor guards its mutable fields.
type Set struct {
	cfg        *config.Config
	log        *slog.Logger
	mu         *monitor.Monitor
	database   Database
	ledger     *Ledger
	health     *health.Board
	stoppages  *replaystop.History
	clients    Clients
	ids        TransactionIDs // nil in a witness
	profiles   Profiles       // see Profiles
	cpus       CPUs
	pacing     pacing.Rules
	batches    atomic.Int64 // the batches that replay is applying, in all shards
	tracer     *tracing.Tracer
	metrics    replayMetrics
	consumers  []shardlog.Consumer
	annotators []func(shard string, r *admin.RegionStatus)

	clusterID uint64
	recovered *cluster.Recovered // nil: this replica has survived no recovery
	others    *cluster.Regions
	now       func() paxosgroup.Instant // the clock by which leases are counted
	begun     time.Time                 // when this process began
	contacts  *contact.Tracker
	start     Starter

	main      *Shard
	known     []*Shard                 // all, main first
	running   []*Shard                 // the shards that take part in their group: a prefix of known
	forEngine atomic.Pointer[[]*Shard] // a copy of running, for the engine, which may not wait for mu
	placings  uint64                   // how many steps of placements were learned
	saved     uint64                   // how many of these steps are saved in the identity
	rerouted  chan struct{}            // see nextRoute; nil if nothing waits for it

	marks map[entry.Database]*placement.Marks
	keys  placement.Keys // the new foreign keys in the present stream
	risk  risk

	judge      verdict.Judge
	departures atomic.Uint64
	witnessed  witnessed // only in a region without a database

	// About the budget of the logs.
	incarnated atomic.Bool                     // see WatchBudget
	writer     atomic.Pointer[pgserver.Writer] // see NoteWriter
	doomed     atomic.Pointer[pgserver.Writer] // see Doomed
	ended      atomic.Pointer[endedTransaction]
	oversized  chan *OversizedError // capacity 1; see Oversized

	schemaHolds int // see HoldSchemaChanges

	published string       // the leaders of all shards that the SQL views name
	replayed  replay.Stats // the totals of the sessions that have ended

	waits waits

	// Commits whose trace spans are still to be made.
	spans       chan commitSpans
	slowQuorums chan commitSpans
	accepted    chan acceptedEntry
	failovers   chan wait.Failover
	answers     chan gatewayAnswer
}

// Config is what the shards need.
type Config struct {
	Region    *config.Config // this region's configuration
	ClusterID uint64
	Recovered *cluster.Recovered
	Others    *cluster.Regions
	Clients   Clients
	IDs       TransactionIDs // nil in a witness
	Profiles  Profiles       // nil: nothing is known of the servers
	CPUs      CPUs
	Pacing    pacing.Rules // the pacing of replay
	Registry  prometheus.Registerer
	Tracer    *tracing.Tracer // nil: no tracing
	Logger    *slog.Logger

	Name   string // main's name
	Group  paxosgroup.GroupID
	Disk   Disk
	Shards []cluster.ShardRecord // the secondary shards that are known from the start
	Start  Starter
}

// Shared is what a region shares with its shards.
type Shared struct {
	Database  Database
	Monitor   *monitor.Monitor
	Ledger    *Ledger
	Health    *health.Board
	Stoppages *replaystop.History
}

// NewSet returns the shards of this region. Main needs Join before Run.
func NewSet(c Config, shared Shared) *Set {
	set := &Set{
		cfg: c.Region, log: c.Logger, mu: shared.Monitor, database: shared.Database, ledger: shared.Ledger, health: shared.Health, stoppages: shared.Stoppages,
		clients: c.Clients, ids: c.IDs, profiles: c.Profiles, cpus: c.CPUs, pacing: c.Pacing, tracer: c.Tracer, metrics: newReplayMetrics(c.Registry),
		clusterID: c.ClusterID, recovered: c.Recovered, others: c.Others, now: runner.BootTime, begun: time.Now(), start: c.Start,
		oversized: make(chan *OversizedError, 1), waits: newWaits(c.Registry), failovers: make(chan wait.Failover, failoversMax),
		answers: make(chan gatewayAnswer, answersMax), marks: make(map[entry.Database]*placement.Marks),
	}
	if set.tracer != nil {
		set.spans, set.slowQuorums, set.accepted = make(chan commitSpans, spansMax), make(chan commitSpans, slowQuorumsMax), make(chan acceptedEntry, spansMax)
		set.tracer.NameDatabases(set.database.DatabaseName)
	}
	set.main = newShard(set, c.Name, c.Group)
	set.contacts = contact.NewTracker(set.now)
	set.main.space.disk, set.main.contact = c.Disk, set.contacts.Add(contact.Unknown)
	first := []*Shard{set.main}
	set.known, set.running = first[:1:1], first[:1:1]
	set.forEngine.Store(&first)
	for _, record := range c.Shards {
		set.include(record)
	}
	set.health.AddSource(set.reportHolds)
	if c.Registry != nil {
		c.Registry.MustRegister(holdMetrics{set})
	}
	return set
}

// Run does what the shards do with or without a session with PostgreSQL, until ctx ends.
func (set *Set) Run(ctx context.Context, member *cluster.Member) error {
	witness := !set.cfg.Own().HasDatabase()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return set.makeSpans(ctx) })
	g.Go(func() error { return set.explainQuorums(ctx) })
	g.Go(func() error { return set.measureFailovers(ctx) })
	g.Go(func() error { return set.reportAnswers(ctx) })
	g.Go(func() error { return set.expireWaits(ctx) })
	g.Go(func() error { return set.watchStalls(ctx) })
	g.Go(func() error { return set.assemble(ctx, member) })
	g.Go(func() error { return set.advanceMarks(ctx) })
	g.Go(func() error { return set.keepBudget(ctx, member) })
	set.ForEach(ctx, g, func(ctx context.Context, s *Shard) error {
		g.Go(func() error { return s.logLeaders(ctx) })
		g.Go(func() error { return s.transfers.followPreference(ctx) })
		g.Go(func() error { return s.transfers.handBack(ctx) })
		g.Go(func() error { return s.transfers.handOverWhileDrained(ctx) })
		if witness {
			return s.witness(ctx)
		}
		g.Go(func() error { return s.contact.Follow(ctx, s.group) })
		return s.transfers.handOverWhileDiskFull(ctx)
	})
	if witness {
		g.Go(func() error { return set.learnPlacements(ctx) })
		g.Go(func() error { return set.learnAdmissions(ctx) })
	} else {
		g.Go(func() error { return set.contacts.WatchPauses(ctx) })
	}
	return g.Wait()
}

// AddConsumer keeps the logs for a consumer. Call it before any shard runs.
func (set *Set) AddConsumer(c shardlog.Consumer) { set.consumers = append(set.consumers, c) }

// AddToStatus registers a function that fills in fields of a status which no shard knows. It runs
// before the rest is filled in, without the monitor. Call AddToStatus before any status is asked for.
func (set *Set) AddToStatus(annotate func(shard string, r *admin.RegionStatus)) {
	set.annotators = append(set.annotators, annotate)
}

// Main returns the shard main.
func (set *Set) Main() *Shard { return set.main }

// Running lists the shards that take part, main first. The caller holds mu.
func (set *Set) Running() []*Shard { return set.running }

// AllRunning reports whether every known shard takes part. The caller holds mu.
func (set *Set) AllRunning() bool { return len(set.running) == len(set.known) }

// Knows reports whether there is a shard of that name. The caller holds mu.
func (set *Set) Knows(name string) bool { return set.named(name) != nil }

// Adopt adds shards that main's log did not tell of, and brings known shards up to date. This region must lead
// none of the known shards among them.
func (set *Set) Adopt(records ...cluster.ShardRecord) {
	set.mu.Update(func() {
		for _, record := range records {
			if s := set.named(record.Name); s == nil {
				set.include(record)
			} else if s.placed.CatchUp(record.Record) {
				s.placed.Schemas, s.placed.Leader = record.Schemas, record.Leader
			}
			set.placings++
			set.reroute()
		}
	})
}

// Sessions lists the shards' sessions with PostgreSQL, main's first.
func (set *Set) Sessions() []*Session {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.sessions()
}

func (set *Set) sessions() (sessions []*Session) {
	for _, s := range set.running {
		if s.session != nil {
			sessions = append(sessions, s.session)
		}
	}
	return sessions
}

// Groups implements cluster.Shards.
func (set *Set) Groups() (running []cluster.ShardGroup, pending string) {
	set.mu.Lock()
	defer set.mu.Unlock()
	for _, s := range set.running {
		running = append(running, cluster.ShardGroup{Name: s.name, Group: s.group, Peers: s.others, Log: s.log})
	}
	if !set.AllRunning() {
		pending = set.known[len(set.running)].name
	}
	return running, pending
}

// nextRoute returns a channel that is closed when another log may order a shard's commits, or
// another shard takes part. The caller holds mu.
func (set *Set) nextRoute() <-chan struct{} {
	if set.rerouted == nil {
		set.rerouted = make(chan struct{})
	}
	return set.rerouted
}

// reroute closes the channel of nextRoute. The caller holds mu.
func (set *Set) reroute() {
	if set.rerouted != nil {
		close(set.rerouted)
		set.rerouted = nil
	}
}

// Main orders the commits of all schemas that belong to no other shard, and says in its log where the commits of
// the other shards are ordered: see entry.Placement. A folded shard has its commits in main's log, and its own log
// rests.

// IsMain reports whether the shard is main.
func (s *Shard) IsMain() bool { return s == s.set.main }

// Apart reports whether the shard's log orders its commits. The caller holds mu.
func (s *Shard) Apart() bool { return s.set.Directory().Apart(s) }

// named returns a shard; nil if there is none of that name. The caller holds mu.
func (set *Set) named(name string) *Shard {
	i := slices.IndexFunc(set.known, func(s *Shard) bool { return s.name == name })
	if i < 0 {
		return nil
	}
	return set.known[i]
}

// Find returns a shard that takes part.
func (set *Set) Find(name string) (*Shard, error) {
	set.mu.Lock()
	defer set.mu.Unlock()
	if s := set.named(name); s != nil && slices.Contains(set.running, s) {
		return s, nil
	}
	return nil, fmt.Errorf("no shard %q: paxosctl shard list names them", name)
}

// OneLog implements capture.Config.OneLog.
func (set *Set) OneLog(schema, other string) bool {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.Directory().LogOf(schema) == set.Directory().LogOf(other)
}

// learnPlacement takes in an entry about a shard, from main's log or from the shard's own.
// The caller holds mu.
func (set *Set) learnPlacement(slot paxosgroup.Slot, p *entry.Placement) {
	if p.Step == entry.Needs { // only replay reads it
		return
	}
	s := set.named(p.Shard)
	if s == nil {
		s = set.include(cluster.ShardRecord{Name: p.Shard, Number: p.Number, Schemas: p.Schemas, Leader: p.Leader, Members: p.Members})
	}
	s.placed.Define(slot, p)
	if set.Directory().Learn(s, slot, p) {
		s.role.opened = opening{}
	}
	set.placings++
	set.reroute()
	set.mu.WakeWatchers()
}

// include adds a shard that has yet to take part. The caller holds mu.
func (set *Set) include(record cluster.ShardRecord) *Shard {
	s := newShard(set, record.Name, paxosgroup.GroupID(record.Number))
	s.placed = record
	s.contact = set.contacts.Add(set.main.missedAge()) // A new shard has no commit that is older than the entry that tells of it.
	set.known = append(set.known, s)
	return s
}

// assemble has every shard take part in its group: the shards that are known from the start, and the ones that are
// made later. It also saves what was learned of them.
func (set *Set) assemble(ctx context.Context, member *cluster.Member) error {
	for {
		var records []cluster.ShardRecord
		var absent *Shard
		var placings uint64
		err := set.mu.Await(ctx, func() bool {
			absent = nil
			if len(set.running) < len(set.known) {
				absent = set.known[len(set.running)]
			}
			return absent != nil || set.saved < set.placings
		})
		if err != nil {
			return nil
		}
		set.mu.Lock()
		placings = set.placings
		for _, s := range set.known[1:] {
			records = append(records, s.placed)
		}
		set.mu.Unlock()
		// A group that has voted must be found again after a restart.
		err = member.Mark(func(id *cluster.Identity) {
			for _, now := range records {
				id.ChangeShard(now.Name, func(saved *cluster.ShardRecord) {
					now.Cut, now.Checkpoints = saved.Cut, saved.Checkpoints
					*saved = now
				})
			}
		})
		if err != nil {
			return fmt.Errorf("record the shards: %w", err)
		}
		if absent != nil {
			group, disk, err := set.start(ctx, absent.placed)
			if errors.Is(err, context.Canceled) {
				return nil
			}
			if err != nil {
				return fmt.Errorf("take part in shard %s: %w", absent.name, err)
			}
			absent.space.disk = disk
			absent.Join(group)
		}
		set.mu.Update(func() {
			set.saved = placings
			if absent != nil {
				shards := append(slices.Clone(set.running), absent)
				set.running = shards
				set.forEngine.Store(&shards)
				set.reroute()
			}
		})
	}
}

// Starter starts the consensus group of a secondary shard.
type Starter func(context.Context, cluster.ShardRecord) (*runner.Group, Disk, error)

// All returns the shards that take part.
func (set *Set) All() []*Shard {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.running
}

// ForEach runs f for every shard, as soon as it takes part, in goroutines of g.
func (set *Set) ForEach(ctx context.Context, g *errgroup.Group, f func(context.Context, *Shard) error) {
	g.Go(func() error {
		for n := 0; ; n++ {
			var s *Shard
			err := set.mu.Await(ctx, func() bool {
				if n < len(set.running) {
					s = set.running[n]
				}
				return s != nil
			})
			if err != nil {
				return nil
			}
			g.Go(func() error { return f(ctx, s) })
		}
	})
}

// Terms returns this region's term in each shard that it leads.
func (set *Set) Terms() map[*Shard]paxosgroup.Ballot {
	set.mu.Lock()
	defer set.mu.Unlock()
	terms := map[*Shard]paxosgroup.Ballot{}
	for _, s := range set.running {
		if !s.role.proposing.IsZero() {
			terms[s] = s.role.proposing
		}
	}
	return terms
}

func (set *Set) foldedNow() []*Shard {
	set.mu.Lock()
	defer set.mu.Unlock()
	return set.Directory().Folded()
}

// RestartAll has the logs of all shards go on from an image, if they do not reach it.
func (set *Set) RestartAll(ctx context.Context, member *cluster.Member, bases seeding.Bases) error {
	// The image may be the first to tell of a shard, or of what has become of one.
	id, _ := member.Current()
	set.Adopt(id.Shards...)
	if err := set.mu.Await(ctx, func() bool { return len(set.running) == len(set.known) }); err != nil {
		return err
	}
	for _, s := range set.All() {
		if base, ok := bases[s.groupID]; ok {
			if err := s.group.Restart(ctx, base); err != nil {
				return err
			}
		}
	}
	return nil
}

// AllUnlocked is All for callers that must not wait for the monitor. They may use only the shards' names, groups and peers.
func (set *Set) AllUnlocked() []*Shard { return *set.forEngine.Load() }

// Directory decides for the shards of this region where commits and marks belong.
type Directory = placement.Directory[*Shard]

// Directory returns the directory of the present shards. The caller holds mu for as long as it uses the result.
func (set *Set) Directory() Directory { return set.DirectoryOf(entry.FirstDatabase) }

// DirectoryOf is Directory for any database. Only the first has shards beside main.
func (set *Set) DirectoryOf(db entry.Database) Directory {
	d := Directory{Known: set.known, Running: set.running, Marks: set.marks[db]}
	if db != entry.FirstDatabase {
		d.Known, d.Running = d.Known[:1], d.Running[:1]
	}
	if d.Marks == nil {
		d.Marks = &placement.Marks{}
		set.marks[db] = d.Marks
	}
	return d
}

// View implements placement.Shard. The caller holds mu.
func (s *Shard) View() placement.View {
	return placement.View{
		Group: s.groupID, Schemas: s.placed.Schemas, Placed: &s.placed.Record, Account: &s.account,
		Learned: s.view.learned, Applied: s.role.applied, Recorded: s.recorded,
		Joined: s.joins.recorded, Admitted: s.joins.admitted, Awaits: s.role.awaits,
		Proposing: s.role.proposing, Promoting: s.role.state == admin.StatePromoting, Open: s.role.open, Settled: s.role.settled,
	}
}

// OfGroup returns the shard of a group that takes part. The caller holds mu.
func (set *Set) OfGroup(group paxosgroup.GroupID) *Shard {
	if i := int(group) - 1; i >= 0 && i < len(set.running) && set.running[i].groupID == group {
		return set.running[i]
	}
	return set.known[slices.IndexFunc(set.known, func(s *Shard) bool { return s.groupID == group })]
}
