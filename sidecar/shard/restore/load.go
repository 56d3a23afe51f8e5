package restore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/backup"
	"quorate/paxosgroup"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/indexmemory"
	"quorate/replication/pgsession"
	"quorate/replication/verify"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/snapshot"
)

// Config describes a restore.
type Config struct {
	Archive *backup.Archive
	Target  Target
	// Databases says which of the cluster's are restored. With all of them, Database and Name are the first one's, and
	// Tables and Create must not be set.
	Databases Selection

	Server   string // connection string of a superuser; the database that it names is not used
	Database string // is created, or dropped and created again unless its load can be resumed
	Name     string // that the database gets later
	BinDir   string // of pg_restore; empty: that of the server's version
	Jobs     int    // parts loaded, and indexes built, at the same time; 0: as in package snapshot

	IndexMemory indexmemory.Bound // for the index builds that fail with the server's own memory

	Roles  bool     // give the server the cluster's roles; otherwise missing ones are created without LOGIN
	Tables []string // only the rows of these are wanted; empty: all
	// AcceptLostValues has rows that do not fit their table written with defaults or converted, and noted.
	AcceptLostValues bool

	// For the identity of the installed catalog, if the database becomes a region's.
	Region string

	// All of these may be nil.
	Create   func(context.Context, snapshot.Database) error // creates Database
	Brings   func(roles []string) error                     // as in snapshot.LoadConfig
	Accept   func(*Plan) error                              // is asked before anything is loaded
	Progress func(Progress)                                 // must be quick, and safe for concurrent use
	Compared func(Database, verify.Part, verify.Outcome)    // has the digests in the log evaluated
	Say      func(line string)                              // is told when the restore resumes, starts over or accepts a lost value
	Logger   *slog.Logger

	everything bool // Tables has turned out to need the others
}

// Progress is how far a restore is.
type Progress struct {
	Phase             string // of the image, or PhaseLog
	Database          string // the further one whose image it is
	Image             snapshot.Progress
	Slots, SlotsTotal uint64 // of all logs after the image
}

// PhaseLog is the phase in which the logs are replayed.
const PhaseLog = "log"

// Loaded is a database that holds the cut of a plan. Quorate's catalog is installed in it, and
// its fence is closed.
type Loaded struct {
	Plan     *Plan
	Database Database          // of the cluster
	Further  []*Loaded         // that are restored with the first one
	Manifest snapshot.Manifest // of the image, with the roles and settings of the cut
	Resumed  bool
	Notes    []string // warnings; see Remarks

	cfg     Config
	omitted []uint32      // tables without their rows
	loaded  bool          // its image is
	roles   globals.State // of the cluster, at the time of the database's image
}

// attempt is what a database was begun with. It is the key of the load's journal.
type attempt struct {
	Cluster, Image, Name string
	Region               string
	Roles                bool
	Tables               []string
	Database             entry.Database `json:",omitzero"`
	All                  bool           `json:",omitzero"`
}

func (l *Loaded) attempt() attempt {
	c := &l.cfg
	name := c.Name
	if l.Database.ID != entry.FirstDatabase && c.Databases.All { // its name depends on the target
		name = ""
	}
	return attempt{c.Archive.ClusterID(), l.Plan.Image.ID, name, c.Region, c.Roles, slices.Sorted(slices.Values(c.Tables)), l.Database.ID, c.Databases.All}
}

// Load makes cfg.Database hold the target. It goes on with an earlier call's work if that is a
// prefix of it. After an error the database stays, so that another call can do so.
func Load(ctx context.Context, cfg Config) (*Loaded, error) {
	s, err := openServer(ctx, cfg.Server, cfg.Database)
	if err != nil {
		return nil, err
	}
	defer s.close()
	return s.load(ctx, cfg)
}

