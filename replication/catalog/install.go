package catalog

import (
	"context"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
	"quorate/replication/globals"
	"quorate/replication/ownname"
	"quorate/replication/partitionkey"
	"quorate/replication/pgversion"
	"quorate/replication/sqlnotice"
)

// migrations change what is stored, each once. objects are functions, views and event
// triggers, which are replaced as a whole when a binary brings others, and the tables of
// their bookkeeping, which are created where they are missing.
//
//go:embed migrations/*.sql objects/*.sql
var files embed.FS

// objectFiles are listed in the order in which they must be run.
var objectFiles = []string{
	"former",
	"originals",
	"sidecar",
	"level",
	"dumps",
	"grants",
	"counters",
	"truncation",
	"lost",
	"fence",
	"brake",
	"early",
	"shards",
	"crossings",
	"parent_keys",
	"joins",
	"position",
	"shard_indexes",
	"session",
	"identity",
	"statement",
	"overlap",
	"footprint",
	"undone",
	"renaming",
	"dropped",
	"chosen_names",
	"privileges",
	"reach",
	"old_snapshot",
	"refresh",
	"contents",
	"subcommands",
	"rewrites",
	"bounds",
	"clock",
	"hashed_enums",
	"sequences",
	"custom_settings",
	"side_effects",
	"column_types",
	"extensions",
	"key",
	"ddl",
	"generated",
	"reports",
	"type_numbers",
	"validation",
	"ddl_end",
	"confine",
	"replay",
	"owners",
	"large_objects",
	"messages",
	"origins",
	"builtins",
	"wrapping",
	"statistics",
	"face",
	"log",
	"history",
	"slots",
	"outcome",
	"snapshots",
	"status",
	"standby",
	"draws",
	"marks",
	"unlogged",
	"tag",
	"announce",
	"role_changes",
	"databases",
	"clients",
	"topics",
	"globals",
	"indexes",
	"ahead",
	"guess",
	"unreported",
	"unfinished",
	"unfinished_replay",
	"orphans",
	"enums",
	"publications",
	"collations",
	"trial",
	"event_triggers",
}

// completingFiles are those that Install runs again after Prepare: their statements depend on the log level or on the
// roles that were loaded meanwhile, or Prepare has undone them.
var completingFiles = []string{"level", "wrapping", "topics", "event_triggers"}

// Schema contains everything except the trigger functions, which are in FenceSchema.
// Capture leaves both out of entries.
const (
	Schema      = entry.LocalSchema
	FenceSchema = entry.FenceSchema
)

// ApplicationName is the beginning of the application_name of every session of a
// sidecar. ownname.Session tells those from the sessions of clients.
const ApplicationName = "quorate"

// LimitSetting is the database setting that saves the operator's connection limit while
// the sidecar uses another one.
const LimitSetting = globals.LimitSetting

// LentSetting is the database setting that says that the role of the sidecar is a
// superuser only while the database is closed to clients.
const LentSetting = "quorate.lent_superuser"

// DefaultPublication is the publication unless Options say otherwise.
const DefaultPublication = "quorate"

// DefaultShard is the shard of all tables.
const DefaultShard = "main"

// Options say what to install.
type Options struct {
	ClusterID   string
	Region      string
	Shard       string // "" means DefaultShard
	Publication string // "" means DefaultPublication
	Level       int    // log level of a new database; it is raised to LevelMin
}

// NewerSchemaError: the database was installed by a newer version of Quorate.
type NewerSchemaError struct {
	Installed, Known int
}

func (e *NewerSchemaError) Error() string {
	return fmt.Sprintf("schema %s has version %d, this binary supports up to %d: run a binary at least as new as the one that installed it",
		Schema, e.Installed, e.Known)
}

// ErrOtherCluster: the database belongs to another cluster or region.
var ErrOtherCluster = errors.New("the database belongs to another cluster or region")

