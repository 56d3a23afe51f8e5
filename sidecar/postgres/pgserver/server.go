package pgserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/catalog"
	"quorate/replication/indexmemory"
	"quorate/replication/pgsession"
	"quorate/replication/preflight"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/activity"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// Config describes the server, and what is replicated there.
type Config struct {
	Postgres config.Postgres
	SeedDir  string // directory for the schema of an image while it is loaded
	Shard    string // name of the shard
	Logger   *slog.Logger

	IndexMemoryMax config.ByteSize // see Server.IndexMemory
}

// Server gives access to this region's PostgreSQL server: to the replicated database,
// and to the maintenance database, from which the replicated one is closed, replaced
// and opened.
type Server struct {
	DSN          string          // with the rights of the role that logs in
	base         *pgx.ConnConfig // to the replicated database
	superuserDSN string
	further      bool // the replicated database is a further one: see In

	*common
}

// common is what does not depend on the database.
type common struct {
	cfg Config
	app string // application_name of the replication stream
	log *slog.Logger

	Gauge    activity.Gauge // what the reads of the server's WAL have found
	Catalogs activity.Gauge // the same, of changes of the catalogs alone
	gauges   sync.Map       // see GaugeOf

	version    atomic.Pointer[string]    // of the server, once it has been reached
	main       atomic.Pointer[string]    // id of the server's main process, if this machine shows it
	answered   atomic.Pointer[time.Time] // see Answered
	urgency    atomic.Pointer[Urgency]   // see HurryFor
	slowLogins atomic.Int32              // see watchLogin
	kept       sync.Map                  // has the names of the scratch databases that no pattern matches; see catalog.Neighbour
	passed     atomic.Int64              // start time of the checkpointer for which PassLostIDs has run, in Unix microseconds

	waits   waits            // see Activity
	commits chan commitsSeen // holds the last call of NoteCommits, until BreakDeadlocks takes it

	mu    sync.Mutex
	maint *pgx.Conn // connection to the maintenance database; opened at first use and kept

	loginsTurn chan struct{} // holds a token while logins is used
	logins     *pgx.Conn     // the same, to read verifiers of passwords

	initial       []Default // see readInitial; loginsTurn guards it
	initialLoaded time.Time // the server's pg_conf_load_time when initial was read
}

// ServerVersion returns the version that the server reported last; empty if it was
// never reached, or if there is none.
func (db *Server) ServerVersion() string {
	if db == nil || db.version.Load() == nil {
		return ""
	}
	return *db.version.Load()
}

// maintenanceDatabase is used for what cannot be done from within the replicated
// database.
const maintenanceDatabase = "postgres"

const databaseNameMax = 63 - len("_quorate_seed")

// New returns a Server and opens no connection.
func New(cfg Config) (*Server, error) {
	base, err := pgx.ParseConfig(cfg.Postgres.DSN)
	if err != nil {
		return nil, fmt.Errorf("postgres.dsn: %w", err)
	}
	// During seeding the server has databases with this name and a suffix, and
	// PostgreSQL truncates names at 63 bytes.
	if len(base.Database) > databaseNameMax {
		return nil, fmt.Errorf("postgres.dsn: the name of database %q has more than %d bytes: rename it", base.Database, databaseNameMax)
	}
	superuser, err := pgsession.DSNAs(cfg.Postgres.DSN, cfg.Postgres.Superuser)
	if err != nil {
		return nil, fmt.Errorf("postgres.dsn: %w", err)
	}
	return &Server{
		DSN: cfg.Postgres.DSN, superuserDSN: superuser, base: base,
		common: &common{cfg: cfg, app: cfg.Postgres.ApplicationName, log: cfg.Logger, loginsTurn: make(chan struct{}, 1), commits: make(chan commitsSeen, 1)},
	}, nil
}

// DatabaseName returns the name of the replicated database.
func (db *Server) DatabaseName() string { return db.base.Database }

// SeedDir returns the directory for the schema of an image while it is loaded.
func (db *Server) SeedDir() string { return db.cfg.SeedDir }

