package database

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/preflight"
	"quorate/replication/replay"
	"quorate/replication/sequence"
	"quorate/sidecar/pgserver"
	"quorate/sidecar/shard/monitor"
	"quorate/sidecar/streaming"
)

// Region is what the further databases need of their region, and of main's log.
type Region interface {
	// Standing needs the monitor held.
	Standing() Standing
	// Alone reports whether no other region has a database.
	Alone() bool
	// Keeps reports whether a database stays although its replication slot or its publication has a fault.
	Keeps(fault error) (bool, error)
	// ProposeMarks proposes sequence marks in a term.
	ProposeMarks(ctx context.Context, term paxosgroup.Ballot, db entry.Database, marks []entry.Mark) error
	// AwaitConfirmed returns when all commits up to a position are effective, in a term that goes on.
	AwaitConfirmed(ctx context.Context, term paxosgroup.Ballot, end entry.LSN) error
	// AwaitEffective is the same, but it does not wait for the vetting of these commits.
	AwaitEffective(ctx context.Context, term paxosgroup.Ballot, end entry.LSN) error
	// BetweenBatches runs a step while replay rests.
	BetweenBatches(ctx context.Context, step func() error) error
}

// Standing is the region's part in main's log at one moment.
type Standing struct {
	Proposing paxosgroup.Ballot // the term in which commits are proposed; zero: none
	Writable  bool
	Follows   bool            // another region leads, and no local commit is left
	Opened    paxosgroup.Slot // of the present term's opening
	Level     int             // of the log
}

// Config is what a Set needs. It is for one connection to the server.
type Config struct {
	Region      Region
	Monitor     *monitor.Monitor
	Server      *pgserver.Server
	Logger      *slog.Logger
	Name        string // of the region
	Shard       string // the name of main
	DataDir     string
	ClusterID   uint64
	Incarnation paxosgroup.Incarnation
	// Unfit says why this region can have no further database; empty: it can.
	Unfit string
	// ObstacleElsewhere returns another region whose server cannot have a database, and the reason; nil if there is none.
	ObstacleElsewhere func(context.Context, preflight.Newcomer) (region string, _ *preflight.Obstacle)

	// Prepare brings what is installed in a database up to date. made says that it was installed a moment ago.
	Prepare    func(ctx context.Context, d *Database, conn *pgx.Conn, made bool) error
	NewSampler func(context.Context, *pgx.Conn) (*sequence.Sampler, error)
	// NoteDraws reports how many sessions were terminated because they had called nextval.
	NoteDraws func(log *slog.Logger, ended int)
	Replay    func(*Database) replay.Config
	Streaming func(*Database) streaming.Config
	// Serve does the periodic work in a database until ctx ends. An error ends the connection.
	Serve func(ctx context.Context, d *Database) error
}

// Set is the further databases of one connection to the server. The nil Set has none, and serves the shards beside main.
type Set struct {
	cfg        Config
	mu         *monitor.Monitor
	instance   string // names the first database's replication slot
	all        atomic.Pointer[[]*Database]
	failed     chan error      // has the first error that ends the connection
	ended      context.Context // is cancelled by that error, or when the connection ends otherwise
	end        context.CancelFunc
	untidy     chan struct{} // holds a token when a database was put aside
	local      *nameFile     // the databases that stay in this region although their names do not say so
	unanswered *nameFile     // see Arrival
	due        vetDue

	changing chan struct{}   // holds a token while databases come or go, or their control sessions are used
	fence    fence           // under that lock
	serving  context.Context // under that lock; nil: Run has not begun, or has ended

	// guarding holds a token while local databases are guarded, or one of them is made a further one.
	guarding chan struct{}

	capturing sync.Mutex
	streams   *Streams // under that lock; nil: none run

	// The monitor guards these.
	records  []catalog.Database
	releases map[entry.Database]*release
	unvetted map[entry.Database]string // the stamp of each database that this connection has let go of: see catalog.PresentDatabase
	arriving map[string]int            // names that are about to be those of further databases
	arrivals map[string]*Arrival       // by the name in the command
	holding  bool                      // commits wait for a creation
	marking  marking
	replayed replay.Stats // of the databases that have left
}

// NewSet returns a Set without databases. It is to be closed.
func NewSet(cfg Config) *Set {
	ended, end := context.WithCancel(context.Background())
	return &Set{
		ended: ended, end: end,
		cfg: cfg, mu: cfg.Monitor, instance: pgserver.InstanceName(cfg.Incarnation), local: loadLocal(cfg.DataDir, cfg.Logger), unanswered: loadUnanswered(cfg.DataDir, cfg.Logger),
		failed: make(chan error, 1), untidy: make(chan struct{}, 1), changing: make(chan struct{}, 1), guarding: make(chan struct{}, 1),
		releases: make(map[entry.Database]*release), unvetted: make(map[entry.Database]string), arriving: make(map[string]int), arrivals: make(map[string]*Arrival),
	}
}

