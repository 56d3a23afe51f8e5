package catalog

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/globals"
	"quorate/replication/ownname"
	"quorate/replication/pgsession"
)

// Some databases of a server are local. COMMITs there are released by
// confirmations that concern the replicated ones, so a permanent table there would promise
// what nobody keeps. The guard, in each of them, refuses such tables, and sequences and large objects. It is in the templates
// too, so new databases begin with it. A table that is there all the same is closed to writes.
// Scratch databases are exempt.

//go:embed guard.sql
var guardSQL string

// guardVersion tells guards of other versions from this one.
var guardVersion = func() string {
	digest := sha256.Sum256([]byte(guardSQL))
	return hex.EncodeToString(digest[:8])
}()

// guardWithin bounds the work in one database.
const guardWithin = 15 * time.Second

// permanentTables are those that the guard refuses.
const permanentTables = ` FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
	WHERE c.relkind IN ('r', 'p', 'm') AND c.relpersistence = 'p' AND n.nspname NOT IN ('pg_catalog', 'information_schema')`

// openTables are those that take writes. The event trigger keeps materialized views as they are.
const openTables = permanentTables + ` AND c.relkind <> 'm'
	AND NOT EXISTS (SELECT FROM pg_trigger t WHERE t.tgrelid = c.oid AND t.tgname = 'quorate_guard' AND t.tgenabled = 'A')`

// closeTables puts a trigger on them. It is marked internal, so that no dump contains it.
const closeTables = `DO $$ DECLARE t regclass; BEGIN
	FOR t IN SELECT c.oid` + openTables + ` LOOP
		EXECUTE format('DROP TRIGGER IF EXISTS quorate_guard ON %s', t);
		EXECUTE format('CREATE TRIGGER quorate_guard BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON %s EXECUTE FUNCTION pg_catalog.quorate_guard_writes()', t);
		EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER quorate_guard', t);
	END LOOP;
	UPDATE pg_trigger SET tgisinternal = true WHERE tgname = 'quorate_guard' AND NOT tgisinternal; END $$`

// guardFunctions finds a guard, or what is left of one.
const guardFunctions = `SELECT FROM pg_proc WHERE proname IN ('quorate_guard', 'quorate_guard_writes') AND pronamespace = 'pg_catalog'::regnamespace`

// dropGuard takes it out of a database. A wrapper that an object of the application calls stays. It does nothing once
// Quorate has left the server, and an installation replaces it.
const dropGuard = `DO $$ DECLARE f record; BEGIN
		FOR f IN SELECT w.oid AS wrapper, w.proname, w.proacl, o.oid FROM pg_proc w JOIN pg_proc o ON o.proname = ('quorate_' || w.proname)::name AND o.oid < 16320
			WHERE w.oid BETWEEN 16320 AND 16383 AND starts_with(w.prosrc, '-- guard')
			  AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = w.oid) LOOP
			UPDATE pg_shdepend SET objid = f.oid WHERE classid = 'pg_proc'::regclass AND objid = f.wrapper AND deptype = 'a'
				AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database());
			EXECUTE format('DROP FUNCTION %s', f.wrapper::regprocedure);
			UPDATE pg_proc SET proname = f.proname, proacl = f.proacl WHERE oid = f.oid;
		END LOOP; END $$;
	DELETE FROM pg_depend d USING pg_event_trigger e
		WHERE d.classid = 'pg_event_trigger'::regclass AND d.objid = e.oid AND d.deptype = 'e' AND e.evtname IN ('quorate_guard', 'quorate_guard_rewrite');
	DROP FUNCTION IF EXISTS pg_catalog.quorate_guard(), pg_catalog.quorate_guard_writes() CASCADE`

// neighbour is what a database beside the replicated one has.
type neighbour struct {
	guarded   bool // by this version
	holds     bool // permanent tables
	open      bool // and some of them take writes
	scratch   bool // by its name, or because it is kept
	kept      bool // see Neighbour
	forgotten bool // see Neighbour
}

// Neighbour is a database beside the replicated one that holds tables, is kept, or could not be entered.
type Neighbour struct {
	Name      string
	Closed    bool  // its tables take no writes
	Forgotten bool  // it is a scratch database, and more than a day old
	Kept      bool  // it stays a scratch database, although no pattern matches its name any more
	Err       error // why it could not be entered
}

