package catalog

import (
	"context"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
	"quorate/replication/globals"
)

// migrations change what is stored, each once. objects are functions, views and event
// triggers, which are replaced as a whole when a binary brings others.
//
//go:embed migrations/*.sql objects/*.sql
var files embed.FS

// objectFiles are listed in the order in which they must be run.
var objectFiles = []string{
	"level",
	"lost",
	"fence",
	"early",
	"shards",
	"position",
	"shard_indexes",
	"session",
	"identity",
	"statement",
	"overlap",
	"contents",
	"sequences",
	"custom_settings",
	"column_types",
	"ddl",
	"type_numbers",
	"ddl_end",
	"confine",
	"replay",
	"large_objects",
	"messages",
	"builtins",
	"statistics",
	"face",
	"log",
	"history",
	"slots",
	"outcome",
	"draws",
	"unlogged",
	"announce",
	"globals",
	"indexes",
	"unreported",
	"publications",
	"collations",
	"event_triggers",
}

// Schema contains everything except the trigger functions, which are in FenceSchema.
// Capture leaves both out of entries.
const (
	Schema      = entry.LocalSchema
	FenceSchema = entry.FenceSchema
)

// ApplicationName is the beginning of the application_name of every session of a
// sidecar. Sessions with it that belong to the sidecar's own role are never terminated
// here.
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

// installLock prevents two simultaneous installations in one database.
const installLock = 0x71756f72617465 // "quorate"

// Options say what to install.
type Options struct {
	ClusterID   string
	Region      string
	Shard       string // "" means DefaultShard
	Publication string // "" means DefaultPublication
	Level       int    // log level of a new database; 0 means Level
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
// every table. It is idempotent. For each table that gets its trigger it waits for the
// locks of running writers.
func Install(ctx context.Context, conn *pgx.Conn, o Options) error {
	if o.Shard == "" {
		o.Shard = DefaultShard
	}
	if o.Publication == "" {
		o.Publication = DefaultPublication
	}
	if o.Level == 0 {
		o.Level = Level
	}
	if o.ClusterID == "" || o.Region == "" {
		return errors.New("install: cluster id and region must be given")
	}
	steps, err := readMigrations()
	if err != nil {
		return err
	}
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		// A database that was created beside another replicated one has the guard of its template.
		if _, err := tx.Exec(ctx, dropGuard); err != nil {
			return fmt.Errorf("remove the guard: %w", err)
		}
		if err := migrate(ctx, tx, steps, versionWithoutShards); err != nil {
			return err
		}
		var known bool
		if err := tx.QueryRow(ctx, "SELECT EXISTS (SELECT FROM quorate.identity)").Scan(&known); err != nil {
			return fmt.Errorf("read the identity: %w", err)
		}
		if !known {
			if err := awaitWriters(ctx, tx); err != nil {
				return err
			}
			if _, err := tx.Exec(ctx, "UPDATE quorate.level SET level = $1", o.Level); err != nil {
				return fmt.Errorf("set the level of the log: %w", err)
			}
		}
		if err := replaceObjects(ctx, tx); err != nil {
			return err
		}
		if err := entrust(ctx, tx); err != nil {
			return err
		}
		if err := claimIdentity(ctx, tx, o); err != nil {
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
		if _, err := tx.Exec(ctx, "SELECT quorate.make_fence(), quorate.protect_all(), quorate.wrap_builtins()"); err != nil {
			return fmt.Errorf("fence the tables: %w", err)
		}
		if _, err := tx.Exec(ctx, "SELECT quorate.attend_all(), quorate.identify_all()"); err != nil {
			return fmt.Errorf("complete the fences: %w", err)
		}
		return nil
	})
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
		if err := migrate(ctx, tx, steps, versionWithoutShards); err != nil {
			return err
		}
		if err := replaceObjects(ctx, tx); err != nil {
			return err
		}
		return dropEventTriggers(ctx, tx) // what is loaded must not be captured as DDL
	})
}