func (s *server) load(ctx context.Context, cfg Config) (_ *Loaded, err error) {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Progress == nil {
		cfg.Progress = func(Progress) {}
	}
	if cfg.Say == nil {
		cfg.Say = func(line string) { cfg.Logger.Info(line, "database", cfg.Database) }
	}
	if cfg.BinDir, err = pgserver.Programs(ctx, s.conn, config.Postgres{BinDir: cfg.BinDir}); err != nil {
		if lacking, ok := errors.AsType[*pgserver.ProgramsError](err); ok {
			err = fmt.Errorf("%s: install postgresql-client-%d, or name its directory with --bin-dir", lacking.Problem, lacking.Major)
		}
		return nil, err
	}
	if cfg.Target, err = locate(ctx, cfg.Archive, cfg.Target); err != nil {
		return nil, err
	}
	var damaged, notes []string
	for { // each turn gives up an image, or the choice of tables
		l, err := s.begin(ctx, cfg, damaged)
		if err != nil {
			for _, note := range notes {
				err = fmt.Errorf("%w\n%s", err, note)
			}
			return nil, err
		}
		var why string
		switch err = l.loadImages(ctx, s); {
		case err != nil && ctx.Err() == nil && (lasting(err) || errors.Is(err, snapshot.ErrCorrupt)):
			damaged, why = append(damaged, l.Plan.Image.ID), fmt.Sprintf("image %s is left out: %v", l.Plan.Image.ID, err)
		case err != nil:
			return nil, err
		default:
			err = l.replay(ctx, s)
			if err == nil {
				err = l.checkTables(ctx, cfg.Tables)
			}
			if err == nil {
				l.Notes = slices.Concat(notes, l.Plan.Notes, l.Manifest.Notes, l.Notes)
				return l, nil
			}
			refusal, refused := errors.AsType[*UnreachableError](err)
			if refused && laterImagePasses(ctx, cfg, damaged, refusal.Nearest) {
				why = fmt.Sprintf("the log after image %s is refused at slot %d of shard %s, so a later image is used", l.Plan.Image.ID, refusal.Nearest.Slot, refusal.Nearest.Shard)
				break
			}
			if len(l.cfg.Tables) == 0 || !refused && !errors.Is(err, errOtherRows) {
				return nil, err
			}
			why = "all tables are restored, because the history of those asked for depends on others"
			cfg.everything = true
		}
		cfg.Say("starting over: " + why)
		notes = append(notes, why)
		if err := s.discard(ctx); err != nil {
			return nil, err
		}
	}
}

// laterImagePasses reports whether a new restore would begin past an entry. A resumed one keeps its
// image, and would otherwise stop at a refused entry whatever the target.
func laterImagePasses(ctx context.Context, cfg Config, damaged []string, entry Target) bool {
	p, err := chooseAvoiding(ctx, cfg.Archive, cfg.Target, damaged)
	return err == nil && slices.ContainsFunc(p.Image.Logs, func(l backup.ImageLog) bool { return l.Shard == entry.Shard && l.Slot >= entry.Slot })
}