// Connect connects the databases that the first one has recorded. It returns a pgserver.ErrReplace if one of them
// is missing, or may have commits that were never captured.
func (s *Set) Connect(ctx context.Context, first *catalog.Committed) error {
	records, err := catalog.Databases(ctx, first.Exporter)
	if err != nil {
		return err
	}
	untidy, err := s.cfg.Server.DropUnrecorded(ctx, first.Exporter, s.instance, records)
	if untidy {
		s.wantTidy()
	}
	if err != nil || len(records) == 0 {
		return err
	}
	if s.cfg.Unfit != "" {
		return fmt.Errorf("the cluster has several databases, and %s", s.cfg.Unfit)
	}
	for i := range records {
		if err := s.requirePresent(ctx, first, &records[i]); err != nil {
			return err
		}
	}
	s.noteRecords(records)
	connected := make([]*Database, len(records))
	errs := make([]error, len(records))
	var connecting sync.WaitGroup
	for i, record := range records {
		if !record.Released {
			connecting.Go(func() { connected[i], errs[i] = s.connect(ctx, record, found) })
		}
	}
	connecting.Wait()
	connected = slices.DeleteFunc(connected, func(d *Database) bool { return d == nil })
	s.all.Store(&connected)
	return errors.Join(errs...)
}

// requirePresent undoes or refuses what has happened to a database while no stream kept clients from it.
func (s *Set) requirePresent(ctx context.Context, first *catalog.Committed, record *catalog.Database) error {
	if record.Released {
		return nil
	}
	if err := first.EndLockers(ctx, record.OID); err != nil {
		return err
	}
	census, err := first.Census(ctx, nil)
	if err != nil {
		return err
	}
	switch present := census.WithOID(record.OID); {
	case present == nil && s.cfg.Region.Alone():
		record.Released = true
		return catalog.UpdateDatabase(ctx, first.Exporter, *record)
	case present == nil:
		return fmt.Errorf("%w: database %s was dropped in this region alone", pgserver.ErrReplace, record.Name)
	case present.Name != record.Name:
		return s.renameBack(ctx, first.Exporter, present.Name, record.Name)
	}
	return nil
}

func (s *Set) renameBack(ctx context.Context, conn *pgx.Conn, from, to string) error {
	s.cfg.Logger.Warn("a database was renamed in this region alone, and gets its name back: run the command through a gateway", "database", to, "renamed_to", from)
	err := s.cfg.Server.Rename(ctx, conn, from, to)
	if pgserver.IsCode(err, "42P04") {
		return fmt.Errorf("%w: database %s was renamed in this region alone, and another has its name", pgserver.ErrReplace, to)
	}
	return err
}

// Run serves the databases until ctx ends, or one of them fails.
func (s *Set) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var background sync.WaitGroup
	defer func() {
		s.end()
		cancel()
		background.Wait()
		s.changing <- struct{}{}
		defer s.unlock()
		s.serving = nil
		for _, d := range s.All() {
			d.endServing()
		}
	}()
	if s.lock(ctx) != nil {
		return nil
	}
	s.serving = ctx
	for _, d := range s.All() {
		s.serve(d)
	}
	s.unlock()
	background.Go(func() { s.takeBackReleased(ctx) })
	background.Go(func() { s.tidy(ctx) })
	select {
	case <-ctx.Done():
		return nil
	case err := <-s.failed:
		return err
	}
}

// serve starts Config.Serve. The caller holds the lock for changes.
func (s *Set) serve(d *Database) {
	if s.serving == nil {
		return
	}
	ctx, cancel := context.WithCancel(s.serving)
	var running sync.WaitGroup
	running.Go(func() {
		if err := s.cfg.Serve(ctx, d); err != nil && ctx.Err() == nil {
			s.fail(fmt.Errorf("database %s: %w", d.Name, err))
		}
	})
	d.stopServing = func() {
		cancel()
		running.Wait()
	}
}

func (d *Database) endServing() {
	if d.stopServing != nil {
		d.stopServing()
		d.stopServing = nil
	}
}

// Close ends all sessions, after everything that uses them has ended.
func (s *Set) Close() {
	if s == nil {
		return
	}
	s.end()
	s.changing <- struct{}{} // for good, so that a request which is late gets nowhere
	for _, d := range s.All() {
		d.close()
	}
}

// fail ends the connection.
func (s *Set) fail(err error) {
	defer s.end()
	select {
	case s.failed <- err:
	default:
	}
}