// migrate upgrades the schema's tables to a version, unless they have a newer one.
func migrate(ctx context.Context, tx pgx.Tx, steps []string, version int) error {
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
	for i := installed; i < version; i++ {
		if _, err := tx.Exec(ctx, steps[i]); err != nil {
			return fmt.Errorf("install version %d of schema %s: %w", i+1, Schema, err)
		}
		if _, err := tx.Exec(ctx, "INSERT INTO quorate.version (version) VALUES ($1)", i+1); err != nil {
			return fmt.Errorf("record version %d of schema %s: %w", i+1, Schema, err)
		}
	}
	return nil
}

// bookkeeping runs f in a transaction that is not captured as DDL and does not wait for
// synchronous replication. Only one runs at a time in a database. The application's
// event triggers do not fire, because the fence would refuse one that writes, and that
// error would hit the sidecar.
func bookkeeping(ctx context.Context, conn *pgx.Conn, f func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		// Suppress the notices of IF EXISTS and the like.
		if _, err := tx.Exec(ctx, `SET LOCAL quorate.bookkeeping = on; SET LOCAL synchronous_commit = local; SET LOCAL session_replication_role = replica;
			SET LOCAL client_min_messages = warning; SET LOCAL search_path = pg_catalog, pg_temp; SET TRANSACTION READ WRITE`); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock($1)", int64(installLock)); err != nil {
			return err
		}
		// Like quorate.silence_event_triggers, which may not exist yet.
		var silenced *string
		if err := tx.QueryRow(ctx, `SELECT jsonb_object_agg(e.oid, e.evtenabled)::text FROM pg_event_trigger e JOIN pg_proc p ON p.oid = e.evtfoid
			WHERE e.evtenabled IN ('A', 'R') AND p.pronamespace IS DISTINCT FROM to_regnamespace('quorate_fence')`).Scan(&silenced); err != nil {
			return fmt.Errorf("list the event triggers: %w", err)
		}
		if silenced != nil {
			if _, err := tx.Exec(ctx, "UPDATE pg_event_trigger SET evtenabled = 'D' WHERE $1::jsonb ? oid::text", *silenced); err != nil {
				return fmt.Errorf("disable the application's event triggers: %w", err)
			}
		}
		if err := f(tx); err != nil || silenced == nil {
			return err
		}
		if _, err := tx.Exec(ctx, `UPDATE pg_event_trigger SET evtenabled = ($1::jsonb->>oid::text)::"char" WHERE $1::jsonb ? oid::text`, *silenced); err != nil {
			return fmt.Errorf("enable the application's event triggers again: %w", err)
		}
		return nil
	})
}

// lastEventTrigger fires after those of the application. See quorate.watch_types.
const lastEventTrigger = `"~quorate_number_types"`

// eventTriggers lists our other event triggers, without the prefix of their names.
var eventTriggers = []string{"ddl_start", "ddl_drop", "table_rewrite", "ddl_end", "ddl_end_capture"}