// Install upgrades the database of conn to this binary's version, and puts the fence on
// every table. For each table that gets its trigger it waits for the locks of running
// writers.
//
// Where nothing is missing it only reads, and locks no table of the application. A sidecar calls
// it at each start, while clients may hold their locks in a COMMIT that waits for this sidecar. So
// every step must read before it writes: see bookkeepingIfNeeded.
func Install(ctx context.Context, conn *pgx.Conn, o Options) error {
	if o.Shard == "" {
		o.Shard = DefaultShard
	}
	if o.Publication == "" {
		o.Publication = DefaultPublication
	}
	if o.Level > LevelMax {
		return fmt.Errorf("the database is to have log level %d, and this binary reads up to %d: install the version that the other regions run", o.Level, LevelMax)
	}
	o.Level = max(o.Level, LevelMin)
	if o.ClusterID == "" || o.Region == "" {
		return errors.New("install: cluster id and region must be given")
	}
	steps, err := readMigrations()
	if err != nil {
		return err
	}
	return bookkeepingIfNeeded(ctx, conn, func(tx pgx.Tx) error {
		// A database that was created beside another replicated one has the guard of its template.
		if err := execIf(ctx, tx, guardFunctions, dropGuard); err != nil {
			return fmt.Errorf("remove the guard: %w", err)
		}
		var known bool
		err := withOwnTablesHidden(ctx, tx, o.Publication, func() (err error) {
			known, err = installSchema(ctx, tx, steps, o)
			return err
		})
		if err != nil {
			return err
		}
		if err := createPublication(ctx, tx, o.Publication, known); err != nil {
			return err
		}
		if err := keepPublication(ctx, tx, o.Publication); err != nil {
			return err
		}
		if err := publishGenerated(ctx, tx, o.Publication); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, `SELECT quorate.make_tell_id(), quorate.note_reached(quorate.applied_slot(quorate.shard()))`); err != nil {
			return fmt.Errorf("name transactions: %w", err)
		}
		if _, err := tx.Exec(ctx, "SELECT quorate.note_unreported($1)", known); err != nil {
			return fmt.Errorf("note the tables that the log lacks: %w", err)
		}
		if _, err := tx.Exec(ctx, "SELECT quorate.make_fence(), quorate.make_present_shard_of(), quorate.protect_all(), quorate.wrap_builtins(), quorate.make_stand_ins()"); err != nil {
			return fmt.Errorf("fence the tables: %w", err)
		}
		if _, err := tx.Exec(ctx, "SELECT quorate.attend_all(), quorate.identify_all(), quorate.fit_all_reports(), quorate.mark_all_hashed()"); err != nil {
			return fmt.Errorf("complete the fences: %w", err)
		}
		if _, err := tx.Exec(ctx, "SELECT quorate.mark_unlogged(relation) FROM quorate.mismarked"); err != nil {
			return fmt.Errorf("mark the fences of unlogged tables: %w", err)
		}
		if _, err := tx.Exec(ctx, "SELECT quorate.keep_fact_term()"); err != nil {
			return fmt.Errorf("restore what a crash has emptied: %w", err)
		}
		if err := hideFromDumps(ctx, tx); err != nil {
			return err
		}
		return tryFence(ctx, tx)
	})
}

// installSchema brings schema quorate to this binary's version. known says that the database had an identity.
func installSchema(ctx context.Context, tx pgx.Tx, steps []string, o Options) (known bool, err error) {
	if err := migrate(ctx, tx, steps); err != nil {
		return false, err
	}
	if err := tx.QueryRow(ctx, "SELECT EXISTS (SELECT FROM quorate.identity)").Scan(&known); err != nil {
		return false, fmt.Errorf("read the identity: %w", err)
	}
	if known {
		// Before the objects, for which the sessions of another region's clients might be ended.
		if err := claimIdentity(ctx, tx, o); err != nil {
			return false, err
		}
	} else {
		// The write comes first, so that the read-only attempt ends before it waits for writers.
		if _, err := tx.Exec(ctx, "UPDATE quorate.level SET level = $1", o.Level); err != nil {
			return false, fmt.Errorf("set the level of the log: %w", err)
		}
		if err := awaitWriters(ctx, tx); err != nil {
			return false, err
		}
	}
	if err := replaceObjects(ctx, tx); err != nil {
		return false, err
	}
	if err := entrust(ctx, tx); err != nil {
		return false, err
	}
	if !known {
		if err := claimIdentity(ctx, tx, o); err != nil {
			return false, err
		}
	}
	return known, nil
}

