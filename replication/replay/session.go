package replay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/ahead"
	"quorate/replication/entry"
	"quorate/replication/indexmemory"
	"quorate/replication/pgsession"
	"quorate/replication/prefetch"
	"quorate/replication/sequence"
	"quorate/replication/sqltext"
)

// Config configures a Session.
type Config struct {
	ConnString      string        // for the local database, as a superuser
	Origin          string        // name of the replication origin, or of the position in a Shared; created if it is missing
	Shared          *Shared       // replays in turn with other shards; nil: a connection of its own
	Aside           *Shared       // with Shared: for what may take long, if no other session uses it; nil: there is none
	ApplicationName string        // default "quorate replay"; backends with this name are assumed to belong to an earlier process
	Shard           string        // the shard whose log the session replays
	Publication     string        // capture's publication, out of which large batches are kept; empty: none
	MayUnpublish    func() bool   // whether the server has passed internals.TryDecoding; needed with Publication
	LockTimeout     time.Duration // for one statement, default 1 s; if it is longer, readers queue up behind the waiting change
	MaxReaderDelay  time.Duration // default 30 s: how long other sessions may block a batch before they are terminated
	ConnectTimeout  time.Duration // default 20 s: how long to wait for the origin

	// IndexMemory bounds the memory of a batch that is repeated because an index build has lacked it.
	IndexMemory indexmemory.Bound

	// SameServer refuses a connection that does not reach the server which the caller knows. With it, the Session
	// replaces the connections that the server ends. Nil: Apply fails then.
	SameServer pgsession.Check

	// DDL applies a schema change at its place in the transaction. It must not commit.
	// The caller restores the session's settings afterwards.
	DDL func(ctx context.Context, conn *pgx.Conn, content []byte) error
	// Guess runs a schema change that the leader has only begun, in the same way. If it is nil, no guess is run.
	Guess func(ctx context.Context, conn *pgx.Conn, content []byte) (Fulfils, error)
	// Commands process messages whose prefix is entry.CommandPrefix and the key, in the
	// same way as DDL. Messages without a key here are ignored.
	Commands map[string]func(ctx context.Context, conn *pgx.Conn, content []byte) error
	// States process messages of the same kind that describe a current state on which no row depends. The next
	// message describes it again, so a repair skips the messages of the transactions that it undoes.
	States map[string]func(ctx context.Context, conn *pgx.Conn, content []byte) error
	// Marks applies sequence marks within the batch's transaction, at its end or before
	// the next schema change.
	Marks func(ctx context.Context, conn *pgx.Conn, marks []entry.Mark) error
	// Stored is called after Marks, with the farthest values that rows have in columns that own a sequence.
	Stored func(ctx context.Context, conn *pgx.Conn, stored []sequence.Stored) error

	// Omitted has the oids of local tables whose rows are not wanted: their changes are passed over.
	Omitted map[uint32]bool
	// AcceptMisfit is called for rows that lack a column of their table or have another type in it, which are then
	// written with the column's default or converted. It may be told twice. Nil: they stop replay.
	AcceptMisfit func(*ConflictError)
	// SpareCommits reports whether sessions that wait in COMMIT for other regions must not be terminated, although
	// they block a batch: others would see what no other region may have. If it is nil, they may be terminated.
	SpareCommits func() bool

	// PrefetchAlways has one session read ahead for updates and deletes also while the disk is not slow. That pays if
	// processors are idle and the server's buffers are small.
	PrefetchAlways bool

	// Builder builds the indexes that the leader announces; nil: replay builds all. Not with Shared.
	Builder *ahead.Builder

	// Place records where the commits of a shard are ordered, within the batch's
	// transaction.
	Place func(ctx context.Context, conn *pgx.Conn, p *entry.Placement) error

	Logger *slog.Logger
}

