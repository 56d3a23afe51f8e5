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
	err := tx.QueryRow(ctx, `SELECT puballtables AND NOT EXISTS (SELECT FROM pg_publication_rel exception WHERE exception.prpubid = p.oid),
		pubinsert AND pubupdate AND pubdelete AND pubtruncate AND NOT pubviaroot FROM pg_publication p WHERE pubname = $1`, name).Scan(&all, &complete)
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

// withOwnTablesHidden calls create, which may create and fill tables of schema quorate. It keeps the changes of
// all these tables from the subscribers of publications for all tables, which lack them and would stop. Logical
// decoding passes over a table that is marked as the transient copy of another one. Until the new tables have that
// mark, the publications are for no tables, as only this transaction sees. A database without such a publication
// stays as it is.
func withOwnTablesHidden(ctx context.Context, tx pgx.Tx, ours string, create func() error) error {
	var others []uint32
	var writes bool
	err := tx.QueryRow(ctx, "SELECT ARRAY(SELECT oid FROM pg_publication WHERE puballtables AND pubname <> $1), current_setting('transaction_read_only') = 'off'", ours).Scan(&others, &writes)
	if err != nil {
		return fmt.Errorf("look for publications of all tables: %w", err)
	}
	if len(others) == 0 {
		return create()
	}
	publish := func(all bool) error {
		if !writes {
			return nil
		}
		if _, err := tx.Exec(ctx, "UPDATE pg_publication SET puballtables = $2 WHERE oid = ANY ($1)", others, all); err != nil {
			return fmt.Errorf("switch the publications of all tables: %w", err)
		}
		return nil
	}
	if err := publish(false); err != nil {
		return err
	}
	if err := create(); err != nil {
		return err
	}
	const shown = `SELECT r.oid FROM pg_class c JOIN pg_class r ON r.oid IN (c.oid, c.reltoastrelid)
		WHERE c.relnamespace = 'quorate'::regnamespace AND c.relkind = 'r' AND c.relpersistence = 'p' AND r.relrewrite = 0`
	if err := execIf(ctx, tx, shown, "UPDATE pg_class SET relrewrite = oid WHERE oid IN ("+shown+")"); err != nil {
		return fmt.Errorf("keep schema %s from the subscribers of all tables: %w", Schema, err)
	}
	return publish(true)
}