// SessionName returns the application_name for one of the sidecar's sessions.
func (db *Server) SessionName(p purpose.Purpose) string { return db.app + " " + p.String() }

// WithDatabase returns a valid connection string, changed to name another database.
func WithDatabase(dsn, name string) string {
	if u, err := url.Parse(dsn); err == nil && u.Scheme != "" {
		u.Path, u.RawPath = "/"+name, ""
		if query := u.Query(); query.Has("dbname") || strings.HasPrefix(name, "/") { // a path loses its first slashes
			query.Set("dbname", name)
			u.RawQuery = strings.ReplaceAll(query.Encode(), "+", "%20")
		}
		return u.String()
	}
	return dsn + " dbname='" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(name) + "'"
}

func (db *Server) connectTo(ctx context.Context, name string, p purpose.Purpose) (*pgx.Conn, error) {
	cfg := db.base.Copy()
	cfg.Database = name
	cfg.ConnectTimeout = 15 * time.Second // on a busy server; Knock finds one that hangs
	conn, err := pgsession.Connect(ctx, cfg, pgsession.Options{Name: db.SessionName(p), Role: db.roleFor(p)})
	if err != nil {
		return nil, fmt.Errorf("connect to PostgreSQL, database %s: %w", name, err)
	}
	version, _, _ := strings.Cut(conn.PgConn().ParameterStatus("server_version"), " ") // the rest names the packager
	db.version.Store(&version)
	if main := ProcessOf(conn.PgConn().PID()).status().parent; main != "" {
		db.main.Store(&main)
	}
	return conn, nil
}

// Connect opens a connection to the replicated database.
func (db *Server) Connect(ctx context.Context, p purpose.Purpose) (*pgx.Conn, error) {
	return db.connectTo(ctx, db.base.Database, p)
}

// ConnectWalsender opens a replication connection to the replicated database.
func (db *Server) ConnectWalsender(ctx context.Context, p purpose.Purpose) (*pgconn.PgConn, error) {
	return pgsession.ConnectPlain(ctx, &db.base.Config, pgsession.Options{Name: db.SessionName(p), Role: db.roleFor(p), Settings: walsender})
}

// walsender makes a connection one for logical replication.
var walsender = map[string]string{"replication": "database"}

// withMaintenance runs f on the standing connection to the maintenance database.
func (db *Server) withMaintenance(ctx context.Context, f func(*pgx.Conn) error) error {
	db.mu.Lock()
	defer db.mu.Unlock()
	// Only using the connection shows whether the server was restarted in the meantime.
	if db.maint == nil || db.maint.Ping(ctx) != nil {
		conn, err := db.connectTo(ctx, maintenanceDatabase, purpose.Maintenance)
		if err != nil {
			return err
		}
		db.maint = conn
	}
	return f(db.maint)
}

func (db *Server) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	db.closeLogins(ctx)
	db.mu.Lock()
	defer db.mu.Unlock()
	if db.maint != nil {
		db.maint.Close(ctx)
		db.maint = nil
	}
}

func quoted(name string) string { return pgx.Identifier{name}.Sanitize() }

// Check returns an error if the server cannot keep the guarantees. warn receives problems that are
// not fatal.
func (db *Server) Check(ctx context.Context, conn *pgx.Conn, o preflight.CheckOptions, warn func(preflight.Problem)) error {
	problems, err := db.Problems(ctx, conn, o)
	if err != nil {
		return err
	}
	var errs []error
	for _, p := range problems {
		if p.Fatal {
			errs = append(errs, &UnfitError{p})
		} else {
			warn(p)
		}
	}
	return errors.Join(errs...)
}

// Problems returns what preflight.Check finds under this region's configuration.
func (db *Server) Problems(ctx context.Context, conn *pgx.Conn, o preflight.CheckOptions) ([]preflight.Problem, error) {
	o.Standby, o.Scratch = db.app, db.Scratch()
	_, problems, err := preflight.Check(ctx, conn, o)
	return problems, err
}