// dropEventTriggers drops our event triggers, including those with names from earlier
// versions.
func dropEventTriggers(ctx context.Context, tx pgx.Tx) error {
	names := []string{lastEventTrigger}
	for _, name := range eventTriggers {
		names = append(names, `"!quorate_`+name+`"`, "quorate_"+name)
	}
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

// replaceObjects upgrades functions, views and event triggers to this binary's version.
func replaceObjects(ctx context.Context, tx pgx.Tx) error {
	digest := sha256.New()
	texts := make([]string, len(objectFiles))
	for i, name := range objectFiles {
		b, err := files.ReadFile("objects/" + name + ".sql")
		if err != nil {
			return err
		}
		texts[i] = strings.Replace(string(b), "/* globals.Query */", globals.Query, 1)
		digest.Write([]byte(texts[i]))
	}
	want := hex.EncodeToString(digest.Sum(nil))
	var have string
	var level int
	var listening int // pg_upgrade omits event triggers that are members of an extension
	err := tx.QueryRow(ctx, `SELECT coalesce((SELECT objects FROM quorate.version ORDER BY version DESC LIMIT 1), ''),
		(SELECT count(*) FROM pg_event_trigger WHERE evtname ~ '^[!~]quorate' AND evtenabled = 'A'),
		(SELECT level FROM quorate.level)`).Scan(&have, &listening, &level)
	if err != nil {
		return fmt.Errorf("read which functions are installed: %w", err)
	}
	triggers := len(eventTriggers)
	if level >= LevelSameServer {
		triggers++ // lastEventTrigger
	}
	if have == want && listening == triggers {
		return nil
	}
	if err := dropEventTriggers(ctx, tx); err != nil {
		return err
	}
	for i, text := range texts {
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

// createPublication creates the publication, unless it exists unchanged. If it was
// changed it is created again, which the sidecar recognises by its oid.
func createPublication(ctx context.Context, tx pgx.Tx, name string, ours bool) error {
	var all, complete bool
	err := tx.QueryRow(ctx, `SELECT puballtables, pubinsert AND pubupdate AND pubdelete AND pubtruncate AND NOT pubviaroot
		FROM pg_publication WHERE pubname = $1`, name).Scan(&all, &complete)
	if err == nil && ours && !(all && complete) {
		if err := releasePublication(ctx, tx, name); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, "DROP PUBLICATION "+pgx.Identifier{name}.Sanitize()); err != nil {
			return fmt.Errorf("drop publication %s, which was changed: %w", name, err)
		}
		err = pgx.ErrNoRows
	}
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		_, err := tx.Exec(ctx, "CREATE PUBLICATION "+pgx.Identifier{name}.Sanitize()+
			" FOR ALL TABLES WITH (publish = 'insert, update, delete, truncate')")
		if err != nil {
			return fmt.Errorf("create publication %s: %w", name, err)
		}
		return nil
	case err != nil:
		return fmt.Errorf("look for publication %s: %w", name, err)
	case !all || !complete:
		return fmt.Errorf("publication %s exists and is not FOR ALL TABLES with insert, update, delete and truncate: drop it", name)
	}
	return nil
}

// keepPublication makes the publication a member of an extension, like the event
// triggers: then no dump includes it, and a restore with --clean cannot drop it.
func keepPublication(ctx context.Context, tx pgx.Tx, name string) error {
	_, err := tx.Exec(ctx, `INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype)
		SELECT 'pg_publication'::regclass, p.oid, 0, 'pg_extension'::regclass, x.oid, 0, 'e' FROM pg_publication p, pg_extension x
		WHERE p.pubname = $1 AND x.extname = 'plpgsql'
		  AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_publication'::regclass AND d.objid = p.oid AND d.deptype = 'e')`, name)
	if err != nil {
		return fmt.Errorf("keep publication %s out of dumps: %w", name, err)
	}
	return nil
}

// releasePublication undoes keepPublication, so that the publication can be dropped.
func releasePublication(ctx context.Context, tx pgx.Tx, name string) error {
	_, err := tx.Exec(ctx, `DELETE FROM pg_depend d USING pg_publication p
		WHERE p.pubname = $1 AND d.classid = 'pg_publication'::regclass AND d.objid = p.oid AND d.deptype = 'e'`, name)
	if err != nil {
		return fmt.Errorf("release publication %s: %w", name, err)
	}
	return nil
}

// publishGenerated adds stored generated columns to the log, from PostgreSQL 18 on.
// Otherwise PostgreSQL refuses UPDATE and DELETE on every table that has one in its
// replica identity.
func publishGenerated(ctx context.Context, tx pgx.Tx, name string) error {
	var missing bool
	err := tx.QueryRow(ctx, "SELECT to_jsonb(p)->>'pubgencols' = 'n' IS TRUE FROM pg_publication p WHERE pubname = $1", name).Scan(&missing)
	if err == nil && missing {
		_, err = tx.Exec(ctx, "ALTER PUBLICATION "+pgx.Identifier{name}.Sanitize()+" SET (publish_generated_columns = stored)")
	}
	if err != nil {
		return fmt.Errorf("publish generated columns: %w", err)
	}
	return nil
}

// UninstallOptions name what was installed in addition to the schema.
type UninstallOptions struct {
	Publication string // "" means DefaultPublication
}

// Uninstall removes everything that Quorate created in this database and on this
// server: triggers, event triggers, schemas, publication, replication slots and origins
// whose names begin with "quorate", settings made with ALTER SYSTEM, and the guard in the
// other databases. The sidecar
// must have stopped: if a replication slot is in use, nothing is changed, because COMMIT would
// return before any other region has the transaction. It can be repeated.
func Uninstall(ctx context.Context, conn *pgx.Conn, o UninstallOptions) error {
	if err := awaitNoSidecar(ctx, conn); err != nil {
		return err
	}
	// First, because a COMMIT that waits for a sidecar would block everything else.
	if err := resetSystemSettings(ctx, conn); err != nil {
		return err
	}
	if err := releaseCommits(ctx, conn); err != nil {
		return err
	}
	if err := restoreLimit(ctx, conn); err != nil {
		return err
	}
	rows, err := conn.Query(ctx, `SELECT slot_name FROM pg_replication_slots WHERE slot_name LIKE 'quorate%' AND database = current_database()`)
	if err != nil {
		return fmt.Errorf("list replication slots: %w", err)
	}
	slots, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return fmt.Errorf("list replication slots: %w", err)
	}
	for _, slot := range slots {
		if _, err := conn.Exec(ctx, "SELECT pg_drop_replication_slot($1)", slot); err != nil {
			return fmt.Errorf("drop replication slot %s (stop the sidecar first): %w", slot, err)
		}
	}
	if err := Remove(ctx, conn, o); err != nil {
		return err
	}
	if err := commitLocally(ctx, conn, "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roname LIKE 'quorate%'"); err != nil {
		return fmt.Errorf("drop the replication origins: %w", err)
	}
	return releaseNeighbours(ctx, conn)
}