// Neighbours lists them, scratch databases only if they are forgotten or kept, and changes nothing.
func Neighbours(ctx context.Context, conn *pgx.Conn, replicated string, scratch Scratch) ([]Neighbour, error) {
	return listNeighbours(ctx, conn, replicated, false, nil, func(ctx context.Context, name string, _ bool, other *pgx.Conn) (neighbour, error) {
		found, err := look(ctx, other, name, replicated, scratch)
		if found.holds && err == nil && found.scratch && !found.kept {
			found.forgotten, err = isOld(ctx, other)
			found.holds = found.forgotten
		}
		return found, err
	})
}

func listNeighbours(ctx context.Context, conn *pgx.Conn, replicated string, templates bool, local []func(string) bool,
	visit func(ctx context.Context, name string, template bool, other *pgx.Conn) (neighbour, error)) (all []Neighbour, err error) {
	err = eachNeighbour(ctx, conn, replicated, templates, local, func(ctx context.Context, name string, template bool, other *pgx.Conn) error {
		found, err := visit(ctx, name, template, other)
		if (found.kept || found.holds && !template) && err == nil {
			all = append(all, Neighbour{Name: name, Closed: found.guarded && !found.open, Forgotten: found.forgotten, Kept: found.kept})
		}
		return err
	}, func(name string, err error) { all = append(all, Neighbour{Name: name, Err: err}) })
	return all, err
}

// GuardNeighbours puts the guard into all databases of the server but the replicated one,
// where it is missing, and closes the tables that it finds there to writes. It ends the
// sessions that are writing to them. It returns the neighbours whose names match no pattern of scratch,
// and waits for no confirmation of a commit. Templates are left out unless the caller asks for
// them: CREATE DATABASE waits for sessions with its template. So is a database for which local reports false,
// because it is about to be replicated.
func GuardNeighbours(ctx context.Context, conn *pgx.Conn, replicated string, scratch Scratch, templates bool, local ...func(name string) bool) ([]Neighbour, error) {
	return listNeighbours(ctx, conn, replicated, templates, local, func(ctx context.Context, name string, template bool, other *pgx.Conn) (neighbour, error) {
		if err := releaseStray(ctx, other, name); err != nil {
			return neighbour{}, err
		}
		found, err := guard(ctx, conn, other, name, replicated, scratch, template)
		found.holds = found.holds && !found.scratch
		return found, err
	})
}

// guard brings the guard of one database up to date. What a template or a scratch database holds
// is left as it is.
func guard(ctx context.Context, conn, other *pgx.Conn, name, replicated string, scratch Scratch, template bool) (neighbour, error) {
	found, err := look(ctx, other, name, replicated, scratch)
	if err != nil {
		return found, err
	}
	if !found.guarded {
		err := beside(ctx, other, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, "SELECT set_config('quorate.replicated', $1, true), set_config('quorate.guard', $2, true), set_config('quorate.scratch', $3, true)",
				replicated, guardVersion, scratch.expressionFor(name, found.kept)); err != nil {
				return err
			}
			_, err := tx.Exec(ctx, guardSQL)
			return err
		})
		if err != nil {
			return found, fmt.Errorf("install the guard: %w", err)
		}
		if found, err = look(ctx, other, name, replicated, scratch); err != nil { // a table may have been made meanwhile
			return found, err
		}
	}
	if found.scratch {
		return found, nil
	}
	if name == "postgres" { // scripts that drop a database run there
		if err := HideSessions(ctx, other); err != nil && !IsLocked(err) { // the next look tries again
			return found, err
		}
	}
	for _, inTheWay := range []string{"a.backend_xid IS NOT NULL", everyClient, ""} {
		if !found.open || template {
			break
		}
		err := beside(ctx, other, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, closeTables)
			return err
		})
		if IsLocked(err) && inTheWay != "" {
			if _, err := endSessions(ctx, conn, pgsession.ForLocalDatabase, name, inTheWay); err != nil {
				return found, fmt.Errorf("end the sessions that write: %w", err)
			}
			continue
		}
		if err != nil {
			return found, fmt.Errorf("close its tables to writes: %w", err)
		}
		found.open = false
	}
	return found, nil
}