func (c *Config) setDefaults() error {
	var errs []error
	for _, f := range []struct{ name, value string }{{"ConnString", c.ConnString}, {"Origin", c.Origin}} {
		if f.value == "" {
			errs = append(errs, fmt.Errorf("%s: missing", f.name))
		}
	}
	if c.ApplicationName == "" {
		c.ApplicationName = "quorate replay"
	}
	if c.LockTimeout == 0 {
		c.LockTimeout = time.Second
	}
	if c.MaxReaderDelay == 0 {
		c.MaxReaderDelay = 30 * time.Second
	}
	if c.ConnectTimeout == 0 {
		c.ConnectTimeout = 20 * time.Second
	}
	if c.LockTimeout < time.Millisecond {
		errs = append(errs, fmt.Errorf("LockTimeout: %v is less than a millisecond", c.LockTimeout))
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return errors.Join(errs...)
}

// ErrClosed: the session was closed, by Close or after an error.
var ErrClosed = errors.New("replay session is closed")

// Session applies batches to one database. Apply, Export and Close exclude each
// other; the other methods may be called at any time.
type Session struct {
	cfg        Config
	replayPID  atomic.Uint32
	promoting  atomic.Bool
	applied    atomic.Uint64
	progress   atomic.Uint64
	terminated atomic.Uint64
	retries    atomic.Uint64
	spent      spent
	blocker    atomic.Pointer[Blocker]
	stepBegun  atomic.Pointer[time.Time] // see StandsStill

	mu     sync.Mutex // held by Apply, Export and Close; taken before admin.mu
	ended  bool       // closed, by Close or after an error
	using  *Shared    // the Shared that conn belongs to
	conn   *pgx.Conn  // holds the origin; nil once closed, and between the turns in a Shared
	reader *entry.Reader
	plans  *planCache
	told   string // the last message with settings of a writing session

	restoring  string // the query of afterCommand
	notesMoves bool   // the database can note the moves of the origin: see position.go
	unasked    bool   // the database is known to keep no snapshot of the leader: see messages.go

	prefetcher *prefetch.Reader // nil in the holder of a Shared

	running   runningSet
	fallbacks fallbackState
	announced []byte      // the batch's list of index builds; nil: it has none
	follows   atomic.Bool // a batch of another region was applied since the last term began

	relations *entry.RelationCache // used by the reader

	admin *control
}

// control is a connection for everything except replay.
type control struct {
	mu   sync.Mutex
	conn *pgx.Conn
	used time.Time
}

func (c *control) closeIfUnused() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil && time.Since(c.used) >= pgsession.RestAfter {
		pgsession.Close(c.conn)
		c.conn = nil
	}
}

// Connect opens the session: two connections, one of which holds the origin. If a
// backend of an earlier process still holds the origin, Connect terminates it and waits
// for its end, so that none of its commits can follow the reading of progress.
func Connect(ctx context.Context, cfg Config) (*Session, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, fmt.Errorf("replay: %w", err)
	}
	relations := entry.NewRelationCache()
	s := &Session{cfg: cfg, relations: relations, reader: entry.NewReader(relations), admin: new(control), prefetcher: cfg.newPrefetcher()}
	if cfg.Shared != nil {
		s.admin = cfg.Shared.holder.admin
	} else if _, err := s.adminConn(ctx); err != nil {
		return nil, fmt.Errorf("replay: %w", err)
	}
	progress, err := s.stand(ctx)
	if err != nil {
		s.Close()
		return nil, fmt.Errorf("replay: %w", err)
	}
	s.progress.Store(progress)
	s.applied.Store(progress)
	return s, nil
}

// settings returns the settings of the replay session, which must read what other
// regions wrote, whatever the settings of the database or the role are.
func (c *Config) settings() map[string]string {
	settings := sqltext.TextFormSettings()
	maps.Copy(settings, map[string]string{
		"session_replication_role":       "replica",
		"synchronous_commit":             "off", // the log is the durable copy
		"default_transaction_read_only":  "off",
		"default_transaction_isolation":  "read committed",
		"default_transaction_deferrable": "off",
		"lock_timeout":                   strconv.FormatInt(c.LockTimeout.Milliseconds(), 10),
		// It must be below lock_timeout, or an autovacuum in the way would never be
		// cancelled, because that happens only when the wait is checked for a deadlock.
		"deadlock_timeout":                    strconv.FormatInt(min(1000, max(1, c.LockTimeout.Milliseconds()/2)), 10),
		"statement_timeout":                   "0",
		"idle_in_transaction_session_timeout": "0",
		"idle_session_timeout":                "0",
		"row_security":                        "off",
		"check_function_bodies":               "off",
		"enable_indexscan":                    "on",
		"enable_tidscan":                      "on",
		"enable_nestloop":                     "on",
		"jit":                                 "off",
		"plan_cache_mode":                     "force_generic_plan",
		"backtrace_functions":                 "quorate_passed", // the fence need not ask who writes: see quorate.make_fence
	})
	return settings
}