// Scratch names the other databases that may hold tables.
func (db *Server) Scratch() catalog.Scratch { return db.cfg.Postgres.Scratch() }

// IsScratch reports whether a local database is a scratch database.
func (db *Server) IsScratch(name string) bool {
	_, kept := db.kept.Load(name)
	return kept || db.Scratch().Matches(name)
}

// WasScratch reports whether a database has been a scratch database under earlier patterns, and so stays one. A database
// that cannot be entered counts if its name suggests that. conn leads to any other database.
func (db *Server) WasScratch(ctx context.Context, conn *pgx.Conn, name string) bool {
	was, err := catalog.WasScratch(ctx, conn, name)
	if was {
		db.kept.Store(name, true)
	}
	return was || err != nil && catalog.Scratch(config.DevelopmentScratch()).Matches(name)
}

// Guard keeps permanent tables out of the server's other databases, which are not replicated.
// It returns what an operator must know of them. See catalog.GuardNeighbours.
func (db *Server) Guard(ctx context.Context, templates bool, local func(name string) bool) ([]preflight.Problem, error) {
	conn, err := db.connectTo(ctx, maintenanceDatabase, purpose.Guard)
	if err != nil {
		return nil, err
	}
	defer pgsession.Close(conn)
	found, err := catalog.GuardNeighbours(ctx, conn, db.base.Database, db.Scratch(), templates, local)
	db.noteKept(found)
	found = slices.DeleteFunc(found, func(n catalog.Neighbour) bool { return n.Kept }) // only Problems reports scratch databases
	return preflight.NeighbourProblems(found, db.base.Database), err
}

// noteKept remembers the scratch databases that only their guards know as such.
func (db *Server) noteKept(found []catalog.Neighbour) {
	for _, n := range found {
		if n.Kept {
			db.kept.Store(n.Name, true)
		} else if n.Err == nil {
			db.kept.Delete(n.Name)
		}
	}
}

// UnfitError is a problem with the server that an operator must fix.
type UnfitError struct{ preflight.Problem }

func (e *UnfitError) Error() string { return e.String() }

// IsCode reports whether err is a PostgreSQL error with that SQLSTATE.
func IsCode(err error, code string) bool {
	var pg *pgconn.PgError
	return errors.As(err, &pg) && pg.Code == code
}

// knockWithin bounds how long the server may take to accept a connection.
const knockWithin = 500 * time.Millisecond

// busyWithin bounds the same while the server has work for its processors. Tests lengthen it.
var busyWithin = 10 * time.Second

// Knock reports whether the server accepts connections.
func (db *Server) Knock(ctx context.Context) error {
	ctx, cancel := db.whileWorking(ctx, knockWithin)
	defer cancel()
	return db.login(ctx)
}

// whileWorking returns the context for a login. It ends when no process of the server has run for silent.
func (db *Server) whileWorking(ctx context.Context, silent time.Duration) (context.Context, context.CancelFunc) {
	return WhileAlive(ctx, silent, busyWithin, func() bool {
		main := db.main.Load()
		return main != nil && anyRuns("/proc", *main)
	})
}

// login opens and closes a session in the maintenance database, where no lock or trigger of the application holds it up.
func (db *Server) login(ctx context.Context) error {
	cfg := db.base.Config.Copy()
	cfg.Database = maintenanceDatabase
	defer db.watchLogin()()
	return pgsession.TryLogin(ctx, cfg, pgsession.Options{Name: db.SessionName(purpose.Knock)})
}

// ErrBeginAgain ends a session whose database was replaced by another, or holds shards that the
// region did not know: the next session must identify it from scratch.
var ErrBeginAgain = errors.New("the database must be identified again")

// ErrReplace ends a session whose database must be replaced by an image.
var ErrReplace = errors.New("the database must be re-seeded")

// IndexMemory returns the bound for the index builds of replay and seeding that fail with the server's own memory.
func (db *Server) IndexMemory() indexmemory.Bound {
	return indexmemory.Bound{Bytes: int64(db.cfg.IndexMemoryMax), Name: "replay.index_memory_max in region.yaml, and restart the sidecar"}
}