// Remove is the part of Uninstall that concerns this database alone.
func Remove(ctx context.Context, conn *pgx.Conn, o UninstallOptions) error {
	if o.Publication == "" {
		o.Publication = DefaultPublication
	}
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		if err := dropEventTriggers(ctx, tx); err != nil {
			return err
		}
		var refused bool
		if err := tx.QueryRow(ctx, "SELECT to_regprocedure('quorate.allow_large_objects()') IS NOT NULL").Scan(&refused); err != nil {
			return fmt.Errorf("check whether large objects are refused: %w", err)
		}
		if refused {
			if _, err := tx.Exec(ctx, "SELECT quorate.allow_large_objects()"); err != nil {
				return fmt.Errorf("allow large objects again: %w", err)
			}
		}
		if err := releasePublication(ctx, tx, o.Publication); err != nil {
			return err
		}
		for _, drop := range []string{
			// The marks of quorate.identify: before the installation, these had the default.
			`UPDATE pg_class c SET relreplident = 'd' FROM pg_trigger t
				WHERE c.relreplident = 'f' AND t.tgrelid = c.oid AND t.tgname = 'quorate_fence' AND t.tgisinternal AND t.tginitdeferred`,
			"DROP PUBLICATION IF EXISTS " + pgx.Identifier{o.Publication}.Sanitize(),
			"DROP SCHEMA IF EXISTS quorate_fence CASCADE", // including the triggers on user tables
			"DROP SCHEMA IF EXISTS " + SlotSchema + " CASCADE",
			"DROP SCHEMA IF EXISTS quorate CASCADE",
			"DROP FUNCTION IF EXISTS pg_catalog.quorate_number_types()",
		} {
			if _, err := tx.Exec(ctx, drop); err != nil {
				return fmt.Errorf("%s: %w", drop, err)
			}
		}
		return nil
	})
}

// slotFreeWithin is how long the server may take to notice that a sidecar was killed.
const slotFreeWithin = 2 * time.Second

