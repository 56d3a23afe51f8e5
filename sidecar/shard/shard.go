package shard

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"quorate/paxosgroup"
	"quorate/paxosgroup/runner"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/feed"
	"quorate/sidecar/admin"
	"quorate/sidecar/cluster"
	"quorate/sidecar/config"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/sidecarpb"
	"quorate/sidecar/verifypb"
	"quorate/tracing"
	"quorate/tracing/recent"
)

// Shard runs one shard in this region. Its goroutines:
//
//	learn    reads the log once, in order, as entries are chosen: terms, own commits
//	replayer applies the entries of other regions to the database
//	govern   moves the shard between its roles, and runs all SQL for that
type Shard struct {
	*Region

	name    string
	groupID paxosgroup.GroupID
	log     *slog.Logger
	group   *runner.Group
	others  *cluster.Regions // as they are in this shard

	relations *entry.RelationCache // for descriptions of entries

	placed   cluster.ShardRecord    // of a shard beside main: where its commits are ordered
	recorded paxosgroup.Slot        // of the database: the decision that it has recorded
	with     paxosgroup.Incarnation // of the database that the rest is about

	logView
	role
	account

	gathered gathered          // what capture has received and has yet to propose
	session  *session          // with PostgreSQL, if connected
	ledIn    paxosgroup.Ballot // in which this region last took writes; only govern uses it
	applying chan struct{}     // holds a token while a batch is applied, or while another goroutine needs replay to pause between two
	moving   chan struct{}     // holds a token while a command moves the shard between logs

	recent *recent.Commits // when the newest commits passed their stages here

	// About the log on disk, and what must stay in it.
	disk       Disk
	images     []*heldImage    // being sent, or sent recently
	cutting    paxosgroup.Slot // the log is being truncated up to here
	publisher  *feed.Publisher // the change feed's publisher; nil until there is one
	feedServer feedServer      // in main only
}

// logView is what one incarnation has learned from the log. The zero value stands for
// an empty log.
type logView struct {
	learned     paxosgroup.Slot
	term        termInfo           // the current effective term
	lastForeign paxosgroup.Ballot  // term of the last effective opening by another incarnation
	ground      cluster.Checkpoint // what was known at the slot where the log begins
	foreign     []foreignTerm      // effective openings by other incarnations after that
	large       spans              // large transactions after that
	chosenAt    slotTimes          // when slots were chosen here, to express lag as a time
}

// role is the part that one incarnation of the database plays in the shard. The zero
// value stands for a database that no session has checked yet.
type role struct {
	state     string // an admin.State constant
	applied   paxosgroup.Slot
	asked     paxosgroup.Slot   // up to here something waits, or has waited, for replay
	durable   paxosgroup.Slot   // everything up to here is on disk in this database, with no large transaction cut in two
	progress  uint64            // replay's progress when the last session ended; applied is valid for that
	open      bool              // the fence is open
	openSince time.Time         // when this process opened the fence
	opened    opening           // when the fence was last opened after another region's term
	proposing paxosgroup.Ballot // term in which captured commits are proposed; zero: none
	restart   paxosgroup.Ballot // the stream must start over, and propose in this term
	settled   bool              // no local transaction is left that could still commit or be divergent
	conflict  string            // the entry that does not fit the database and has stopped replay; empty: none
	halt      halt              // where replay has stopped
	portion   portion           // of the large transaction that replay applied last
	readsBack time.Time         // since when a promotion has waited for the server to send what replay wrote; zero: it does not

	releasedIn paxosgroup.Ballot // term in which its sequences give no more values, because it is about to change logs
}

// termInfo is the current term.
type termInfo struct {
	ballot      paxosgroup.Ballot
	region      string
	incarnation paxosgroup.Incarnation
	slot        paxosgroup.Slot // slot of its opening entry
	number      uint64          // number of the last effective entry
}

// opening is when the fence was opened after another region's term, or for the first
// time. It is recorded in the database, and flushed, before the fence opens.
type opening struct {
	term    paxosgroup.Ballot
	horizon uint64 // the next transaction id at that time: commits with lower ones are divergent
}

func openingOf(o catalog.Opening) opening {
	return opening{term: paxosgroup.Ballot{Counter: uint64(o.Counter), Replica: paxosgroup.ReplicaID(o.Replica)}, horizon: o.Horizon}
}

// Config is what a shard needs, beside its consensus group and its database.
type Config struct {
	Region    *config.Config // of this region
	Name      string         // of the shard
	Group     paxosgroup.GroupID
	ClusterID uint64
	Others    *cluster.Regions
	Disk      Disk
	Registry  prometheus.Registerer
	Seeding   *SeedProgress   // of images for this region's database
	Tracer    *tracing.Tracer // nil: no tracing
	Logger    *slog.Logger
	Clients   Clients

	Shards []cluster.ShardRecord // those beside this one
	Start  Starter

	DeadlocksBroken func() uint64 // see pgserver.Server
}

