package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// hideFromDumps keeps both schemas out of every dump: see objects/dumps.sql.
// Their objects cannot be dropped until showToDumps.
func hideFromDumps(ctx context.Context, tx pgx.Tx) error {
	if _, err := tx.Exec(ctx, "SELECT quorate.hide_from_dumps()"); err != nil {
		return fmt.Errorf("keep schema %s out of dumps: %w", Schema, err)
	}
	return nil
}

// showToDumps undoes hideFromDumps. The database may have an earlier version of the schema, or none.
func showToDumps(ctx context.Context, tx pgx.Tx) error {
	_, err := tx.Exec(ctx, "DO $$ BEGIN IF to_regprocedure('quorate.show_to_dumps()') IS NOT NULL THEN PERFORM quorate.show_to_dumps(); END IF; END $$")
	if err != nil {
		return fmt.Errorf("release the objects of schema %s: %w", Schema, err)
	}
	return nil
}