// awaitNoSidecar returns an error if a sidecar uses one of its replication slots.
func awaitNoSidecar(ctx context.Context, conn *pgx.Conn) error {
	for until := time.Now().Add(slotFreeWithin); ; {
		var slot string
		var pid int
		err := conn.QueryRow(ctx, `SELECT slot_name, active_pid FROM pg_replication_slots
			WHERE slot_name LIKE 'quorate%' AND database = current_database() AND active_pid IS NOT NULL LIMIT 1`).Scan(&slot, &pid)
		switch {
		case errors.Is(err, pgx.ErrNoRows):
			return nil
		case err != nil:
			return fmt.Errorf("list replication slots: %w", err)
		case time.Now().After(until):
			return fmt.Errorf("nothing was changed, because the sidecar still runs: stop it first (process %d of the server sends to it, from replication slot %s)", pid, slot)
		}
		if err := sleep(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
}

// restoreLimit restores the operator's connection limit of the database, and the rights
// of the sidecar's role, in case a sidecar was killed before it could do so.
func restoreLimit(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, `DO $$ DECLARE was text := current_setting('`+LimitSetting+`', true); BEGIN
		IF current_setting('`+LentSetting+`', true) = 'on' THEN
			EXECUTE format('ALTER ROLE %I NOSUPERUSER', session_user);
			EXECUTE format('ALTER DATABASE %I RESET `+LentSetting+`', current_database());
		END IF;
		IF was <> '' THEN
			EXECUTE format('ALTER DATABASE %I CONNECTION LIMIT %s', current_database(), was::int);
			EXECUTE format('ALTER DATABASE %I RESET `+LimitSetting+`', current_database());
		END IF; END $$`)
	if err != nil {
		return fmt.Errorf("restore the connection limit: %w", err)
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

// alterSystem changes a setting with ALTER SYSTEM, and records that.
func alterSystem(ctx context.Context, conn *pgx.Conn, name, value string) error {
	if err := commitLocally(ctx, conn, "INSERT INTO quorate.system_setting VALUES ($1) ON CONFLICT DO NOTHING", name); err != nil {
		return fmt.Errorf("note the setting of %s: %w", name, err)
	}
	if _, err := conn.Exec(ctx, "ALTER SYSTEM SET "+name+" = "+quoteLiteral(value)); err != nil {
		return fmt.Errorf("alter system set %s: %w", name, err)
	}
	return reload(ctx, conn)
}

func resetSystem(ctx context.Context, conn *pgx.Conn, name string) error {
	if _, err := conn.Exec(ctx, "ALTER SYSTEM RESET "+name); err != nil {
		return fmt.Errorf("alter system reset %s: %w", name, err)
	}
	if err := reload(ctx, conn); err != nil {
		return err
	}
	if err := commitLocally(ctx, conn, "DELETE FROM quorate.system_setting WHERE name = $1", name); err != nil {
		return fmt.Errorf("forget the setting of %s: %w", name, err)
	}
	return nil
}

func resetSystemSettings(ctx context.Context, conn *pgx.Conn) error {
	var exists bool
	if err := conn.QueryRow(ctx, "SELECT to_regclass('quorate.system_setting') IS NOT NULL").Scan(&exists); err != nil || !exists {
		return err
	}
	rows, err := conn.Query(ctx, "SELECT name FROM quorate.system_setting")
	if err != nil {
		return fmt.Errorf("list the settings made: %w", err)
	}
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return fmt.Errorf("list the settings made: %w", err)
	}
	for _, name := range names {
		if err := resetSystem(ctx, conn, name); err != nil {
			return err
		}
	}
	return nil
}

// releaseCommits makes commits wait for no sidecar any more, whichever database
// recorded the setting: one that was seeded to replace another finds the setting made,
// and has no record of it.
func releaseCommits(ctx context.Context, conn *pgx.Conn) error {
	var names string
	if err := conn.QueryRow(ctx, "SELECT current_setting('synchronous_standby_names')").Scan(&names); err != nil {
		return fmt.Errorf("read synchronous_standby_names: %w", err)
	}
	if !strings.HasPrefix(strings.Trim(names, `"`), ApplicationName) {
		return nil
	}
	if _, err := conn.Exec(ctx, "ALTER SYSTEM RESET synchronous_standby_names"); err != nil {
		return fmt.Errorf("alter system reset synchronous_standby_names: %w", err)
	}
	return reload(ctx, conn)
}

func quoteLiteral(s string) string {
	if strings.Contains(s, `\`) {
		return "E" + strconv.Quote(s) // not reached by the values used here
	}
	return "'" + strings.ReplaceAll(s, "'", "''") + "'"
}
