package snapshot

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/snapshot/snapshotpb"
)

// Source creates images of the local database. The sidecar implements it.
type Source interface {
	Open(ctx context.Context) (*Exported, error)
}

// Exported is a snapshot of the local database, valid until Release.
type Exported struct {
	ConnString   string // of the local database, as a superuser
	SnapshotName string // from pg_export_snapshot or the creation of a replication slot
	Slot         uint64 // the snapshot holds exactly the slots up to here
	Base         []byte // where the receiver's log begins; only passed on
	Shards       []byte // the same for the logs of other shards; empty: there are none
	Earlier      []byte // where those logs begin that have pieces of later commits before the image; empty: none has
	Incarnation  uint64 // of this database
	BinDir       string // of PostgreSQL's programs, of the server's version; "" means ServerConfig's
	Writable     bool   // clients write to the database, not only replay

	// Further are the server's further databases, at the same slot.
	Further []Further

	// Verify, if set, is called when everything was delivered, before the receiver may
	// use it. An error makes the image void: an image of a leader contains transactions
	// that may turn out not to be effective.
	Verify func(ctx context.Context) error
	// Outgrown, if set, is closed when the source can no longer keep its log from Slot on. The image is then void.
	Outgrown <-chan struct{}
	// FreeLog, if set, tells the source that the receiver does not need that log. It may be called again.
	FreeLog func()
	// Release ends the snapshot, and those of Further. Call it once.
	Release func()
}

// survey reads everything about the image except its contents. The connection uses the
// snapshot.
type survey struct {
	conn *pgx.Conn
	m    *snapshotpb.Manifest
	cfg  *ServerConfig

	schemas    []string           // of users' objects, quoted
	ordered    []*snapshotpb.Name // tables that need an archive of their own; see tablesInOrder
	extensions []string           // that have tables or sequences; see members
}

// userSchema is the condition for schemas whose objects are copied.
const userSchema = `n.nspname NOT IN ('information_schema', '` + entry.LocalSchema + `', '` + entry.FenceSchema + `') AND n.nspname NOT LIKE 'pg\_%'`

func (s *survey) run(ctx context.Context) ([]partQuery, error) {
	steps := []func(context.Context) error{s.database, s.names, s.sequences, s.excluded, s.logLevel,
		s.searchPaths, s.globals, s.tablesInOrder, s.members, s.givenIdentities, s.undumped, s.unfinished, s.typeNumbers}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return nil, err
		}
	}
	return s.tables(ctx)
}

func (s *survey) database(ctx context.Context) error {
	d, err := readDatabase(ctx, s.conn, "current_database()")
	if err != nil {
		return err
	}
	s.m.ServerVersionNum, s.m.Encoding, s.m.Collate, s.m.Ctype = d.serverVersion, d.Encoding, d.Collate, d.Ctype
	s.m.Locale = &snapshotpb.Locale{Provider: d.Provider, Name: d.Locale, IcuRules: d.ICURules, CollationVersion: d.CollationVersion}
	if err := s.conn.QueryRow(ctx, `SELECT NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = 'public')`).Scan(&s.m.WithoutPublic); err != nil {
		return fmt.Errorf("look for schema public: %w", err)
	}
	return nil
}

func (s *survey) names(ctx context.Context) error {
	// Ownership by the bootstrap superuser has no record in pg_shdepend.
	rows, err := s.conn.Query(ctx, `SELECT rolname::text FROM pg_roles r WHERE r.oid = 10 OR r.rolname !~ '^pg_' AND r.oid IN
		(SELECT refobjid FROM pg_shdepend WHERE refclassid = 'pg_authid'::regclass AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())) ORDER BY 1`)
	if err == nil {
		s.m.Roles, err = pgx.CollectRows(rows, pgx.RowTo[string])
	}
	if err != nil {
		return fmt.Errorf("list roles: %w", err)
	}
	rows, err = s.conn.Query(ctx, `SELECT extname::text, extversion, n.nspname::text, pg_get_userbyid(extowner)::text
		FROM pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace ORDER BY e.oid`) // for older receivers, which lack requiredFirst
	if err == nil {
		s.m.Extensions, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (*snapshotpb.Extension, error) {
			var e snapshotpb.Extension
			return &e, row.Scan(&e.Name, &e.Version, &e.Schema, &e.Owner)
		})
	}
	if err != nil {
		return fmt.Errorf("list extensions: %w", err)
	}
	// The versions of collations that have one and are in use.
	rows, err = s.conn.Query(ctx, `SELECT n.nspname::text, c.collname::text, coalesce(pg_collation_actual_version(c.oid), '') FROM pg_collation c JOIN pg_namespace n ON n.oid = c.collnamespace
		WHERE c.collencoding IN (-1, (SELECT encoding FROM pg_database WHERE datname = current_database()))
		  AND (n.nspname <> 'pg_catalog' OR c.oid IN (SELECT attcollation FROM pg_attribute a JOIN pg_class r ON r.oid = a.attrelid WHERE r.oid >= 16384)) ORDER BY 1, 2`)
	if err == nil {
		s.m.Collations, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (*snapshotpb.Collation, error) {
			c := &snapshotpb.Collation{Name: &snapshotpb.Name{}}
			return c, row.Scan(&c.Name.Schema, &c.Name.Name, &c.Version)
		})
	}
	if err != nil {
		return fmt.Errorf("list collations: %w", err)
	}
	return nil
}