// planning lists what the planner must do without, so that its statistics decide nothing: see lookup.go. Schema
// changes get these methods back, because they may run queries of their own.
var planning = []string{"enable_seqscan", "enable_hashjoin", "enable_mergejoin", "enable_bitmapscan", "enable_incremental_sort", "enable_memoize"}

// sortOff is only for statements that need it. A query of a catalog would read a whole index to avoid a sort.
const sortOff = "enable_sort = off"

func planningOff() string {
	var b strings.Builder
	for _, name := range planning {
		fmt.Fprintf(&b, "SET %s = off;", name)
	}
	return b.String()
}

var planningDefault = setAll(nil, append(slices.Clone(planning), "plan_cache_mode")...)

// restoreSettings returns the statements that restore what a schema change may have set, for the rest of the
// transaction and after it.
func (c *Config) restoreSettings() string {
	settings := c.settings()
	// These take effect in the next transaction only, and DDL must not change them.
	maps.DeleteFunc(settings, func(name, _ string) bool { return strings.HasPrefix(name, "default_transaction_") })
	for _, name := range planning {
		settings[name] = "off"
	}
	const abbreviations = "timezone_abbreviations" // the session began with its value, and SET would read the file again
	delete(settings, abbreviations)
	return "RESET SESSION AUTHORIZATION; RESET ROLE; " + setAll(settings, abbreviations)
}

// setAll returns one statement that does the work of many SET and RESET. It means the same under any settings, as
// long as no value has a quote or a backslash. One constant is quicker to parse and plan than a list of VALUES.
func setAll(set map[string]string, reset ...string) string {
	var rows []string
	for _, name := range slices.Sorted(maps.Keys(set)) {
		rows = append(rows, fmt.Sprintf("%q: %q", name, set[name]))
	}
	for _, name := range reset {
		rows = append(rows, fmt.Sprintf("%q: null", name))
	}
	return "SELECT pg_catalog.count(pg_catalog.set_config(key, value, false)) FROM pg_catalog.json_each_text('{" + strings.Join(rows, ", ") + "}')"
}

func (c *Config) open(ctx context.Context, suffix string, settings map[string]string) (*pgx.Conn, error) {
	pc, err := pgx.ParseConfig(c.ConnString)
	if err != nil {
		return nil, fmt.Errorf("connection string: %w", err)
	}
	settings = maps.Clone(settings)
	settings["quorate.wrote"] = c.Shard // the installed SQL asks which log a command is in
	settings["quorate.brake"] = "off"   // the leader of one shard may be waiting for this replay of another
	settings["lc_messages"] = "C"
	// No statement cache: our own statements have names, and others, such as schema
	// changes, are not repeated.
	pc.DefaultQueryExecMode = pgx.QueryExecModeExec
	pc.StatementCacheCapacity, pc.DescriptionCacheCapacity = 0, 0
	conn, err := pgsession.ConnectSearching(ctx, pc, pgsession.Options{Name: c.ApplicationName + suffix, Settings: settings})
	if err != nil || c.SameServer == nil {
		return conn, err
	}
	if err := c.SameServer(ctx, conn.PgConn()); err != nil {
		pgsession.Close(conn)
		return nil, err
	}
	return conn, nil
}

var holderPID = regexp.MustCompile(`PID (\d+)`)

// stand returns the slot at which the session stands, with a connection for it.
func (s *Session) stand(ctx context.Context) (uint64, error) {
	if s.cfg.Shared != nil {
		return s.locate(ctx)
	}
	return s.connect(ctx)
}