// begin chooses the plan, and drops the database unless it can be resumed.
func (s *server) begin(ctx context.Context, cfg Config, damaged []string) (*Loaded, error) {
	if cfg.everything {
		cfg.Tables = nil
	}
	l, err := s.resumable(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if l == nil {
		plan, err := chooseAvoiding(ctx, cfg.Archive, cfg.Target, damaged)
		if err == nil {
			l, err = newLoaded(cfg, plan)
		}
		if err != nil {
			return nil, err
		}
	}
	if cfg.Accept != nil {
		if err := cfg.Accept(l.Plan); err != nil {
			return nil, err
		}
	}
	if !l.Resumed {
		return l, s.discard(ctx)
	}
	cfg.Say("resuming an interrupted restore")
	return l, nil
}

// newLoaded returns the databases that cfg selects from a plan. Nothing is loaded yet.
func newLoaded(cfg Config, plan *Plan) (*Loaded, error) {
	databases, err := plan.Select(cfg.Databases)
	if err != nil {
		return nil, err
	}
	l := &Loaded{Plan: plan, Database: databases[0], cfg: cfg}
	l.addFurther(databases[1:])
	return l, nil
}

// resumable returns the restore that goes on in the database; nil if there is none.
func (s *server) resumable(ctx context.Context, cfg Config) (*Loaded, error) {
	key, at, err := s.interrupted(ctx, cfg.Database)
	var was attempt
	if err != nil || json.Unmarshal([]byte(key), &was) != nil {
		return nil, err
	}
	if len(was.Tables) == 0 {
		cfg.Tables = nil // it has these too
	}
	if was.Cluster != cfg.Archive.ClusterID() || cfg.Target.Image != "" && cfg.Target.Image != was.Image {
		return nil, nil
	}
	target := cfg.Target
	target.Image = was.Image
	var l *Loaded
	plan, err := Choose(ctx, cfg.Archive, target)
	if err == nil {
		l, err = newLoaded(cfg, plan)
	}
	if _, unreachable := errors.AsType[*UnreachableError](err); unreachable {
		return nil, nil // perhaps from another image
	}
	if err != nil || l.attempt().key() != key || !plan.Cut.Covers(at) {
		return nil, err
	}
	if l.Resumed, err = s.resumeFurther(ctx, l, at); !l.Resumed {
		return nil, err
	}
	return l, err
}

// interrupted returns the key of the load that can be resumed in a database, and how far replay is there. The key is
// empty if there is none.
func (s *server) interrupted(ctx context.Context, database string) (key string, at backup.Cut, _ error) {
	if exists, err := s.has(ctx, database); err != nil || !exists {
		return "", nil, err
	}
	if err := s.endSessions(ctx, database); err != nil {
		return "", nil, err
	}
	conn, err := connect(ctx, s.dsn, database)
	if pgserver.IsCode(err, "55000") { // an interrupted DROP DATABASE leaves it invalid
		return "", nil, nil
	}
	if err != nil {
		return "", nil, err
	}
	defer pgsession.Close(conn)
	if key, err = snapshot.Interrupted(ctx, conn); err != nil || key == "" {
		return "", nil, err
	}
	at, err = positions(ctx, conn)
	return key, at, err
}

func (a attempt) key() string {
	text, _ := json.Marshal(a) // of strings only
	return string(text)
}

// loadImages loads all databases except those that replay comes to create.
func (l *Loaded) loadImages(ctx context.Context, s *server) error {
	for _, one := range l.all() {
		if one == l || one.Resumed || one.Database.created == 0 {
			if err := one.loadImage(ctx, s); err != nil {
				return one.named(err)
			}
		}
	}
	return nil
}

func (l *Loaded) loadImage(ctx context.Context, s *server) error {
	cfg := &l.cfg
	dir, err := os.MkdirTemp("", "quorate-restore-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	load := snapshot.LoadConfig{
		Client: cfg.Archive.ImageClient(l.Plan.Image, l.Database.ID), ClusterID: cfg.Archive.ClusterID(), Resume: l.attempt().key(),
		ConnString: withDatabase(cfg.Server, cfg.Database), Name: cfg.Name, BinDir: cfg.BinDir, Dir: filepath.Join(dir, "schema"),
		Streams: cfg.Jobs, Jobs: cfg.Jobs, WithoutRoles: !cfg.Roles, DatabaseOnly: !cfg.Roles, Logger: cfg.Logger,
		Brings: cfg.Brings, Prepare: catalog.Prepare, Found: l.install, IndexMemory: cfg.IndexMemory,
		Progress: func(p snapshot.Progress) { cfg.Progress(Progress{Phase: p.Phase, Database: l.Database.Name, Image: p}) },
		Create: func(ctx context.Context, m snapshot.Manifest) error {
			switch {
			case l.Resumed:
				return nil
			case cfg.Create != nil:
				return cfg.Create(ctx, m.Database)
			}
			if err := m.Database.Create(ctx, s.conn, cfg.Database, maintenanceDatabase, ""); err != nil || !l.needsRoles() {
				return err
			}
			return l.bringRoles(ctx)
		},
	}
	if l.Database.ID != entry.FirstDatabase {
		if err := l.readRoles(); err != nil {
			return err
		}
		load.AsFurther = cfg.Roles
	}
	if l.Database.created != 0 {
		image, err := l.unpack(filepath.Join(dir, "image"))
		if err != nil {
			return err
		}
		defer image.Close()
		load.Client = image
	}
	if len(cfg.Tables) > 0 {
		load.Omit = l.omit
	}
	if l.Manifest, err = snapshot.Load(ctx, load); l.Database.ID == entry.FirstDatabase {
		l.roles = l.Manifest.Globals
	}
	l.loaded = err == nil
	return err
}

// install gives a loaded image what replay needs.
func (l *Loaded) install(ctx context.Context, m snapshot.Manifest) error {
	conn, err := l.Connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	err = catalog.Install(ctx, conn, catalog.Options{ClusterID: m.ClusterID, Region: cmp.Or(l.cfg.Region, "restore"), Level: m.LogLevel})
	if l.Database.ID != entry.FirstDatabase {
		m.Globals = l.roles
	}
	if err == nil {
		_, err = catalog.KeepGlobals(ctx, conn, m.Globals, nil)
	}
	return err
}

// Connect opens a superuser's session in the database. It can change schema quorate.
func (l *Loaded) Connect(ctx context.Context) (*pgx.Conn, error) {
	conn, err := connect(ctx, l.cfg.Server, l.cfg.Database)
	if err != nil {
		return nil, err
	}
	// Autovacuum visits every loaded table, and gives way to a lock only after deadlock_timeout.
	if _, err := conn.PgConn().Exec(ctx, "SET session_replication_role = replica; SET row_security = off; SET deadlock_timeout = '20ms'").ReadAll(); err != nil {
		pgsession.Close(conn)
		return nil, err
	}
	return conn, nil
}

// Base returns where a region's log begins that goes on from the cut.
func (l *Loaded) Base(ctx context.Context, group paxosgroup.GroupID) (paxosgroup.Base, error) {
	return l.Plan.BaseAt(ctx, group, l.Plan.Cut[group])
}

// BaseAt returns where a region's log begins that goes on after a slot.
func (p *Plan) BaseAt(ctx context.Context, group paxosgroup.GroupID, slot paxosgroup.Slot) (paxosgroup.Base, error) {
	for _, in := range p.Image.Logs {
		if in.Group == group && in.Slot == slot {
			return paxosgroup.DecodeBase(in.Base)
		}
	}
	return p.log.BaseAt(ctx, group, slot)
}

// Settle removes what served to resume the restore, and flushes the database.
func (l *Loaded) Settle(ctx context.Context) error {
	s, err := openServer(ctx, l.cfg.Server, l.cfg.Database)
	if err != nil {
		return err
	}
	defer s.close()
	if err := s.endSessions(ctx, s.database); err != nil { // replay's holds the origin until it has exited
		return err
	}
	conn, err := l.Connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	// An event trigger of the application could write rows that no other region has.
	const drop = `DO $$ DECLARE silenced jsonb := quorate.silence_event_triggers(); BEGIN
		DROP TABLE ` + snapshot.JournalTable + `; DELETE FROM quorate.position; PERFORM quorate.wake_event_triggers(silenced); END $$`
	if _, err := conn.Exec(ctx, drop); err != nil {
		return fmt.Errorf("drop the journal of the restore: %w", err)
	}
	return s.dropOrigin(ctx, s.database)
}

// remember replaces a step of the journal.
func remember(ctx context.Context, conn *pgx.Conn, step string, detail any) error {
	text, err := json.Marshal(detail)
	if err == nil {
		_, err = conn.Exec(ctx, "WITH earlier AS (DELETE FROM "+snapshot.JournalTable+" WHERE step = $1) INSERT INTO "+snapshot.JournalTable+" VALUES ($1, $2::text::jsonb)", step, string(text))
	}
	if err != nil {
		return fmt.Errorf("note step %q of the restore: %w", step, err)
	}
	return nil
}

// recall reads a step of the journal. If there is none, detail stays as it is.
func recall[T any](ctx context.Context, conn *pgx.Conn, step string, detail *T) error {
	var text string
	err := conn.QueryRow(ctx, "SELECT detail::text FROM "+snapshot.JournalTable+" WHERE step = $1", step).Scan(&text)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	}
	if err == nil {
		*detail = *new(T)
		err = json.Unmarshal([]byte(text), detail)
	}
	if err != nil {
		return fmt.Errorf("read step %q of the restore: %w", step, err)
	}
	return nil
}