// logLevel reads the log level in the image's snapshot. The receiver replays every later rise, so it needs to ask nobody.
func (s *survey) logLevel(ctx context.Context) error {
	var installed bool
	err := s.conn.QueryRow(ctx, `SELECT to_regclass('quorate.level') IS NOT NULL`).Scan(&installed)
	if err == nil && installed {
		err = s.conn.QueryRow(ctx, `SELECT level FROM quorate.level`).Scan(&s.m.LogLevel)
	}
	if err != nil {
		return fmt.Errorf("read the log level: %w", err)
	}
	return nil
}

// searchPaths lists the search_path settings of the database and its owners, with which
// the sessions that created functions found names.
func (s *survey) searchPaths(ctx context.Context) error {
	rows, err := s.conn.Query(ctx, `SELECT DISTINCT ON (r.rolname) coalesce(r.rolname::text, ''), substr(c, length('search_path=') + 1)
		FROM pg_db_role_setting s CROSS JOIN unnest(s.setconfig) c LEFT JOIN pg_roles r ON r.oid = s.setrole
		WHERE c LIKE 'search\_path=%' AND s.setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
		ORDER BY r.rolname NULLS FIRST, s.setdatabase DESC`)
	if err == nil {
		s.m.SearchPaths, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (*snapshotpb.SearchPath, error) {
			var p snapshotpb.SearchPath
			return &p, row.Scan(&p.Role, &p.Path)
		})
	}
	if err != nil {
		return fmt.Errorf("list the search paths of roles: %w", err)
	}
	rows, err = s.conn.Query(ctx, "SELECT quote_ident(nspname) FROM pg_namespace n WHERE "+userSchema+" ORDER BY oid")
	if err == nil {
		s.schemas, err = pgx.CollectRows(rows, pgx.RowTo[string])
	}
	if err != nil {
		return fmt.Errorf("list schemas: %w", err)
	}
	return nil
}

func (s *survey) globals(ctx context.Context) (err error) {
	s.m.Globals, err = globals.Export(ctx, s.conn)
	return err
}

// pathFor returns a search_path with which the functions of a table's indexes find
// names without a schema: first the owner's path, then all other schemas.
func (s *survey) pathFor(owner, schema string) string {
	path := `"$user", public`
	for _, p := range s.m.SearchPaths {
		if p.Role == "" || p.Role == owner { // the path for all roles comes first
			path = p.Path
		}
	}
	path = strings.ReplaceAll(path, `"$user"`, pgx.Identifier{owner}.Sanitize())
	return strings.Join(append([]string{path, pgx.Identifier{schema}.Sanitize()}, s.schemas...), ", ")
}

func (s *survey) sequences(ctx context.Context) error {
	rows, err := s.conn.Query(ctx, `SELECT n.nspname::text, c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		WHERE c.relkind = 'S' AND c.relpersistence = 'p' AND `+userSchema+` ORDER BY c.oid`)
	if err == nil {
		s.m.Sequences, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (*snapshotpb.Sequence, error) {
			q := &snapshotpb.Sequence{Name: &snapshotpb.Name{}}
			return q, row.Scan(&q.Name.Schema, &q.Name.Name)
		})
	}
	if err != nil {
		return fmt.Errorf("list sequences: %w", err)
	}
	for _, q := range s.m.Sequences {
		err := s.conn.QueryRow(ctx, "SELECT last_value, is_called FROM "+quoted(q.Name)).Scan(&q.LastValue, &q.IsCalled)
		if err != nil {
			return fmt.Errorf("read sequence %s: %w", quoted(q.Name), err)
		}
	}
	return nil
}

// excluded lists the objects that belong to this region only, by catalog and oid, which
// the archive's table of contents contains too.
func (s *survey) excluded(ctx context.Context) error {
	rows, err := s.conn.Query(ctx, `
		SELECT 'pg_trigger'::regclass::oid, t.oid FROM pg_trigger t JOIN pg_proc f ON f.oid = t.tgfoid JOIN pg_namespace n ON n.oid = f.pronamespace WHERE n.nspname = ANY ($1)
		UNION ALL SELECT 'pg_event_trigger'::regclass, e.oid FROM pg_event_trigger e JOIN pg_proc f ON f.oid = e.evtfoid JOIN pg_namespace n ON n.oid = f.pronamespace WHERE n.nspname = ANY ($1)
		UNION ALL SELECT 'pg_publication'::regclass, oid FROM pg_publication WHERE pubname = $2
		UNION ALL SELECT 'pg_publication_rel'::regclass, r.oid FROM pg_publication_rel r JOIN pg_publication p ON p.oid = r.prpubid WHERE p.pubname = $2
		UNION ALL SELECT 'pg_publication_namespace'::regclass, r.oid FROM pg_publication_namespace r JOIN pg_publication p ON p.oid = r.pnpubid WHERE p.pubname = $2`,
		[]string{entry.LocalSchema, entry.FenceSchema}, s.cfg.Publication)
	if err == nil {
		s.m.Excluded, err = collectEntries(rows)
	}
	if err != nil {
		return fmt.Errorf("list what is not copied: %w", err)
	}
	return nil
}

func collectEntries(rows pgx.Rows) ([]*snapshotpb.CatalogEntry, error) {
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (*snapshotpb.CatalogEntry, error) {
		var e snapshotpb.CatalogEntry
		return &e, row.Scan(&e.Catalog, &e.Oid)
	})
}

func quoted(n *snapshotpb.Name) string { return pgx.Identifier{n.Schema, n.Name}.Sanitize() }

func quotedList(names []string) string {
	out := make([]string, len(names))
	for i, n := range names {
		out[i] = pgx.Identifier{n}.Sanitize()
	}
	return strings.Join(out, ", ")
}