// connect opens the connection that holds the origin and reads its progress.
func (s *Session) connect(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.ConnectTimeout)
	defer cancel()
	conn, err := s.cfg.open(ctx, "", s.cfg.settings())
	if err != nil {
		return 0, fmt.Errorf("connect to the local database: %w", err)
	}
	progress, err := s.setup(ctx, conn)
	if err == nil {
		progress, err = s.takeBackRollback(ctx, conn, progress)
	}
	if err != nil {
		pgsession.Close(conn)
		return 0, err
	}
	s.conn = conn
	s.replayPID.Store(conn.PgConn().PID())
	s.plans, s.told = newPlanCache(new(int)), ""
	return progress, nil
}

func (s *Session) setup(ctx context.Context, conn *pgx.Conn) (uint64, error) {
	const create = `SELECT pg_replication_origin_create($1) WHERE pg_replication_origin_oid($1) IS NULL`
	if _, err := conn.Exec(ctx, create, s.cfg.Origin); err != nil && !isCode(err, "23505") {
		return 0, fmt.Errorf("create replication origin %q: %w", s.cfg.Origin, err)
	}
	var inUse error
	for {
		_, err := conn.Exec(ctx, `SELECT pg_replication_origin_session_setup($1)`, s.cfg.Origin)
		if err == nil {
			break
		}
		if ctx.Err() != nil && inUse != nil {
			return 0, fmt.Errorf("replication origin %q stays held by another session: %w", s.cfg.Origin, inUse)
		}
		if !isCode(err, "55006") { // object_in_use
			return 0, fmt.Errorf("set up replication origin %q: %w", s.cfg.Origin, err)
		}
		inUse = err
		s.endFormerLife(ctx, err)
		select {
		case <-ctx.Done():
		case <-time.After(10 * time.Millisecond):
		}
	}
	if _, err := conn.PgConn().Exec(ctx, planningOff()).ReadAll(); err != nil {
		return 0, err
	}
	var lsn *string
	// With true it also flushes that commit, so that the session starts from a durable
	// state.
	if err := conn.QueryRow(ctx, `SELECT pg_replication_origin_session_progress(true)::text`).Scan(&lsn); err != nil {
		return 0, fmt.Errorf("read progress of replication origin %q: %w", s.cfg.Origin, err)
	}
	return parseSlot(lsn)
}

// endFormerLife terminates the backend that holds the origin if it is one of ours. Its
// client is gone, and it may wait for a lock for a long time without noticing.
func (s *Session) endFormerLife(ctx context.Context, inUse error) {
	var pg *pgconn.PgError
	if !errors.As(inUse, &pg) {
		return
	}
	m := holderPID.FindStringSubmatch(pg.Message)
	if m == nil {
		return
	}
	pid, err := strconv.Atoi(m[1])
	if err != nil {
		return
	}
	admin, err := s.adminConn(ctx)
	if err != nil {
		return
	}
	s.admin.mu.Lock()
	defer s.admin.mu.Unlock()
	_, err = pgsession.TerminateOwn(ctx, admin.PgConn(), `SELECT pid FROM pg_stat_activity
		WHERE pid = $1 AND application_name = $2 AND datname = current_database()`, strconv.Itoa(pid), s.cfg.ApplicationName)
	if err != nil {
		s.cfg.Logger.Warn("cannot terminate the backend that holds the replication origin", "pid", pid, "err", err)
	}
}

// adminConn returns the second connection, and reopens it if it broke.
func (s *Session) adminConn(ctx context.Context) (*pgx.Conn, error) {
	s.admin.mu.Lock()
	defer s.admin.mu.Unlock()
	s.admin.used = time.Now()
	if s.admin.conn != nil {
		if !pgsession.Ended(s.admin.conn.PgConn()) {
			return s.admin.conn, nil
		}
		pgsession.Close(s.admin.conn)
	}
	conn, err := s.cfg.open(ctx, " control", map[string]string{
		"synchronous_commit": "off", "search_path": "pg_catalog", "default_transaction_read_only": "off",
	})
	if err != nil {
		return nil, fmt.Errorf("connect to the local database: %w", err)
	}
	s.admin.conn = conn
	return conn, nil
}