// look finds out what a database has.
func look(ctx context.Context, conn *pgx.Conn, name, replicated string, scratch Scratch) (n neighbour, err error) {
	if n.scratch = scratch.Matches(name); !n.scratch && !AlwaysLocal(name, nil) {
		if n.kept, err = isExempt(ctx, conn); err != nil {
			return n, err
		}
		n.scratch = n.kept
	}
	err = conn.QueryRow(ctx, `SELECT (SELECT count(*) = 2 FROM pg_event_trigger e JOIN pg_proc p ON p.oid = e.evtfoid
			WHERE e.evtname IN ('quorate_guard', 'quorate_guard_rewrite') AND e.evtenabled = 'A' AND p.proconfig @> $1),
		EXISTS (SELECT`+permanentTables+`), EXISTS (SELECT`+openTables+`)`, []string{"quorate.replicated=" + replicated, "quorate.guard=" + guardVersion, "quorate.scratch=" + scratch.expressionFor(name, n.kept)}).Scan(&n.guarded, &n.holds, &n.open)
	return n, err
}

// beside runs f in a transaction that waits for no confirmation, and not for long for a lock.
func beside(ctx context.Context, other *pgx.Conn, f func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, other, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, `SET LOCAL synchronous_commit = local; SET LOCAL session_replication_role = replica; SET LOCAL lock_timeout = '2s';
			SET LOCAL client_min_messages = warning; SET LOCAL search_path = pg_catalog, pg_temp; SET TRANSACTION READ WRITE`); err != nil {
			return err
		}
		return f(tx)
	})
}

// releaseNeighbours takes the guard out of all databases. It leaves out those that cannot be
// entered: there it does nothing once Quorate has left the server.
func releaseNeighbours(ctx context.Context, conn *pgx.Conn) error {
	var failed []error
	err := eachNeighbour(ctx, conn, conn.Config().Database, true, nil, func(ctx context.Context, name string, _ bool, other *pgx.Conn) error {
		if err := beside(ctx, other, func(tx pgx.Tx) error { _, err := tx.Exec(ctx, dropGuard); return err }); err != nil {
			failed = append(failed, fmt.Errorf("remove the guard from database %s: %w", name, err))
		} else if err := showSessionsAgain(ctx, other); err != nil {
			failed = append(failed, fmt.Errorf("restore pg_stat_activity in database %s: %w", name, err))
		}
		return nil
	}, func(string, error) {})
	return errors.Join(append(failed, err)...)
}

// eachNeighbour runs f in a short session with each database of the server that accepts
// connections, but not with the replicated ones and those that replace them while the region is
// seeded. failed receives the errors, except those with templates.
func eachNeighbour(ctx context.Context, conn *pgx.Conn, replicated string, templates bool, local []func(string) bool,
	f func(ctx context.Context, name string, template bool, other *pgx.Conn) error, failed func(name string, err error)) error {
	rows, err := conn.Query(ctx, `SELECT d.datname, d.datistemplate FROM pg_database d WHERE d.datallowconn AND ($2 OR NOT d.datistemplate)
		AND d.datname <> ALL (ARRAY[$1::text, $1 || '_quorate_seed', $1 || '_quorate_old', $1 || '_quorate_try'])
		AND (d.oid NOT IN (`+globals.FurtherOIDs+`) AND d.datname !~ '`+ownname.LoadingDatabase+`' AND d.datname <> '`+OldPrefix+`' || d.oid OR starts_with(d.datname, '`+StrayPrefix+`')) ORDER BY 1`, replicated, templates)
	if err != nil {
		return err
	}
	type database struct {
		Name     string
		Template bool
	}
	databases, err := pgx.CollectRows(rows, pgx.RowToStructByPos[database])
	if err != nil {
		return err
	}
	for _, d := range databases {
		if slices.ContainsFunc(local, func(is func(string) bool) bool { return !is(d.Name) }) {
			continue
		}
		err := elsewhere(ctx, conn, d.Name, func(ctx context.Context, other *pgx.Conn) error { return f(ctx, d.Name, d.Template, other) })
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.Code == "3D000" {
			continue // it was dropped meanwhile
		}
		if err != nil && !d.Template { // a template's copies are looked at
			failed(d.Name, err)
		}
	}
	return nil
}

// elsewhere runs f in a session with another database of conn's server.
func elsewhere(ctx context.Context, conn *pgx.Conn, database string, f func(context.Context, *pgx.Conn) error) error {
	ctx, cancel := context.WithTimeout(ctx, guardWithin)
	defer cancel()
	other, err := pgsession.ConnectBeside(ctx, conn, database)
	if err != nil {
		return err
	}
	defer pgsession.Close(other)
	return f(ctx, other)
}