// Clients are the sessions that go where the leader is.
type Clients interface {
	// Hold has those of a shard wait between two transactions, because a region, which may
	// be this one, is about to take over its writes. It returns when most of them do, and
	// since when the first does; zero if there are none. release says whether this region
	// takes their writes afterwards.
	Hold(ctx context.Context, shard, to string) (since time.Time, release func(stays bool))
	// LetIDsOut returns when the ids of transactions that write here are on their way to the
	// clients in other regions.
	LetIDsOut()
	// NoteRunning notes what the server runs for clients when the sidecar starts.
	NoteRunning(context.Context, *pgx.Conn) error
}

// paused returns when writes began to pause: when the region refused them, or when clients
// had to wait before that, zero if none did.
func paused(refused, waiting time.Time) time.Time {
	if !waiting.IsZero() && waiting.Before(refused) {
		return waiting
	}
	return refused
}

// Disk is the disk space of the shard's log.
type Disk struct {
	Bytes func() int64                     // size of the log
	CutTo func(left int64) paxosgroup.Slot // see slotlog.Log.CutTo
	Room  func() (full, low bool)
}

// New returns this region's main shard, which knows the others.
func New(c Config) *Shard {
	r := &Region{
		clusterID: c.ClusterID, cfg: c.Region, others: c.Others,
		tracer: c.Tracer, metrics: newMetrics(c.Registry), seeding: c.Seeding, clients: c.Clients, log: c.Logger,
		stoppages: loadStoppages(c.Region.DataDir, c.Logger), now: runner.BootTime,
		spans: make(chan commitSpans, spansMax), accepted: make(chan acceptedEntry, spansMax),
		begun: time.Now(), migrations: migrations{claims: make(map[string]migration)},
	}
	s := newShard(r, c.Name, c.Group)
	s.disk = c.Disk
	r.known = []*Shard{s}
	r.shards = r.known[:1:1]
	first := r.shards
	r.running.Store(&first)
	for _, record := range c.Shards {
		r.include(record)
	}
	r.start = c.Start
	s.export(c.Registry, c.DeadlocksBroken)
	return s
}

func newShard(r *Region, name string, group paxosgroup.GroupID) *Shard {
	others, remembered := r.others, recent.Size
	if len(r.known) > 0 {
		others, remembered = others.In(name), recent.SizeBeside
	}
	s := &Shard{
		others: others,
		Region: r, name: name, groupID: group, log: r.log.With("shard", name),
		relations: entry.NewRelationCache(), recent: recent.New(remembered), role: role{state: admin.StateStarting}, applying: make(chan struct{}, 1), moving: make(chan struct{}, 1),
	}
	s.account.shard = s
	return s
}

// Join gives the shard its consensus group. The replica cannot be elected before its
// database is known to be able to lead.
func (s *Shard) Join(group *runner.Group) {
	s.group = group
	s.recent.Begin(group.Status().Chosen)
	group.SetElectable(false)
}

// Run runs the shard in this region until ctx ends. db is nil in a witness.
func (s *Shard) Run(ctx context.Context, db *pgserver.Server, member *cluster.Member) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.makeSpans(ctx) })
	g.Go(func() error { return s.assemble(ctx, member) })
	s.forEach(ctx, g, func(ctx context.Context, s *Shard) error {
		g.Go(func() error { return s.logLeaders(ctx) })
		if s.cfg.LeaderHandBack || !s.isMain() {
			g.Go(func() error { return s.handBack(ctx) })
		}
		if db == nil {
			g.Go(func() error { return s.witness(ctx) })
		} else {
			g.Go(func() error { return s.leadElsewhere(ctx) })
		}
		if s.isMain() {
			return s.admit(ctx)
		}
		return s.followMembers(ctx)
	})
	if s.cfg.Feed.Enabled {
		g.Go(func() error { return s.runFeed(ctx) })
	}
	if db == nil {
		g.Go(func() error { return s.learnPlacements(ctx) })
		return g.Wait()
	}
	g.Go(func() error { return s.live(ctx, db, member) })
	return g.Wait()
}

// Register registers the services that other regions use.
func (s *Shard) Register(server *grpc.Server) {
	verifypb.RegisterComparisonsServer(server, comparisonsServer{comparisons: &s.comparisons, main: s})
	sidecarpb.RegisterSeedingServer(server, &seedingService{shard: s})
	sidecarpb.RegisterShardsServer(server, &placingService{main: s})
}

// seeder returns a Seeder that replaces the content of db by another region's.
func (s *Shard) seeder(db *pgserver.Server, member *cluster.Member) *Seeder {
	return &Seeder{
		Region: s.cfg, Server: db, Peers: s.others, Member: member, ClusterID: s.clusterID,
		Logger: s.log, Say: func(note string) { s.log.Info("seeding", "step", note) }, Progress: s.seeding,
	}
}