func (s *Set) lock(ctx context.Context) error {
	select {
	case s.changing <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for a change of the databases: %w", ctx.Err())
	}
}

func (s *Set) unlock() { <-s.changing }

// All returns the connected databases. It takes no lock.
func (s *Set) All() []*Database {
	if s == nil || s.all.Load() == nil {
		return nil
	}
	return *s.all.Load()
}

func (s *Set) withID(id entry.Database) *Database {
	for _, d := range s.All() {
		if d.ID == id {
			return d
		}
	}
	return nil
}

// Records lists the further databases by name, also those that are released. The caller holds the monitor.
func (s *Set) Records() []catalog.Database {
	if s == nil {
		return nil
	}
	return s.records
}

// named returns the record of a database. The caller holds the monitor.
func (s *Set) named(name string) (catalog.Database, bool) {
	if i := slices.IndexFunc(s.records, func(d catalog.Database) bool { return d.Name == name }); i >= 0 {
		return s.records[i], true
	}
	return catalog.Database{}, false
}

func (s *Set) noteRecords(records []catalog.Database) {
	s.mu.Update(func() { s.records = records })
}

// noteRecord replaces the records of some databases, or adds them. One without a name is removed.
func (s *Set) noteRecord(changed ...catalog.Database) {
	s.mu.Update(func() {
		records := slices.Clone(s.records)
		for _, record := range changed {
			records = slices.DeleteFunc(records, func(d catalog.Database) bool { return d.ID == record.ID })
			if record.Name != "" {
				records = append(records, record)
			}
			if !record.Released {
				delete(s.unvetted, record.ID)
			}
		}
		slices.SortFunc(records, func(a, b catalog.Database) int { return strings.Compare(a.Name, b.Name) })
		s.records = records
	})
}

// expect has Await wait for a name until done is called.
func (s *Set) expect(name string) (done func()) {
	s.mu.Update(func() { s.arriving[name]++ })
	return func() {
		s.mu.Update(func() {
			if s.arriving[name]--; s.arriving[name] == 0 {
				delete(s.arriving, name)
			}
		})
	}
}

// Lookup reports whether a name is that of a further database, and whether that is final: a database may be
// released, or about to be connected. The caller holds the monitor.
func (s *Set) Lookup(name string) (further, final bool) {
	record, further := s.named(name)
	return further, s.arriving[name] == 0 && (!further || !record.Released && s.withID(record.ID) != nil && s.releases[record.ID] == nil)
}

// Resumptions returns where the stream of each connected database has begun.
func (s *Set) Resumptions() map[entry.Database]entry.LSN {
	from := make(map[entry.Database]entry.LSN)
	for _, d := range s.All() {
		from[d.ID] = d.since
	}
	return from
}

func (s *Set) standing() Standing {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.cfg.Region.Standing()
}

// attach puts a connected database into service: its stream first, and its fence last. After an error the connection ends.
func (s *Set) attach(ctx context.Context, d *Database) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("database %s: %w", d.Name, err)
			s.fail(err)
		}
	}()
	late, err := s.catchUp(ctx, d)
	if err == nil {
		err = s.lock(ctx)
	}
	if err != nil {
		if d.stopStream != nil {
			d.stopStream()
		}
		d.close()
		return err
	}
	defer s.unlock()
	if err := s.join(ctx, d, late); err != nil {
		return err
	}
	if s.fence.open {
		// Its owner must be known in the other regions before a schema change needs that.
		if _, err := d.announce(ctx, s.standing().Proposing, false); err != nil {
			return err
		}
		if err := d.openFence(ctx, s.fence); err != nil {
			return err
		}
	}
	s.serve(d)
	s.due.attached.Store(true)
	s.noteRecord(d.Database)
	return nil
}

// detach takes a database out of service whose fence is closed, and ends its sessions.
func (s *Set) detach(ctx context.Context, d *Database) error {
	if err := s.lock(ctx); err != nil {
		return err
	}
	defer s.unlock()
	d.endServing()
	d.endVetting()
	s.leave(d)
	d.close()
	return nil
}

// each runs a step in some databases at the same time, and returns when it has ended in all. The error is the first one's.
func each(some []*Database, step func(*Database) error) error {
	errs := make([]error, len(some))
	run := func(i int) {
		if err := step(some[i]); err != nil {
			errs[i] = fmt.Errorf("database %s: %w", some[i].Name, err)
		}
	}
	var running sync.WaitGroup
	for i := 1; i < len(some); i++ {
		running.Go(func() { run(i) })
	}
	if len(some) > 0 {
		run(0)
	}
	running.Wait()
	return cmp.Or(errs...)
}
