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
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/shard/monitor"
	"quorate/sidecar/shard/streaming"
)

// Region is what the databases need of their region, and of main's log.
type Region interface {
	// Standing needs the monitor held.
	Standing() Standing
	// Alone reports whether no other region has a database.
	Alone() bool
	// Keeps reports whether a database stays although its replication slot or its publication has a fault.
	Keeps(fault error) (bool, error)
	// Serves names the databases whose sequences have a sampler from now on. It needs the monitor held, as does NoteDraw.
	Serves(all []entry.Database)
	// NoteDraw reports that a sequence has moved in a further database.
	NoteDraw(entry.Database)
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
	Follows   bool // another region leads, and no local commit is left
	Level     int  // of the log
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
	// Committed has the region's sessions for the vetting. They are with the first database.
	Committed *catalog.Committed
	// WithoutRoles says that roles are not replicated.
	WithoutRoles bool
	// Unfit says why this region can have no further database; empty: it can.
	Unfit string
	// ObstacleElsewhere returns another region whose server cannot have a database, and the reason; nil if there is none.
	ObstacleElsewhere func(context.Context, preflight.Newcomer) (region string, _ *preflight.Obstacle)

	// Prepare brings what is installed in a further database up to date. made says that it was installed a moment ago.
	Prepare    func(ctx context.Context, d *Database, conn *pgx.Conn, made bool) error
	NewSampler func(context.Context, *pgx.Conn) (*sequence.Sampler, error)
	// Refused reports a session that was terminated because it had changed roles or settings in a region that follows.
	Refused   func(d *Database, xid uint64)
	Replay    func(*Database) replay.Config
	Streaming func(*Database) streaming.Config
	// WantsSnapshot is capture.Config's, for each database.
	WantsSnapshot func(entry.Database)
	// Serve does the periodic work in a database until ctx ends. An error ends the connection.
	Serve func(ctx context.Context, d *Database) error
}

// Set is the databases of one connection to the server. The nil Set serves the shards beside main: its steps concern only
// the first database.
type Set struct {
	cfg        Config
	mu         *monitor.Monitor
	instance   string                      // names the first database's replication slot
	all        atomic.Pointer[[]*Database] // the first one first
	failed     chan error                  // has the first error that ends the connection
	ended      context.Context             // is cancelled by that error, or when the connection ends otherwise
	end        context.CancelFunc
	untidy     chan struct{} // holds a token when a database was put aside
	ajar       chan struct{} // holds a token when a further database was seen ajar
	local      *nameFile     // the databases that stay in this region although their names do not say so
	unanswered *nameFile     // see Arrival
	due        vetDue

	changing chan struct{}   // holds a token while databases come or go, or a step runs in all of them
	fence    *Fence          // under that lock; nil: the fences are to be closed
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
	replayed replay.Stats              // of the databases that have left
}

// NewSet returns a Set without databases. It is to be closed.
func NewSet(cfg Config) *Set {
	ended, end := context.WithCancel(context.Background())
	return &Set{
		ended: ended, end: end,
		cfg: cfg, mu: cfg.Monitor, instance: pgserver.InstanceName(cfg.Incarnation), local: loadLocal(cfg.DataDir, cfg.Logger), unanswered: loadUnanswered(cfg.DataDir, cfg.Logger),
		failed: make(chan error, 1), untidy: make(chan struct{}, 1), ajar: make(chan struct{}, 1), changing: make(chan struct{}, 1), guarding: make(chan struct{}, 1),
		releases: make(map[entry.Database]*release), unvetted: make(map[entry.Database]string), arriving: make(map[string]int), arrivals: make(map[string]*Arrival),
	}
}

// Connect connects the first database, and those that it has recorded. It returns a pgserver.ErrReplace if one of them
// is missing, or may have commits that were never captured.
func (s *Set) Connect(ctx context.Context) error {
	records, err := s.readRecords(ctx, s.cfg.Committed)
	if err != nil {
		return err
	}
	s.noteRecords(records)
	records = slices.Insert(slices.Clone(records), 0, catalog.Database{ID: entry.FirstDatabase, Name: s.cfg.Server.DatabaseName()})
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
	if err := errors.Join(errs...); err != nil {
		for _, d := range connected {
			d.close()
		}
		return err
	}
	s.mu.Update(func() { s.setAll(connected) })
	return nil
}

// setAll needs the monitor held.
func (s *Set) setAll(all []*Database) {
	s.all.Store(&all)
	s.cfg.Region.Serves(s.IDs())
}

// readRecords returns the further databases, after it has tidied what a crash or a client has done to them.
func (s *Set) readRecords(ctx context.Context, first *catalog.Committed) ([]catalog.Database, error) {
	ctx, cancel := context.WithTimeout(ctx, connectWithin)
	defer cancel()
	records, err := catalog.Databases(ctx, first.Exporter)
	if err != nil {
		return nil, err
	}
	untidy, err := s.cfg.Server.DropUnrecorded(ctx, first.Exporter, s.instance, records)
	if untidy {
		s.wantTidy()
	}
	if err != nil {
		return nil, err
	}
	if len(records) > 0 && s.cfg.Unfit != "" {
		return nil, fmt.Errorf("the cluster has several databases, and %s", s.cfg.Unfit)
	}
	for i := range records {
		if err := s.requirePresent(ctx, first, &records[i]); err != nil {
			return nil, err
		}
	}
	return records, nil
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
	background.Go(func() { s.closeLeftAjar(ctx) })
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
	run := func(work func(context.Context) error) {
		running.Go(func() {
			if err := work(ctx); err != nil && ctx.Err() == nil {
				s.fail(d.named(err))
			}
		})
	}
	run(func(ctx context.Context) error { return s.cfg.Serve(ctx, d) })
	if !d.IsFirst() {
		run(d.keepUp)
	}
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

// All returns the connected databases, the first one first. It takes no lock, nor do the next four methods.
func (s *Set) All() []*Database {
	if s == nil || s.all.Load() == nil {
		return nil
	}
	return *s.all.Load()
}

// First returns the first database. The Set is connected.
func (s *Set) First() *Database { return s.All()[0] }

// Further returns the connected databases beside the first.
func (s *Set) Further() []*Database {
	all := s.All()
	return all[min(len(all), 1):]
}

// IDs returns those of the databases in which Control runs a step.
func (s *Set) IDs() []entry.Database {
	ids := []entry.Database{entry.FirstDatabase}
	for _, d := range s.Further() {
		ids = append(ids, d.ID)
	}
	return ids
}

// WithID returns a database; nil if it is not connected.
func (s *Set) WithID(id entry.Database) *Database {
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
			} else {
				s.cfg.Server.ForgetGauge(record.ID)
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
	return further, s.arriving[name] == 0 && (!further || !record.Released && s.WithID(record.ID) != nil && s.releases[record.ID] == nil)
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
			err = d.named(err)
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
	s.serve(d)
	if s.fence != nil {
		// Its owner must be known in the other regions before a schema change needs that.
		if _, err := d.announce(ctx, s.standing().Proposing, false); err != nil {
			return err
		}
		if err := d.openFence(ctx, s.fence); err != nil {
			return err
		}
	}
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
	run := func(i int) { errs[i] = some[i].named(step(some[i])) }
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
