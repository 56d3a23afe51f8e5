package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/tick"
)

const (
	removeWithin = time.Minute            // how long each step waits for other sessions
	removeLock   = 300 * time.Millisecond // how long it waits for one lock, behind which others may queue
	removeAgain  = 200 * time.Millisecond // the pause in which those go on
	removeTables = 500                    // in a transaction, which holds a lock on each
)

// ErrRemnants says that the database takes writes as one without Quorate, but still has some of its objects.
var ErrRemnants = errors.New("the database takes writes, but still has objects of Quorate")

// Remove is the part of Uninstall that concerns this database alone. It takes no lock on a table of the
// application that stops readers or writers, unless the table uses an object of schema quorate or has
// the index of an unfinished build ahead. It can be repeated after any interruption.
func Remove(ctx context.Context, conn *pgx.Conn, o UninstallOptions) error {
	if err := disarm(ctx, conn, o); err != nil {
		return err
	}
	return removeRemnants(ctx, conn)
}

// disarm makes the database behave as one without Quorate, in one transaction that locks no table.
func disarm(ctx context.Context, conn *pgx.Conn, o UninstallOptions) error {
	publication := cmp.Or(o.Publication, DefaultPublication)
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		if err := dropEventTriggers(ctx, tx); err != nil {
			return err
		}
		if err := showToDumps(ctx, tx); err != nil {
			return err
		}
		if err := releasePublication(ctx, tx, publication); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, "DROP PUBLICATION IF EXISTS "+pgx.Identifier{publication}.Sanitize()); err != nil {
			return fmt.Errorf("drop publication %s: %w", publication, err)
		}
		if _, err := tx.Exec(ctx, letAllPass); err != nil {
			return fmt.Errorf("open the fence for good: %w", err)
		}
		if _, err := tx.Exec(ctx, unguardEnums); err != nil {
			return fmt.Errorf("remove the trigger of pg_enum: %w", err)
		}
		if _, err := tx.Exec(ctx, forHiddenIndexes("retire_hidden")); err != nil {
			return fmt.Errorf("take the indexes of unfinished builds out of use: %w", err)
		}
		return nil
	})
}

// unguardEnums undoes quorate.guard_enums. DROP TRIGGER refuses a catalog.
const unguardEnums = `WITH gone AS (DELETE FROM pg_trigger t WHERE t.tgrelid = 'pg_enum'::regclass AND t.tgname = 'quorate_refuse' RETURNING t.oid, t.tgrelid),
	free AS (DELETE FROM pg_depend d USING gone g WHERE d.classid = 'pg_trigger'::regclass AND d.objid = g.oid)
	UPDATE pg_class c SET relhastriggers = false FROM gone g WHERE c.oid = g.tgrelid`

// forHiddenIndexes calls a function of ahead.sql, if the database has it, for the indexes that a stopped sidecar was building.
func forHiddenIndexes(function string) string {
	return fmt.Sprintf("DO $$ BEGIN IF to_regprocedure('quorate.%s(text[])') IS NOT NULL THEN PERFORM quorate.%[1]s('{}'); END IF; END $$", function)
}

// letAllPass removes the wrappers of built-in functions, and empties the functions behind all fences.
const letAllPass = `DO $$ DECLARE
    fence regprocedure;
BEGIN
    IF to_regprocedure('quorate.allow_large_objects()') IS NOT NULL THEN
        PERFORM quorate.allow_large_objects();
    END IF;
    FOR fence IN SELECT p.oid FROM pg_proc p WHERE p.pronamespace = to_regnamespace('quorate_fence') AND p.prorettype = 'trigger'::regtype LOOP
        EXECUTE format('CREATE OR REPLACE FUNCTION %s RETURNS trigger LANGUAGE plpgsql AS %L', fence,
                       'BEGIN IF TG_OP OPERATOR(pg_catalog.=) ''DELETE'' THEN RETURN OLD; END IF; RETURN NEW; END');
    END LOOP;
END $$`

// removeRemnants drops what disarm has left without effect.
func removeRemnants(ctx context.Context, conn *pgx.Conn) error {
	for _, step := range []func(context.Context, *pgx.Conn) error{unfenceAll, awaitFormerWriters, dropSchemas, showSessionsAgain} {
		if err := step(ctx, conn); err != nil {
			return fmt.Errorf("%w: %w", ErrRemnants, err)
		}
	}
	return nil
}

// persist repeats an attempt until nothing is in its way, for removeWithin at most.
func persist(ctx context.Context, attempt func() (obstacle string, err error)) error {
	for until := time.Now().Add(removeWithin); ; {
		obstacle, err := attempt()
		if err != nil || obstacle == "" {
			return err
		}
		if time.Now().After(until) {
			return errors.New(obstacle)
		}
		if err := tick.Sleep(ctx, removeAgain); err != nil {
			return err
		}
	}
}

// fenceTriggers selects our triggers on the application's tables.
const fenceTriggers = `FROM pg_catalog.pg_trigger t JOIN pg_catalog.pg_proc p ON p.oid = t.tgfoid JOIN pg_catalog.pg_class c ON c.oid = t.tgrelid
	WHERE p.pronamespace = pg_catalog.to_regnamespace('quorate_fence') AND c.relpersistence <> 't' AND c.relkind IN ('r', 'p')
	  AND c.relnamespace IS DISTINCT FROM pg_catalog.to_regnamespace('quorate')`

