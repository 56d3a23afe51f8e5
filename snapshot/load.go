package snapshot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"quorate/replication/globals"
	"quorate/replication/indexmemory"
	"quorate/replication/pgsession"
	"quorate/snapshot/snapshotpb"
)

// LoadConfig configures the receiving side.
type LoadConfig struct {
	ClusterID  string
	ConnString string                   // for an empty database without a logical replication slot, as a superuser
	Name       string                   // of the database once it is in service, if it gets another one
	Client     grpc.ClientConnInterface // to the source's sidecar
	BinDir     string                   // directory of PostgreSQL's programs, of the source server's version or newer: pg_restore is needed
	Dir        string                   // created for the schema archive, and removed when Load returns; must not exist
	Streams    int                      // parts fetched and loaded at the same time, default 3
	Jobs       int                      // indexes built at the same time, default 2
	// IndexMemory bounds the memory of an index build that has failed with the server's own.
	IndexMemory indexmemory.Bound
	// Create, if set, creates the database when its properties have arrived from the
	// source. An error ends the load before anything is fetched.
	Create func(context.Context, Manifest) error
	// Brings, if set, receives the names of the image's roles before the server gets them. They
	// stay if the load fails. An error ends the load.
	Brings func(roles []string) error
	// Prepare, if set, receives the empty database first. It creates what the image
	// omits, and what objects of the application may refer to.
	Prepare func(context.Context, *pgx.Conn) error
	// Found, if set, is called when everything is loaded, before the application's
	// event triggers are turned on: what it creates does not concern them.
	Found func(context.Context, Manifest) error
	// ResetIdentities takes REPLICA IDENTITY FULL from the tables to which Quorate has given it, before Found is called.
	ResetIdentities bool
	// WithoutRoles leaves this server's roles alone. Roles that the image needs are
	// created without LOGIN.
	WithoutRoles bool
	// DatabaseOnly also leaves the settings of all roles on this server alone.
	DatabaseOnly bool
	// AsFurther loads a further database, on a server that has the cluster's roles. It implies WithoutRoles and
	// DatabaseOnly, but the settings that roles have in this database are applied.
	AsFurther bool
	// Further is needed for an image with further databases. It says whether one is wanted, and completes its configuration
	// with at least ConnString. That is a copy of this one with Name and AsFurther, and without Create, Brings, Found, Omit
	// and Resume. Create and Found are called for the first database before the others.
	Further func(FurtherDatabase, *LoadConfig) (wanted bool)
	// Resume, if set, makes the load keep a journal under this key, so that it goes on after a
	// crash: see Interrupted. It needs Prepare, and a source whose parts never change.
	Resume string
	// Receiver, if set, is this region's name, and makes the load go on after a break of the network of up to BreakMax.
	Receiver string
	// Replaceable, if set, is asked during such a break whether another source answers.
	Replaceable func(context.Context) bool
	// Omit, if set, is called when the schema exists. It returns the quoted names of tables
	// whose rows are not wanted.
	Omit func(context.Context, *pgx.Conn) (map[string]bool, error)
	// Progress, if set, is called from time to time with the progress of the load. It
	// must be quick.
	Progress func(Progress)
	Logger   *slog.Logger
}

// manifestBytesMax is enough for some hundred thousand tables.
const manifestBytesMax = 256 << 20

// Progress is the progress of a load.
type Progress struct {
	Phase      string // schema, data, indexes, analyze
	Parts      int
	PartsDone  int
	Rows       uint64
	BytesRaw   uint64 // in COPY's format
	BytesEstim uint64 // of the tables, as the source stores them
	BytesDone  uint64 // of these: about as much as was loaded, and all of the parts that are done
}

// Manifest describes what was loaded.
type Manifest struct {
	Slot             uint64 // the database holds exactly the slots up to here
	Base             []byte // as the source gave it
	Shards           []byte // the same
	Earlier          []byte // the same
	Incarnation      uint64 // of the source's database
	LogLevel         int    // of the source's database at Slot; 0 in an image of release 0.9 or earlier
	ClusterID        string
	ServerVersionNum uint32            // of the source
	Database         Database          // properties of the source's database
	Globals          globals.State     // the source's roles and settings, as far as they were adopted
	Further          []FurtherDatabase // of the image; Tables and Rows do not count them
	Tables           []Table
	Rows             uint64
	BytesRaw         uint64   // in COPY's format
	Notes            []string // remarks for operators: created roles, collations that differ
}