// Progress returns the slot in the origin's progress: the one that this session read
// when it began, advanced by each batch that wrote something.
func (s *Session) Progress() uint64 { return s.progress.Load() }

// Applied returns the last slot of the last batch that was applied; at first, Progress.
// Its changes are visible.
func (s *Session) Applied() uint64 { return s.applied.Load() }

// Flushed flushes the last commit of the origin and returns its slot: a crash loses
// nothing up to there. It can run at the same time as Apply.
func (s *Session) Flushed(ctx context.Context) (uint64, error) {
	conn, err := s.adminConn(ctx)
	if err != nil {
		return 0, fmt.Errorf("replay: flushed progress: %w", err)
	}
	s.admin.mu.Lock()
	defer s.admin.mu.Unlock()
	if s.cfg.Shared != nil {
		return s.flushedRow(ctx, conn)
	}
	slot, err := Progress(ctx, conn, s.cfg.Origin, true)
	if err != nil {
		return 0, fmt.Errorf("replay: %w", err)
	}
	return slot, nil
}

// SetPromoting says whether this region is about to lead. Then sessions that block
// replay are terminated at once.
func (s *Session) SetPromoting(v bool) { s.promoting.Store(v) }

// Stats counts events since the session began.
type Stats struct {
	Retries    uint64 // batches retried in a new connection
	Terminated uint64 // sessions ended because they blocked replay
}

// Plus adds the counts of another session.
func (s Stats) Plus(other Stats) Stats {
	return Stats{Retries: s.Retries + other.Retries, Terminated: s.Terminated + other.Terminated}
}

// Stats returns the counts.
func (s *Session) Stats() Stats {
	return Stats{Retries: s.retries.Load(), Terminated: s.terminated.Load()}
}

// Close ends the session. It waits for a running Apply, which ends when its
// context does.
func (s *Session) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	s.AbandonRunning("")
	s.AwaitRunning()
	s.prefetcher.Close()
	if s.cfg.Shared != nil {
		return // its connections also serve the other sessions
	}
	s.drop()
	s.admin.mu.Lock()
	defer s.admin.mu.Unlock()
	if s.admin.conn != nil {
		pgsession.Close(s.admin.conn)
		s.admin.conn = nil
	}
}

// drop closes the replay connection.
func (s *Session) drop() {
	if s.conn != nil {
		pgsession.Close(s.conn)
		s.conn = nil
	}
}

func isCode(err error, code string) bool {
	var pg *pgconn.PgError
	return errors.As(err, &pg) && pg.Code == code
}

func parseSlot(lsn *string) (uint64, error) {
	if lsn == nil {
		return 0, nil
	}
	v, err := pglogrepl.ParseLSN(*lsn)
	if err != nil {
		return 0, fmt.Errorf("progress %q: %w", *lsn, err)
	}
	return uint64(v), nil
}

// Exported is a snapshot that other sessions of this server can use with SET
// TRANSACTION SNAPSHOT until Release.
type Exported struct {
	Name string
	Slot uint64 // the snapshot contains exactly the effects of the slots up to here

	conn *pgx.Conn
}

// Export exports a snapshot between two batches: no Apply runs until it returns, and
// what the last one committed is visible. The replay session cannot hold a snapshot and
// continue, so another connection holds it. The snapshot matches the slot only while
// nothing but replay writes, that is, while the fence is closed. It holds back vacuum
// until Release.
func (s *Session) Export(ctx context.Context) (*Exported, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed() {
		return nil, ErrClosed
	}
	conn, err := s.cfg.open(ctx, " export", map[string]string{"search_path": "pg_catalog"})
	if err != nil {
		return nil, fmt.Errorf("export a snapshot: connect: %w", err)
	}
	e := &Exported{Slot: s.applied.Load(), conn: conn}
	_, err = conn.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
	if err == nil {
		err = conn.QueryRow(ctx, "SELECT pg_export_snapshot()").Scan(&e.Name)
	}
	if err != nil {
		e.Release()
		return nil, fmt.Errorf("export a snapshot at slot %d: %w", e.Slot, err)
	}
	return e, nil
}

// Release ends the snapshot. It may be called again.
func (e *Exported) Release() { pgsession.Close(e.conn) }
