package catalog

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
)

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
	const missing = `SELECT 'pg_publication'::regclass, p.oid, 0, 'pg_extension'::regclass, x.oid, 0, 'e' FROM pg_publication p, pg_extension x
		WHERE p.pubname = $1 AND x.extname = 'plpgsql'
		  AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_publication'::regclass AND d.objid = p.oid AND d.deptype = 'e')`
	err := execIf(ctx, tx, missing, "INSERT INTO pg_depend (classid, objid, objsubid, refclassid, refobjid, refobjsubid, deptype) "+missing, name)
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

// hideOwnTables keeps the changes of schema quorate from the subscribers of publications for all tables, which
// lack these tables and would stop at them. Logical decoding passes over a table that is marked as the
// transient copy of another one. A database without such a publication stays as it is.
func hideOwnTables(ctx context.Context, tx pgx.Tx, ours string) error {
	const shown = `SELECT r.oid FROM pg_class c JOIN pg_class r ON r.oid IN (c.oid, c.reltoastrelid)
		WHERE c.relnamespace = 'quorate'::regnamespace AND c.relkind = 'r' AND c.relpersistence = 'p' AND r.relrewrite = 0
		  AND EXISTS (SELECT FROM pg_publication WHERE puballtables AND pubname <> $1)`
	if err := execIf(ctx, tx, shown, "UPDATE pg_class SET relrewrite = oid WHERE oid IN ("+shown+")", ours); err != nil {
		return fmt.Errorf("keep schema %s from the subscribers of all tables: %w", Schema, err)
	}
	return nil
}