// Table is one of the tables loaded.
type Table struct {
	Schema, Name string
	Rows         uint64
}

func (c *LoadConfig) setDefaults() error {
	var errs []error
	for _, f := range []struct{ name, value string }{{"ClusterID", c.ClusterID}, {"ConnString", c.ConnString}, {"BinDir", c.BinDir}, {"Dir", c.Dir}} {
		if f.value == "" {
			errs = append(errs, fmt.Errorf("%s: missing", f.name))
		}
	}
	if c.Client == nil {
		errs = append(errs, fmt.Errorf("%s: missing", "Client"))
	}
	if c.AsFurther {
		c.WithoutRoles, c.DatabaseOnly = true, true
	}
	if c.Streams == 0 {
		c.Streams = 3
	}
	if c.Jobs == 0 {
		c.Jobs = 2
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return errors.Join(errs...)
}

// Load fetches an image, and loads it into the empty database of cfg. After an error
// drop that database.
func Load(ctx context.Context, cfg LoadConfig) (Manifest, error) {
	if err := cfg.setDefaults(); err != nil {
		return Manifest{}, fmt.Errorf("load a snapshot: %w", err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	client := snapshotpb.NewSnapshotClient(cfg.Client)
	imageCtx, release := context.WithCancel(ctx)
	defer release()
	stream, err := client.Open(imageCtx, &snapshotpb.OpenRequest{ClusterId: cfg.ClusterID, Protocol: protocol, Level: level, Receiver: cfg.Receiver}, grpc.MaxCallRecvMsgSize(manifestBytesMax))
	if err != nil {
		return Manifest{}, fmt.Errorf("open a snapshot: %w", err)
	}
	m, err := stream.Recv()
	if err != nil {
		return Manifest{}, fmt.Errorf("open a snapshot: %w", err)
	}
	if m.ClusterId != cfg.ClusterID || m.Protocol != protocol {
		return Manifest{}, fmt.Errorf("open a snapshot: the image is of cluster %q in protocol version %d, expected cluster %q in version %d", m.ClusterId, m.Protocol, cfg.ClusterID, protocol)
	}
	// The image lives as long as it is held. If it ends before everything has arrived,
	// the load fails.
	var completed atomic.Bool
	hold := func() error {
		_, err := stream.Recv()
		return err
	}
	tellSource := func() {}
	if m.Resumable {
		r := &resuming{SnapshotClient: client, cfg: &cfg, image: m.Image, began: time.Now()}
		client, hold, tellSource = r, func() error { return r.hold(imageCtx, stream) }, func() { r.release(ctx) }
	}
	l := newLoader(&cfg, client, m, &tally{})
	l.release = sync.OnceFunc(func() {
		completed.Store(true)
		tellSource()
		release()
	})
	released := make(chan struct{})
	go func() {
		defer close(released)
		if err := hold(); !completed.Load() {
			cancel(fmt.Errorf("the source aborted the image: %w", err))
		}
	}()
	defer func() {
		l.release()
		<-released
	}()
	if err := l.run(ctx); err != nil {
		if ctx.Err() != nil && context.Cause(ctx) != nil {
			err = context.Cause(ctx)
		}
		return Manifest{}, fmt.Errorf("load a snapshot: %w", pgsession.RedactError(err))
	}
	return l.result(), nil
}

type loader struct {
	cfg     *LoadConfig
	client  snapshotpb.SnapshotClient
	m       *snapshotpb.Manifest
	notes   []string
	globals globals.State
	rows    []atomic.Uint64 // by table
	journal *journal        // nil unless the load can be resumed
	omitted map[string]bool // tables, by quoted name

	writePart func(context.Context, uint32, io.Writer) error // part 0 is the archive of the schema

	database string // the name of a further database
	release  func() // releases the image, which is complete
	conn     *pgx.Conn
	judge    *judgement

	lenientMu sync.Mutex // held by the transaction that changes input functions; before mu

	*tally
}

// tally is shared by the loaders of an image's databases.
type tally struct {
	mu       sync.Mutex
	progress Progress // guarded by mu
}

func newLoader(cfg *LoadConfig, client snapshotpb.SnapshotClient, m *snapshotpb.Manifest, t *tally) *loader {
	l := &loader{cfg: cfg, client: client, m: m, rows: make([]atomic.Uint64, len(m.Tables)), tally: t}
	l.writePart = l.copyPart
	return l
}

// run takes all databases through one phase after the other, so that the source need not wait for indexes.
func (l *loader) run(ctx context.Context) error {
	further, err := l.furtherLoaders(ctx)
	if err != nil {
		return err
	}
	all := slices.Concat([]*loader{l}, further)
	for _, one := range all {
		if err := one.begin(ctx); err != nil {
			return inDatabase(one.database, err)
		}
		defer pgsession.Close(one.conn)
	}
	began := time.Now()
	for _, phase := range []struct {
		name  string
		run   func(*loader, context.Context, *pgx.Conn, *judgement) error
		order []*loader
	}{
		{"schema", (*loader).schema, all},               // the first database brings the roles
		{"data", (*loader).content, append(further, l)}, // and completes the image
		{"indexes", (*loader).indexes, all},
		{"analyze", (*loader).finish, all},
	} {
		due := slices.DeleteFunc(slices.Clone(phase.order), func(one *loader) bool { return one.journal.has(phase.name) })
		if len(due) == 0 {
			continue
		}
		l.report(func(p *Progress) {
			if p.Phase = phase.name; phase.name == "data" {
				p.Parts, p.BytesEstim = sizeOf(due)
			}
		})
		for _, one := range due {
			err := phase.run(one, ctx, one.conn, one.judge)
			if err == nil {
				err = one.journal.note(ctx, one.conn, phase.name, nil)
			}
			if err != nil {
				return inDatabase(one.database, err)
			}
		}
		l.cfg.Logger.Info("image load: phase complete", "phase", phase.name, "took", time.Since(began))
	}
	for _, one := range further {
		for _, note := range one.notes {
			l.notes = append(l.notes, fmt.Sprintf("database %q: %s", one.database, note))
		}
	}
	return nil
}

func sizeOf(loaders []*loader) (parts int, bytes uint64) {
	for _, l := range loaders {
		for _, p := range l.m.Parts {
			parts, bytes = parts+1, bytes+p.BytesEstimate
		}
	}
	return parts, bytes
}

// begin has the database created, and connects to it.
func (l *loader) begin(ctx context.Context) (err error) {
	if l.cfg.Create != nil {
		if err := l.cfg.Create(ctx, l.result()); err != nil {
			return err
		}
	}
	if l.conn, err = l.connect(ctx); err != nil {
		return err
	}
	l.judge = &judgement{conn: l.conn, views: []string{}}
	for _, t := range l.m.Tables {
		if t.MaterializedView {
			l.judge.views = append(l.judge.views, quoted(t.Name))
		}
	}
	if err = l.recall(ctx, l.conn, l.judge); err != nil {
		pgsession.Close(l.conn)
	}
	return err
}

// schema creates everything except rows. Constraints are created on empty tables, where
// no check is needed.
func (l *loader) schema(ctx context.Context, conn *pgx.Conn, judge *judgement) error {
	if err := l.check(ctx, conn); err != nil {
		return err
	}
	if err := l.refreshCollations(ctx, conn); err != nil {
		return err
	}
	if err := l.applyGlobals(ctx, conn); err != nil {
		return err
	}
	if err := l.makeRoles(ctx, conn); err != nil {
		return err
	}
	if err := l.reserveTypeNumbers(ctx, conn); err != nil {
		return err
	}
	if l.cfg.Prepare != nil {
		if err := l.cfg.Prepare(ctx, conn); err != nil {
			return err
		}
	}
	if err := l.journal.create(ctx, conn); err != nil {
		return err
	}
	archive, err := l.fetchSchema(ctx, conn)
	if err != nil {
		return err
	}
	defer archive.remove()
	if err := l.giveTypeNumbers(ctx, conn); err != nil {
		return err
	}
	if err := l.givePaths(ctx, conn); err != nil {
		return err
	}
	if l.m.WithoutPublic {
		if _, err := conn.Exec(ctx, "DROP SCHEMA public"); err != nil {
			return fmt.Errorf("drop schema public, as at the source: %w", err)
		}
	}
	if err := archive.restore(ctx, archive.schemas); err != nil {
		return err
	}
	if err := l.makeExtensions(ctx); err != nil {
		return err
	}
	if err := l.lendReferenceSystems(ctx); err != nil {
		return err
	}
	late, err := l.findLateMembers(ctx, conn)
	if err != nil {
		return err
	}
	defer late.close()
	if err := archive.leaveOut(late.entries); err != nil { // it has the sequences of their serial columns too
		return err
	}
	parts := []func() error{func() error { return l.restoreRest(ctx, archive) }}
	if len(late.before) > 0 { // a member may need a type, and have a partition that is no member
		parts = slices.Insert(parts, 0, func() error { return archive.restoreUpToTables(ctx) })
	}
	if err := late.around(ctx, late.before, parts...); err != nil {
		return err
	}
	if err := endTypeNumbers(ctx, conn); err != nil {
		return err
	}
	if err := late.around(ctx, late.after, func() error { return archive.restore(ctx, archive.after) }); err != nil {
		return err
	}
	if err := l.checkTablesExist(ctx, conn); err != nil {
		return err
	}
	if err := judge.suspendEventTriggers(ctx); err != nil {
		return err
	}
	if err := endPaths(ctx, conn); err != nil {
		return err
	}
	return l.setUndumped(ctx, conn)
}

// content loads the rows without changes.
func (l *loader) content(ctx context.Context, conn *pgx.Conn, judge *judgement) error {
	if !l.journal.has(stepReady) {
		if err := judge.suspend(ctx); err != nil {
			return err
		}
		if err := l.emptyExtensionTables(ctx, conn); err != nil {
			return err
		}
		if err := l.noteReady(ctx, conn, judge); err != nil {
			return err
		}
	}
	if l.cfg.Omit != nil {
		var err error
		if l.omitted, err = l.cfg.Omit(ctx, conn); err != nil {
			return err
		}
	}
	if err := l.data(ctx, conn); err != nil {
		return err
	}
	if err := l.setSequences(ctx, conn); err != nil {
		return err
	}
	// Everything has arrived. The source must confirm that the image is valid, and can
	// then stop holding back vacuum while indexes are built.
	if _, err := l.client.Complete(ctx, &snapshotpb.CompleteRequest{Image: l.m.Image}); err != nil {
		return fmt.Errorf("complete the image: %w", err)
	}
	l.release()
	if err := releaseFunctions(ctx, conn); err != nil {
		return err
	}
	return judge.resume(ctx)
}

func (l *loader) indexes(ctx context.Context, conn *pgx.Conn, judge *judgement) error {
	return l.buildIndexes(ctx, conn, judge)
}

func (l *loader) finish(ctx context.Context, conn *pgx.Conn, judge *judgement) error {
	if err := l.analyze(ctx); err != nil {
		return err
	}
	if err := takePaths(ctx, conn); err != nil {
		return err
	}
	if err := l.takeUnfinished(ctx, conn); err != nil {
		return err
	}
	if l.cfg.ResetIdentities {
		if err := l.resetIdentities(ctx, conn); err != nil {
			return err
		}
	}
	if l.cfg.Found != nil {
		if err := l.cfg.Found(ctx, l.result()); err != nil {
			return err
		}
	}
	if err := judge.resumeEventTriggers(ctx); err != nil {
		return err
	}
	// Flushing this commit record flushes everything before it.
	for _, q := range []string{"BEGIN", "SET LOCAL synchronous_commit = local", "SELECT pg_current_xact_id()", "COMMIT"} {
		if _, err := conn.Exec(ctx, q); err != nil {
			return fmt.Errorf("flush what was loaded: %w", err)
		}
	}
	return nil
}

func (l *loader) report(change func(*Progress)) {
	l.mu.Lock()
	change(&l.progress)
	p := l.progress
	l.mu.Unlock()
	if l.cfg.Progress != nil {
		l.cfg.Progress(p)
	}
}

func (l *loader) result() Manifest {
	out := Manifest{Slot: l.m.Slot, Base: l.m.Base, Shards: l.m.Shards, Earlier: l.m.Earlier, Incarnation: l.m.Incarnation, LogLevel: int(l.m.LogLevel), ClusterID: l.m.ClusterId, ServerVersionNum: l.m.ServerVersionNum, Database: databaseOf(l.m), Globals: l.globals, Further: furtherOf(l.m.Further), Notes: l.notes}
	for i, t := range l.m.Tables {
		n := l.rows[i].Load()
		out.Tables = append(out.Tables, Table{Schema: t.Name.Schema, Name: t.Name.Name, Rows: n})
		out.Rows += n
	}
	out.BytesRaw = l.progress.BytesRaw
	return out
}

// loadSettings are for fast writing: the source has validated the data, and an
// incomplete database is dropped.
func loadSettings() map[string]string {
	return map[string]string{
		"synchronous_commit": "off", "session_replication_role": "replica", "row_security": "off", "check_function_bodies": "off",
	}
}

func (l *loader) connect(ctx context.Context) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig(l.cfg.ConnString)
	if err != nil {
		return nil, fmt.Errorf("connection string: %w", err)
	}
	cfg.DefaultQueryExecMode = pgx.QueryExecModeExec
	conn, err := pgsession.ConnectSearching(ctx, cfg, pgsession.Options{Name: SessionName, Settings: loadSettings()})
	if err != nil {
		return nil, fmt.Errorf("connect to the local database: %w", err)
	}
	return conn, nil
}

// data fetches and loads all parts.
func (l *loader) data(ctx context.Context, conn *pgx.Conn) error {
	order := make([]int, len(l.m.Parts))
	for i, p := range l.m.Parts {
		if int(p.Table) >= len(l.m.Tables) {
			return fmt.Errorf("%w: part %d is of table %d of %d", ErrCorrupt, i+1, p.Table, len(l.m.Tables))
		}
		order[i] = i
	}
	// A live source lists first what may change soon. Else no large part should be left for the end.
	if l.cfg.Resume != "" {
		sort.SliceStable(order, func(a, b int) bool {
			return l.m.Parts[order[a]].BytesEstimate > l.m.Parts[order[b]].BytesEstimate
		})
	}
	stages, err := l.extensionsFirst(ctx, conn, order)
	if err != nil {
		return err
	}
	for _, stage := range stages {
		if err := l.parts(ctx, stage); err != nil {
			return err
		}
	}
	return nil
}

// parts loads some parts side by side, beginning with the first.
func (l *loader) parts(ctx context.Context, order []int) error {
	var next atomic.Int64
	g, ctx := errgroup.WithContext(ctx)
	for range min(l.cfg.Streams, len(order)) {
		g.Go(func() error {
			conn, err := l.connect(ctx)
			if err != nil {
				return err
			}
			defer pgsession.Close(conn)
			for {
				n := int(next.Add(1)) - 1
				if n >= len(order) {
					return nil
				}
				if err := l.partOnce(ctx, conn, order[n]); err != nil {
					return err
				}
			}
		})
	}
	return g.Wait()
}

// part loads one part, and returns the number of its rows.
func (l *loader) part(ctx context.Context, conn *pgx.Conn, index int) (rows uint64, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // the source stops sending a part that has failed
	t := l.m.Tables[l.m.Parts[index].Table]
	r, err := l.fetch(ctx, uint32(index+1))
	if err != nil {
		return 0, fmt.Errorf("table %s: %w", quoted(t.Name), err)
	}
	left := l.m.Parts[index].BytesEstimate // of what the part was expected to be
	r.arrived = func(bytes uint64) {
		counted := min(bytes, left)
		left -= counted
		l.report(func(p *Progress) {
			p.BytesRaw += bytes
			p.BytesDone += counted
		})
	}
	into := t.Name
	if t.Through != nil {
		into = t.Through
	}
	sql := "COPY " + quoted(into)
	if len(t.Columns) > 0 {
		sql += " (" + quotedList(t.Columns) + ")"
	}
	if t.Text { // names of objects must be resolved as they were written
		if _, err := conn.Exec(ctx, "SELECT pg_catalog.set_config('search_path', $1, false)", cmp.Or(t.SearchPath, "pg_catalog")); err != nil {
			return 0, fmt.Errorf("table %s: %w", quoted(t.Name), err)
		}
	}
	var tag pgconn.CommandTag
	if isLargeObjectMetadata(t) {
		tag, err = loadLargeObjects(ctx, conn, r)
	} else {
		tag, err = conn.PgConn().CopyFrom(ctx, r, sql+" FROM STDIN"+copyFormat(t))
	}
	if err != nil {
		told, interrupted := r.abandon()
		if interrupted != nil {
			err = interrupted // the server's error is only a consequence of it
		}
		l.report(func(p *Progress) { // it may be fetched again
			p.BytesRaw -= told
			p.BytesDone -= l.m.Parts[index].BytesEstimate - left
		})
		return 0, fmt.Errorf("table %s: %w", quoted(t.Name), err)
	}
	if !r.ended || uint64(tag.RowsAffected()) != r.rows {
		return 0, fmt.Errorf("table %s: %w: %d rows of part %d were loaded, the source sent %d", quoted(t.Name), ErrCorrupt, tag.RowsAffected(), index+1, r.rows)
	}
	l.rows[l.m.Parts[index].Table].Add(r.rows)
	l.report(func(p *Progress) {
		p.PartsDone++
		p.Rows += r.rows
		p.BytesDone += left
	})
	return r.rows, nil
}

// fetched is the content of a part, and the error that interrupted it.
type fetched struct {
	chunkReader

	mu      sync.Mutex // a COPY that fails may return while it still calls Read
	err     error
	told    uint64             // of total
	arrived func(bytes uint64) // is told of each chunk, if set
}

func (f *fetched) Read(p []byte) (int, error) {
	n, err := f.chunkReader.Read(p)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.total > f.told && f.arrived != nil {
		f.arrived(f.total - f.told)
		f.told = f.total
	}
	if err != nil && !f.ended {
		f.err = err
	}
	return n, err
}

// abandon ends the calls of arrived. It returns how many bytes these have reported, and the error that interrupted the part.
func (f *fetched) abandon() (told uint64, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.arrived = nil
	return f.told, f.err
}

func (l *loader) fetch(ctx context.Context, part uint32) (*fetched, error) {
	if r, ok := l.client.(*resuming); ok {
		return &fetched{part: part, recv: r.chunks(ctx, l.m.Image, part)}, nil
	}
	stream, err := l.client.Fetch(ctx, &snapshotpb.FetchRequest{Image: l.m.Image, Part: part})
	if err != nil {
		return nil, fmt.Errorf("fetch part %d: %w", part, err)
	}
	return &fetched{part: part, recv: stream.Recv}, nil
}

func (l *loader) setSequences(ctx context.Context, conn *pgx.Conn) error {
	for _, s := range l.m.Sequences {
		if _, err := conn.Exec(ctx, "SELECT setval($1::text::regclass, $2::int8, $3::bool)", quoted(s.Name), s.LastValue, s.IsCalled); err != nil {
			return fmt.Errorf("set sequence %s: %w", quoted(s.Name), err)
		}
	}
	return nil
}

// check refuses a database into which the image cannot be loaded.
func (l *loader) check(ctx context.Context, conn *pgx.Conn) error {
	here, err := readDatabase(ctx, conn, "current_database()")
	if err != nil {
		return err
	}
	var tables, slots int64
	err = conn.QueryRow(ctx, `SELECT
		(SELECT count(*) FROM pg_class c WHERE c.oid >= 16384 AND c.relkind IN ('r', 'p', 'v', 'm', 'S', 'f')
		   AND c.relnamespace <> coalesce((SELECT oid FROM pg_namespace WHERE nspname = 'information_schema'), 0::oid)),
		(SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical' AND database = current_database())`).Scan(&tables, &slots)
	if err != nil {
		return fmt.Errorf("check that the database is empty: %w", err)
	}
	source := databaseOf(l.m)
	switch {
	case tables > 0:
		return fmt.Errorf("the database is not empty: it has %d tables, views or sequences", tables)
	case slots > 0:
		return errors.New("the database has a logical replication slot, which would decode the load: create it afterwards")
	case here.serverVersion/10000 < source.serverVersion/10000:
		return fmt.Errorf("this server has version %d, the source %d: %w", here.serverVersion, source.serverVersion, ErrOlderServer)
	}
	if err := here.fits(source); err != nil {
		return err
	}
	if here.serverVersion/10000 != source.serverVersion/10000 {
		l.notes = append(l.notes, fmt.Sprintf("the source's server has version %d, this one %d", source.serverVersion, here.serverVersion))
	}
	if source.Provider != "" && here.CollationVersion != source.CollationVersion {
		l.notes = append(l.notes, fmt.Sprintf("the database's locale has version %q here, %q at the source: sort orders may differ", here.CollationVersion, source.CollationVersion))
	}
	for _, e := range l.m.Extensions {
		if err := l.checkExtension(ctx, conn, e); err != nil {
			return err
		}
	}
	for _, c := range l.m.Collations {
		if c.Name.Schema != "pg_catalog" || c.Version == "" {
			continue
		}
		var here string
		err := conn.QueryRow(ctx, `SELECT coalesce(max(pg_collation_actual_version(c.oid)), '') FROM pg_collation c JOIN pg_namespace n ON n.oid = c.collnamespace
			WHERE n.nspname = $1 AND c.collname = $2`, c.Name.Schema, c.Name.Name).Scan(&here)
		if err != nil {
			return fmt.Errorf("look for collation %q: %w", c.Name.Name, err)
		}
		if here != c.Version {
			l.notes = append(l.notes, fmt.Sprintf("collation %q has version %q here, %q at the source: sort orders may differ", c.Name.Name, here, c.Version))
		}
	}
	return nil
}

// applyGlobals gives the server the source's roles, and the database its owner, grants
// and settings. What cannot be applied is only noted, because replay tries it again.
func (l *loader) applyGlobals(ctx context.Context, conn *pgx.Conn) error {
	if len(l.m.Globals) == 0 {
		return nil // of an old source
	}
	want, err := globals.Decode(l.m.Globals)
	if err != nil {
		return err
	}
	want.WithoutRoles, want.DatabaseOnly = want.WithoutRoles || l.cfg.WithoutRoles, l.cfg.DatabaseOnly
	want.RoleSettingsHere = l.cfg.AsFurther
	l.globals = want
	if roles, _ := want.Names(); l.cfg.Brings != nil && !want.WithoutRoles {
		if err := l.cfg.Brings(roles); err != nil {
			return err
		}
	}
	want.EventTriggers = nil // they come with the schema
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		outcome, err := globals.Apply(ctx, tx, want, globals.Known{})
		for _, p := range outcome.Problems {
			l.notes = append(l.notes, p.String())
		}
		return err
	})
}

// makeRoles creates the missing roles that own something or have privileges.
func (l *loader) makeRoles(ctx context.Context, conn *pgx.Conn) error {
	for _, role := range l.m.Roles {
		var exists bool
		if err := conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = $1)", role).Scan(&exists); err != nil {
			return fmt.Errorf("look for role %q: %w", role, err)
		}
		if exists {
			continue
		}
		if _, err := conn.Exec(ctx, "CREATE ROLE "+pgx.Identifier{role}.Sanitize()+" NOLOGIN"); err != nil {
			return fmt.Errorf("create role %q: %w", role, err)
		}
		l.notes = append(l.notes, fmt.Sprintf("role %q was missing, created it without LOGIN", role))
	}
	return nil
}