// Prepare creates the schema's tables, functions and views in a database that is about
// to be loaded, because objects of the application may refer to them. Install completes
// it.
func Prepare(ctx context.Context, conn *pgx.Conn) error {
	steps, err := readMigrations()
	if err != nil {
		return err
	}
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		if err := withOwnTablesHidden(ctx, tx, DefaultPublication, func() error {
			if err := migrate(ctx, tx, steps); err != nil {
				return err
			}
			return replaceObjects(ctx, tx)
		}); err != nil {
			return err
		}
		if err := showToDumps(ctx, tx); err != nil { // Approach drops a function
			return err
		}
		if err := dropEventTriggers(ctx, tx); err != nil { // what is loaded must not be captured as DDL
			return err
		}
		return setPrivileges(ctx, tx)
	})
}

// migrate upgrades the schema's tables to versionMin, unless they have a newer one.
func migrate(ctx context.Context, tx pgx.Tx, steps []string) error {
	installed, err := installedVersion(ctx, tx)
	if err != nil {
		return err
	}
	if installed > len(steps) {
		return &NewerSchemaError{Installed: installed, Known: len(steps)}
	}
	if installed == 0 {
		// A dump that was restored here may have brought them.
		if err := dropEventTriggers(ctx, tx); err != nil {
			return err
		}
	}
	for i := installed; i < versionMin; i++ {
		if _, err := tx.Exec(ctx, steps[i]); err != nil {
			return fmt.Errorf("install version %d of schema %s: %w", i+1, Schema, err)
		}
		if _, err := tx.Exec(ctx, "INSERT INTO quorate.version (version) VALUES ($1)", i+1); err != nil {
			return fmt.Errorf("record version %d of schema %s: %w", i+1, Schema, err)
		}
	}
	return nil
}

// eventTriggers lists the event triggers of objects/event_triggers.sql.
var eventTriggers = []string{
	`"!quorate_ddl_start"`, `"!quorate_ddl_start_guess"`, `"!quorate_ddl_drop"`, `"!quorate_ddl_drop_capture"`, `"!quorate_table_rewrite"`,
	`"!quorate_table_rewrite_guess"`, `"!quorate_ddl_end"`, `"!quorate_ddl_end_capture"`, `"~quorate_number_types"`,
}

// formerEventTriggers are the names that release 0.1 gave them.
var formerEventTriggers = []string{"quorate_ddl_start", "quorate_ddl_drop", "quorate_table_rewrite", "quorate_ddl_end", "quorate_ddl_end_capture"}

// dropEventTriggers drops our event triggers.
func dropEventTriggers(ctx context.Context, tx pgx.Tx) error {
	names := slices.Concat(eventTriggers, formerEventTriggers)
	_, err := tx.Exec(ctx, `DELETE FROM pg_depend d USING pg_event_trigger e
		WHERE d.classid = 'pg_event_trigger'::regclass AND d.objid = e.oid AND d.deptype = 'e' AND e.evtname ~ '^[!~]quorate'`)
	if err != nil {
		return fmt.Errorf("release the event triggers: %w", err)
	}
	if _, err := tx.Exec(ctx, "DROP EVENT TRIGGER IF EXISTS "+strings.Join(names, ", ")); err != nil {
		return fmt.Errorf("drop the event triggers: %w", err)
	}
	return nil
}

