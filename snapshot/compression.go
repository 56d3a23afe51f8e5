package snapshot

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/indexmemory"
)

// Whether a long value fits into an index depends on how it is compressed, which each session
// that writes chooses with default_toast_compression. An image has the values uncompressed.

// isTooLarge reports whether err may say that an entry does not fit into an index.
func isTooLarge(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == "54000" && !indexmemory.Lacks(err) // program_limit_exceeded
}

// compressWith sets the method of compression until the transaction ends.
func compressWith(ctx context.Context, tx pgx.Tx, method string) error {
	_, err := tx.Exec(ctx, "SELECT set_config('default_toast_compression', $1, true)", method)
	return err
}

// rebuildIndex builds an index with either method, which applies to the values that the table
// does not hold compressed, such as those of expressions.
func rebuildIndex(ctx context.Context, conn *pgx.Conn, x index) (err error) {
	for _, method := range []string{"pglz", "lz4"} {
		err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			if err := compressWith(ctx, tx, method); err != nil {
				return fmt.Errorf("build index %s, which has an entry that is too large: %w", x.Name, err)
			}
			return buildIndex(ctx, tx.Conn(), x)
		})
		if !isTooLarge(err) {
			break
		}
	}
	return err
}

// recompress writes a table again, each value with the method that makes it smaller, and leaves
// its indexes empty. Judgement must be suspended. An UPDATE would not do, because an index is
// also built over the old versions of rows.
func recompress(ctx context.Context, tx pgx.Tx, oid uint32) error {
	// A value stays compressed as it is when it is copied. Passing it through an array
	// decompresses it, and calls no function of a user.
	var table string
	var names, plain, smaller []string
	err := tx.QueryRow(ctx, `SELECT $1::oid::regclass::text, array_agg(quote_ident(attname) ORDER BY attnum),
			array_agg(format(CASE WHEN attlen <> -1 THEN '%1$I' WHEN typarray = 0 THEN 'array_cat(%1$I, NULL)::%2$s' ELSE '(ARRAY[%1$I])[1]' END || ' AS c%3$s',
				attname, format_type(atttypid, atttypmod), attnum) ORDER BY attnum),
			array_agg(format('CASE WHEN pg_column_size(lz4.c%1$s) < pg_column_size(pglz.c%1$s) THEN lz4.c%1$s ELSE pglz.c%1$s END', attnum) ORDER BY attnum)
		FROM pg_attribute JOIN pg_type y ON y.oid = atttypid WHERE attrelid = $1::oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''`, oid).Scan(&table, &names, &plain, &smaller)
	if err != nil {
		return err
	}
	for _, method := range []string{"pglz", "lz4"} {
		if err := compressWith(ctx, tx, method); err != nil {
			return err
		}
		if _, err := tx.Exec(ctx, "CREATE TEMP TABLE "+method+" ON COMMIT DROP AS SELECT ctid AS place, "+strings.Join(plain, ", ")+" FROM ONLY "+table); err != nil {
			return err
		}
	}
	if _, err := tx.Exec(ctx, "TRUNCATE ONLY "+table); err != nil {
		return err
	}
	_, err = tx.Exec(ctx, "INSERT INTO "+table+" ("+strings.Join(names, ", ")+") OVERRIDING SYSTEM VALUE SELECT "+strings.Join(smaller, ", ")+
		" FROM pg_temp.pglz JOIN pg_temp.lz4 USING (place) ORDER BY place")
	return err
}

// fitIndexes builds indexes again after an entry of one did not fit. They are all of one table.
func (l *loader) fitIndexes(ctx context.Context, conn *pgx.Conn, judge *judgement, indexes []index) error {
	if err := judge.suspend(ctx); err != nil {
		return err
	}
	rewrite := func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, confineFunctions); err != nil { // the plans of its queries call them
			return err
		}
		if err := recompress(ctx, tx, indexes[0].Table); err != nil {
			return err
		}
		return releaseFunctions(ctx, tx.Conn())
	}
	if err := l.cfg.IndexMemory.Run(ctx, conn, func() error { return pgx.BeginFunc(ctx, conn, rewrite) }); err != nil {
		return fmt.Errorf("compress the table of index %s again, so that its values fit into its indexes: %w", indexes[0].Name, err)
	}
	if err := judge.resume(ctx); err != nil {
		return err
	}
	for _, x := range indexes {
		if err := l.cfg.IndexMemory.Run(ctx, conn, func() error { return rebuildIndex(ctx, conn, x) }); err != nil {
			return naming(x, err)
		}
	}
	return nil
}
