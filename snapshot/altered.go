package snapshot

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/snapshot/snapshotpb"
)

// A snapshot does not protect against schema changes. A statement finds tables, columns and enum
// labels by their present names, and a table that was emptied or rewritten looks empty in every
// older snapshot. Only a protected image holds schema changes back, and not all of them, so
// what was read is checked. In these checks the rows of the catalogs are the snapshot's,
// and functions answer for the present.

// checkTables returns an error unless tables have the files and names that they had in the
// snapshot. It speaks for a read only while the lock of that read is held.
func checkTables(ctx context.Context, conn *pgx.Conn, tables ...*snapshotpb.Name) error {
	schemas, names := make([]string, len(tables)), make([]string, len(tables))
	for i, t := range tables {
		schemas[i], names[i] = t.Schema, t.Name
	}
	var changed string
	err := conn.QueryRow(ctx, `SELECT format('%I.%I', n.nspname, c.relname) FROM unnest($1::text[], $2::text[]) t (schema, name)
		  JOIN pg_namespace n ON n.nspname = t.schema::name JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = t.name::name
		 WHERE pg_relation_filenode(c.oid) IS DISTINCT FROM nullif(c.relfilenode, 0)
		    OR (pg_identify_object_as_address(c.tableoid, c.oid, 0)).object_names IS DISTINCT FROM ARRAY[t.schema, t.name]
		    OR EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
		                  AND (pg_identify_object_as_address(c.tableoid, c.oid, a.attnum)).object_names[3] IS DISTINCT FROM a.attname::text)
		 LIMIT 1`, schemas, names).Scan(&changed)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("compare tables with those of the snapshot: %w", err)
	}
	return fmt.Errorf("table %s was emptied, rewritten or altered since the snapshot was taken: try again", changed)
}

// checkIndexes refuses the image if an index was dropped or renamed since the snapshot.
// The server gives pg_dump the definitions of indexes as they are when it asks: the schema
// would lack that index, or have it under a name that the log gives it later.
func (img *image) checkIndexes(ctx context.Context) error {
	conn, err := img.conn(ctx)
	if err != nil {
		return err
	}
	var changed string
	// The cast reads the current name.
	err = conn.QueryRow(ctx, `SELECT format('%I.%I', n.nspname, c.relname) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		WHERE c.relkind IN ('i', 'I') AND c.relpersistence <> 't' AND `+userSchema+` AND c.oid::regclass::text <> format('%I.%I', n.nspname, c.relname) LIMIT 1`).Scan(&changed)
	if errors.Is(err, pgx.ErrNoRows) {
		img.put(conn)
		return nil
	}
	pgsession.Close(conn)
	if err != nil {
		return fmt.Errorf("compare indexes with those of the snapshot: %w", err)
	}
	return fmt.Errorf("index %s was changed since the snapshot was taken: try again", changed)
}

// typeForm is how an enum label, or the values of a composite type, are written.
type typeForm struct{ typ, form string }

// readTypeForms returns those of the connection's snapshot, by keys that no command changes.
func readTypeForms(ctx context.Context, conn *pgx.Conn) (map[string]typeForm, error) {
	rows, _ := conn.Query(ctx, `SELECT f.key, format('%I.%I', n.nspname, y.typname), f.form FROM pg_type y JOIN pg_namespace n ON n.oid = y.typnamespace, LATERAL (
		SELECT 'label ' || e.oid, e.enumlabel::text FROM pg_enum e WHERE e.enumtypid = y.oid UNION ALL
		SELECT 'row ' || y.oid, ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = y.typrelid AND attnum > 0 AND NOT attisdropped ORDER BY 1)::text WHERE y.typtype = 'c') f (key, form)
		WHERE y.typtype IN ('e', 'c') AND `+userSchema+` AND EXISTS (SELECT FROM pg_depend d WHERE d.refclassid = y.tableoid AND d.refobjid IN (y.oid, y.typarray)
		  AND d.deptype = 'n' AND d.classid IN ('pg_class'::regclass, 'pg_type'::regclass))`)
	forms := make(map[string]typeForm)
	var key string
	var f typeForm
	if _, err := pgx.ForEachRow(rows, []any{&key, &f.typ, &f.form}, func() error { forms[key] = f; return nil }); err != nil {
		return nil, fmt.Errorf("list enums and composite types: %w", err)
	}
	return forms, nil
}

// checkTypes refuses the image if rows may have been written with other labels or attributes than
// its schema has. No lock on a table keeps these from changing.
func (img *image) checkTypes(ctx context.Context) error {
	if len(img.types) == 0 {
		return nil
	}
	conn, err := img.connect(ctx, pgx.ReadOnly)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	now, err := readTypeForms(ctx, conn)
	for key, is := range now {
		if was, had := img.types[key]; had && was.form != is.form {
			return fmt.Errorf("type %s was altered since the snapshot was taken: try again", was.typ)
		}
	}
	return err
}