// ownNames fills patterns of package ownname into SQL.
var ownNames = strings.NewReplacer("/* ownname.Origin */", ownname.Origin, "/* ownname.LastingSlot */", ownname.LastingSlot, "/* ownname.Slot */", ownname.Slot)

// globalsQueries fills queries of package globals into SQL.
var globalsQueries = strings.NewReplacer("/* globals.Query */", globals.Query, "/* globals.FurtherOIDs */", globals.FurtherOIDs)

// filledObjects has the texts of objectFiles as they run, and their digest.
type filledObjects struct {
	texts  []string
	digest string
}

// readObjects fills the files once, because that takes as long as the rest of an Install that finds nothing missing.
var readObjects = sync.OnceValues(func() (filledObjects, error) {
	digest := sha256.New()
	texts := make([]string, len(objectFiles))
	for i, name := range objectFiles {
		b, err := files.ReadFile("objects/" + name + ".sql")
		if err != nil {
			return filledObjects{}, err
		}
		texts[i] = globalsQueries.Replace(levelNumbers.Replace(sqlnotice.Fill(string(b))))
		texts[i] = partitionkey.Fill(pgversion.FillLists(ownNames.Replace(texts[i])))
		digest.Write([]byte(texts[i]))
	}
	return filledObjects{texts, hex.EncodeToString(digest.Sum(nil))}, nil
})

// replaceObjects upgrades functions, views and event triggers to this binary's version.
//
// A database that has this version's objects and no identity is as Prepare has left it, unless a dump or pg_upgrade has
// carried it since. Those lose the function in pg_catalog, and more.
func replaceObjects(ctx context.Context, tx pgx.Tx) error {
	objects, err := readObjects()
	if err != nil {
		return err
	}
	want := objects.digest
	var have string
	var listening int // pg_upgrade omits event triggers that are members of an extension
	var demoted bool  // views that read pg_authid belong to a role that is no superuser any more
	var prepared bool
	err = tx.QueryRow(ctx, `SELECT coalesce((SELECT objects FROM quorate.version ORDER BY version DESC LIMIT 1), ''),
		(SELECT count(*) FROM pg_event_trigger WHERE evtname ~ '^[!~]quorate' AND evtenabled = 'A'),
		EXISTS (SELECT FROM pg_class c JOIN pg_roles r ON r.oid = c.relowner WHERE c.oid = to_regclass('quorate.standing') AND NOT r.rolsuper),
		NOT EXISTS (SELECT FROM quorate.identity) AND to_regprocedure('pg_catalog.quorate_number_types()') IS NOT NULL`).Scan(&have, &listening, &demoted, &prepared)
	if err != nil {
		return fmt.Errorf("read which functions are installed: %w", err)
	}
	if have == want && listening == len(eventTriggers) && !demoted {
		return nil
	}
	onlyComplete := prepared && have == want && !demoted
	if err := dropEventTriggers(ctx, tx); err != nil {
		return err
	}
	if err := showToDumps(ctx, tx); err != nil {
		return err
	}
	for i, text := range objects.texts {
		if onlyComplete && !slices.Contains(completingFiles, objectFiles[i]) {
			continue
		}
		if _, err := tx.Exec(ctx, text); err != nil {
			return fmt.Errorf("install objects/%s.sql of schema %s: %w", objectFiles[i], Schema, err)
		}
	}
	if _, err := tx.Exec(ctx, "UPDATE quorate.version SET objects = $1 WHERE version = (SELECT max(version) FROM quorate.version)", want); err != nil {
		return fmt.Errorf("record which functions are installed: %w", err)
	}
	return nil
}

func readMigrations() ([]string, error) {
	names, err := fs.Glob(files, "migrations/*.sql") // sorted
	if err != nil {
		return nil, err
	}
	var steps []string
	for i, name := range names {
		if want := fmt.Sprintf("migrations/%04d_", i+1); !strings.HasPrefix(name, want) {
			return nil, fmt.Errorf("migration %s stands where %s… must be", name, want)
		}
		b, err := files.ReadFile(name)
		if err != nil {
			return nil, err
		}
		steps = append(steps, string(b))
	}
	return steps, nil
}