// learn walks the log in order until ctx ends.
func (s *Shard) learn(ctx context.Context, from paxosgroup.Slot) error {
	next := from
	for {
		chosen, moved := s.group.Chosen()
		if next > chosen {
			select {
			case <-moved:
				continue
			case <-ctx.Done():
				return nil
			}
		}
		batch, err := s.group.Read(next, 4<<20)
		if err != nil {
			return fmt.Errorf("learn from slot %d: %w", next, err)
		}
		s.mu.Lock()
		for i := range batch {
			if batch[i].Slot != next {
				s.mu.Unlock()
				return fmt.Errorf("learn: the log gave slot %d instead of %d", batch[i].Slot, next)
			}
			if err := s.learnOne(&batch[i]); err != nil {
				s.mu.Unlock()
				return err
			}
			next++
		}
		s.chosenAt.add(next-1, time.Now())
		s.confirm()
		s.notify()
		s.mu.Unlock()
	}
}

// learnOne processes one entry. The caller holds mu.
func (s *Shard) learnOne(d *paxosgroup.Delivered) error {
	s.learned = d.Slot
	if d.Verdict != paxosgroup.Effective {
		return nil
	}
	switch d.Entry.Kind {
	case paxosgroup.KindOpening:
		s.large.finish(d.Slot) // an unfinished large transaction of another term is void
		s.term = termInfo{ballot: d.Entry.Term, region: d.Entry.Region, incarnation: d.Entry.Incarnation, slot: d.Slot}
		if d.Entry.Incarnation != s.incarnation {
			s.lastForeign = d.Entry.Term
			s.foreign = append(s.foreign, foreignTerm{d.Slot, d.Entry.Term})
			s.proposing, s.restart = paxosgroup.Ballot{}, paxosgroup.Ballot{}
		}
		s.turn()
	case paxosgroup.KindData:
		s.term.number = d.Entry.Number
		p, err := entry.Decode(d.Entry.Payload)
		if err != nil {
			return fmt.Errorf("slot %d: %w", d.Slot, err)
		}
		switch {
		case p.Type == entry.TypeFragment && p.Fragment == 1:
			s.large.begin(d.Slot)
		case p.Type == entry.TypeCommit:
			s.large.finish(d.Slot)
		}
		if p.Type == entry.TypePlacement {
			s.learnPlacement(d.Slot, p.Placement)
			return nil
		}
		if p.Type == entry.TypeMarks {
			if s.tracker != nil && d.Entry.Incarnation == s.incarnation {
				s.tracker.Chosen(p.Marks)
			}
			return nil
		}
		if p.Type != entry.TypeFragment {
			s.recent.Chosen(d, p.Header, time.Now())
		}
		if d.Entry.Incarnation != s.incarnation || p.Type == entry.TypeFragment {
			return nil
		}
		if p.Header.EndLSN <= s.effectiveLSN {
			panic(fmt.Sprintf("slot %d: own commit at %s is effective after that at %s", d.Slot, p.Header.EndLSN, s.effectiveLSN))
		}
		s.effectiveLSN = p.Header.EndLSN
		s.own.add(d.Slot, p.Header)
	}
	return nil
}

// lineage reports whether no other region's opening has become effective since the
// fence was last opened. Then local commits may still become effective, in a new term
// of this region. The caller holds mu.
func (s *Shard) lineage() bool {
	return !s.opened.term.IsZero() && s.lastForeign.Less(s.opened.term)
}

// slotTimes remembers approximately when slots were chosen here. The longer ago that is, the
// fewer of them it remembers.
type slotTimes struct {
	slots []paxosgroup.Slot
	times []time.Time
}

const slotTimesMax = 4096

func (t *slotTimes) add(slot paxosgroup.Slot, now time.Time) {
	if n := len(t.times); n > 0 && now.Sub(t.times[n-1]) < 100*time.Millisecond {
		t.slots[n-1] = slot // the older time gives the upper bound of the lag
		return
	}
	if len(t.slots) == slotTimesMax { // join each two
		for i := range slotTimesMax / 2 {
			t.slots[i], t.times[i] = t.slots[2*i+1], t.times[2*i]
		}
		t.slots, t.times = t.slots[:slotTimesMax/2], t.times[:slotTimesMax/2]
	}
	t.slots = append(t.slots, slot)
	t.times = append(t.times, now)
}

// lag returns how long ago the slot after applied was chosen.
func (t *slotTimes) lag(applied, learned paxosgroup.Slot, now time.Time) time.Duration {
	if applied >= learned {
		return 0
	}
	for i, s := range t.slots {
		if s > applied {
			return now.Sub(t.times[i])
		}
	}
	return 0
}