// unfenceSome undoes quorate.protect and quorate.identify in those of some tables whose lock it gets.
// DROP TRIGGER would wait for readers, and stop all others meanwhile. This lock keeps out only VACUUM
// and schema changes, which write the same rows. Waiting for deadlock_timeout cancels autovacuum.
const unfenceSome = `DO $$ DECLARE
    relation regclass;
    ours     oid[];
    marked   boolean;
BEGIN
    SET LOCAL lock_timeout = %[1]d;
    SET LOCAL deadlock_timeout = 50;
    FOR relation IN SELECT c.oid FROM pg_class c WHERE c.oid = ANY ('{%[2]s}'::oid[]) LOOP
        BEGIN
            EXECUTE format('LOCK TABLE ONLY %%s IN SHARE UPDATE EXCLUSIVE MODE %[3]s', relation);
        EXCEPTION WHEN lock_not_available OR deadlock_detected OR undefined_table OR syntax_error THEN -- a dropped table shows as a number
            CONTINUE;
        END;
        SELECT array_agg(t.oid), bool_or(t.tgname = 'quorate_fence' AND t.tgisinternal AND t.tginitdeferred) INTO ours, marked ` + fenceTriggers + ` AND t.tgrelid = relation;
        DELETE FROM pg_depend d WHERE d.classid = 'pg_trigger'::regclass AND d.objid = ANY (ours);
        DELETE FROM pg_trigger t WHERE t.oid = ANY (ours);
        -- Writing this row makes every session reload the table's triggers.
        UPDATE pg_class c SET relreplident = CASE WHEN marked AND c.relreplident = 'f' THEN 'd' ELSE c.relreplident END WHERE c.oid = relation;
    END LOOP;
END $$`

// unfenceAll first takes the tables that nobody has locked, many at a time, and then the others one by one.
func unfenceAll(ctx context.Context, conn *pgx.Conn) error {
	most, wait := removeTables, "NOWAIT"
	return persist(ctx, func() (string, error) {
		tables, err := fenced(ctx, conn)
		if err != nil {
			return "", err
		}
		for some := range slices.Chunk(tables, most) {
			if err := bookkeeping(ctx, conn, func(tx pgx.Tx) error {
				_, err := tx.Exec(ctx, fmt.Sprintf(unfenceSome, removeLock.Milliseconds(), strings.Join(some, ","), wait))
				return err
			}); err != nil {
				return "", fmt.Errorf("take the fence off the tables: %w", err)
			}
		}
		most, wait = 1, ""
		var obstacle string
		err = conn.QueryRow(ctx, "SELECT coalesce('a VACUUM or a schema change keeps a lock on table ' || min(t.tgrelid::regclass::text), '') "+fenceTriggers).Scan(&obstacle)
		return obstacle, err
	})
}

// fenced returns the oids of the tables with a fence.
func fenced(ctx context.Context, conn *pgx.Conn) (tables []string, err error) {
	if err := conn.QueryRow(ctx, "SELECT ARRAY(SELECT DISTINCT t.tgrelid::text "+fenceTriggers+")").Scan(&tables); err != nil {
		return nil, fmt.Errorf("list the tables with a fence: %w", err)
	}
	return tables, nil
}

// awaitFormerWriters waits for the transactions that had a table open while it had its fence. They may
// not have noticed that it is gone, and would fail without its function.
func awaitFormerWriters(ctx context.Context, conn *pgx.Conn) error {
	var writers []string // nil: all
	return persist(ctx, func() (string, error) {
		var pid int32
		err := conn.QueryRow(ctx, `SELECT coalesce(array_agg(DISTINCT l.virtualtransaction), '{}'), coalesce(min(l.pid), 0) FROM pg_catalog.pg_locks l
			WHERE l.mode = 'RowExclusiveLock' AND l.granted AND l.relation >= 16384 AND l.pid <> pg_catalog.pg_backend_pid()
			  AND l.database = (SELECT d.oid FROM pg_catalog.pg_database d WHERE d.datname = pg_catalog.current_database())
			  AND l.pid IN (SELECT a.pid FROM pg_catalog.pg_stat_activity a WHERE a.backend_type <> 'autovacuum worker')
			  AND pg_catalog.to_regnamespace('quorate_fence') IS NOT NULL AND ($1::text[] IS NULL OR l.virtualtransaction = ANY ($1))`, writers).Scan(&writers, &pid)
		if err != nil || len(writers) == 0 {
			return "", err
		}
		return fmt.Sprintf("the transaction of session %d has written, and does not end", pid), nil
	})
}

func dropSchemas(ctx context.Context, conn *pgx.Conn) error {
	return persist(ctx, func() (string, error) {
		err := bookkeeping(ctx, conn, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, fmt.Sprintf(`SET LOCAL lock_timeout = %d; SET LOCAL deadlock_timeout = 50; %s; DROP SCHEMA IF EXISTS quorate_fence, %s, quorate CASCADE;
				DROP FUNCTION IF EXISTS pg_catalog.quorate_number_types()`, removeLock.Milliseconds(), forHiddenIndexes("drop_hidden"), SlotSchema))
			return err
		})
		if pg, ok := errors.AsType[*pgconn.PgError](err); ok && (pg.Code == "55P03" || pg.Code == "40P01") {
			return "a transaction that uses schema quorate, or a table with an index quorate_ahead_…, does not end", nil
		}
		if err != nil {
			return "", fmt.Errorf("drop the schemas: %w", err)
		}
		return "", nil
	})
}

// RemoveIfInstalled is Remove for a database that may be plain already.
func RemoveIfInstalled(ctx context.Context, conn *pgx.Conn) error {
	if _, err := ReadIdentity(ctx, conn); errors.Is(err, ErrNotInstalled) {
		return nil
	}
	return Remove(ctx, conn, UninstallOptions{})
}