func installedVersion(ctx context.Context, tx pgx.Tx) (int, error) {
	var exists bool
	if err := tx.QueryRow(ctx, "SELECT to_regclass('quorate.version') IS NOT NULL").Scan(&exists); err != nil {
		return 0, fmt.Errorf("look for schema %s: %w", Schema, err)
	}
	if !exists {
		return 0, nil
	}
	var version int
	if err := tx.QueryRow(ctx, "SELECT coalesce(max(version), 0) FROM quorate.version").Scan(&version); err != nil {
		return 0, fmt.Errorf("read the version of schema %s: %w", Schema, err)
	}
	return version, nil
}

func claimIdentity(ctx context.Context, tx pgx.Tx, o Options) error {
	var have Options
	err := tx.QueryRow(ctx, "SELECT cluster_id, region, shard FROM quorate.identity").Scan(&have.ClusterID, &have.Region, &have.Shard)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		if _, err := tx.Exec(ctx, "INSERT INTO quorate.identity (cluster_id, region, shard) VALUES ($1, $2, $3)",
			o.ClusterID, o.Region, o.Shard); err != nil {
			return fmt.Errorf("write the identity: %w", err)
		}
		return nil
	case err != nil:
		return fmt.Errorf("read the identity: %w", err)
	case have.ClusterID != o.ClusterID || have.Region != o.Region || have.Shard != o.Shard:
		return fmt.Errorf("%w: it belongs to cluster %s, region %s, shard %s, not to %s, %s, %s (uninstall first, or correct the configuration)",
			ErrOtherCluster, have.ClusterID, have.Region, have.Shard, o.ClusterID, o.Region, o.Shard)
	}
	return nil
}

// Identity identifies the database.
type Identity struct {
	ClusterID   string
	Region      string
	Shard       string
	Incarnation uint64 // 0: none has been written
	Version     int    // of the schema
	DDLKey      []byte // see Authentic
}

// ErrNotInstalled says that the database holds no schema quorate.
var ErrNotInstalled = errors.New("quorate is not installed in this database")

// ReadIdentity returns the identity that Install and WriteIncarnation have written, or
// ErrNotInstalled.
func ReadIdentity(ctx context.Context, conn *pgx.Conn) (Identity, error) {
	var id Identity
	var incarnation int64
	err := conn.QueryRow(ctx, `SELECT cluster_id, region, shard, incarnation, ddl_key, (SELECT max(version) FROM quorate.version)
		FROM quorate.identity`).Scan(&id.ClusterID, &id.Region, &id.Shard, &incarnation, &id.DDLKey, &id.Version)
	var pg *pgconn.PgError
	if errors.Is(err, pgx.ErrNoRows) || errors.As(err, &pg) && (pg.Code == "42P01" || pg.Code == "3F000") {
		return Identity{}, ErrNotInstalled
	}
	if err != nil {
		return Identity{}, fmt.Errorf("read the identity: %w", err)
	}
	id.Incarnation = uint64(incarnation)
	return id, nil
}

// WriteIncarnation records the incarnation that begins now.
func WriteIncarnation(ctx context.Context, conn *pgx.Conn, incarnation uint64) error {
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		tag, err := tx.Exec(ctx, "UPDATE quorate.identity SET incarnation = $1", int64(incarnation))
		if err != nil {
			return fmt.Errorf("write incarnation %016x: %w", incarnation, err)
		}
		if tag.RowsAffected() != 1 {
			return fmt.Errorf("write incarnation %016x: %w", incarnation, ErrNotInstalled)
		}
		if _, err := tx.Exec(ctx, "SELECT quorate.make_tell_id(), quorate.make_fence()"); err != nil {
			return fmt.Errorf("name transactions of incarnation %016x: %w", incarnation, err)
		}
		return nil
	})
}
