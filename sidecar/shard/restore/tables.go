package restore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/pgsession"
	"quorate/sidecar/shard/shardlog"
)

// When only some tables are wanted, the others of the image get no rows, neither from it nor from
// the log. They are known by their oids, so they stay left out whatever they are renamed to.
// Tables that are created later get all their rows. If a wanted name belongs to a table that was
// left out in the end, or a schema change looks into one, the restore starts over with all tables.

const stepOmitted = "omitted"

var errOtherRows = errors.New("a table that is asked for needs the rows of one that was left out")

// namedTables defines named, the tables in $1, and wanted: these and all that they are linked to by
// inheritance or partitioning, through which their rows may go.
const namedTables = `WITH RECURSIVE named AS (
	SELECT c.oid, t.name FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, unnest($1::text[]) t (name)
	 WHERE c.relkind IN ('r', 'p', 'm') AND t.name IN (n.nspname || '.' || c.relname, format('%I.%I', n.nspname, c.relname), format('"%s"."%s"', replace(n.nspname, '"', '""'), replace(c.relname, '"', '""')))),
wanted AS (
	SELECT oid FROM named UNION
	SELECT CASE w.oid WHEN i.inhparent THEN i.inhrelid ELSE i.inhparent END FROM wanted w JOIN pg_inherits i ON w.oid IN (i.inhparent, i.inhrelid)) `

func qualifiedAll(tables []string) []string {
	names := make([]string, len(tables))
	for i, t := range tables {
		names[i] = qualified(t)
	}
	return names
}

// omit decides which tables of the image get no rows. Those of extensions, such as spatial_ref_sys,
// get theirs, because functions read them.
func (l *Loaded) omit(ctx context.Context, conn *pgx.Conn) (map[string]bool, error) {
	rows, _ := conn.Query(ctx, namedTables+`SELECT c.oid, n.nspname::text, c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		WHERE c.oid >= 16384 AND c.relkind IN ('r', 'p', 'm') AND n.nspname <> 'quorate' AND c.oid NOT IN (SELECT oid FROM wanted)
		  AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e')`, qualifiedAll(l.cfg.Tables))
	names := make(map[string]bool)
	var oids []uint32
	var oid uint32
	var schema, name string
	_, err := pgx.ForEachRow(rows, []any{&oid, &schema, &name}, func() error {
		names[pgx.Identifier{schema, name}.Sanitize()], oids = true, append(oids, oid)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list the tables that are not asked for: %w", err)
	}
	return names, remember(ctx, conn, stepOmitted, oids)
}

// withoutOmitted returns a handler of schema changes that fails with errOtherRows if a command alters
// a table with rows and reads one that is left out: the default of a new column may look a value up
// there. Scans are counted because, unlike locks, they outlast an exception that a function catches.
func (l *Loaded) withoutOmitted(ddl shardlog.ReplayHandler) shardlog.ReplayHandler {
	if len(l.omitted) == 0 {
		return ddl
	}
	const scans = `(SELECT sum(pg_catalog.pg_stat_get_xact_numscans(oid))::int8 FROM (
		SELECT pg_catalog.unnest($1::oid[]) UNION ALL SELECT indexrelid FROM pg_catalog.pg_index WHERE indrelid = ANY ($1::oid[])) omitted (oid))`
	return func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		if d, err := catalog.DecodeDDL(content); err != nil || d.Tag != "ALTER TABLE" {
			return ddl(ctx, conn, content)
		}
		var before int64
		if err := conn.QueryRow(ctx, "SELECT "+scans+" FROM pg_catalog.set_config('track_counts', 'on', true)", l.omitted).Scan(&before); err != nil {
			return fmt.Errorf("count the scans of the tables that are left out: %w", err)
		}
		if err := ddl(ctx, conn, content); err != nil {
			return err
		}
		var needed bool
		err := conn.QueryRow(ctx, "SELECT "+scans+` <> $2 AND EXISTS (SELECT FROM pg_catalog.pg_locks k JOIN pg_catalog.pg_class c ON c.oid = k.relation
			WHERE k.pid = pg_catalog.pg_backend_pid() AND k.mode = 'AccessExclusiveLock' AND c.relkind = 'r' AND c.oid <> ALL ($1::oid[])
			  AND pg_catalog.pg_relation_size(k.relation) > 0)`, l.omitted, before).Scan(&needed)
		if err == nil && needed {
			return errOtherRows
		}
		return err
	}
}

// checkTables returns an error unless the tables that are asked for exist, with all their rows.
func (l *Loaded) checkTables(ctx context.Context, tables []string) error {
	if len(tables) == 0 {
		return nil
	}
	conn, err := l.Connect(ctx)
	if err != nil {
		return err
	}
	defer pgsession.Close(conn)
	var missing []string
	var wanted []uint32
	err = conn.QueryRow(ctx, namedTables+"SELECT ARRAY(SELECT unnest($1::text[]) EXCEPT SELECT name FROM named), ARRAY(SELECT oid FROM wanted)", qualifiedAll(tables)).Scan(&missing, &wanted)
	switch {
	case err != nil:
		return fmt.Errorf("look for the tables that are asked for: %w", err)
	case len(missing) > 0:
		return fmt.Errorf("there is no table %s at the target: name it as SCHEMA.TABLE, as it was called then", missing[0])
	case slices.ContainsFunc(wanted, func(oid uint32) bool { return slices.Contains(l.omitted, oid) }):
		return errOtherRows
	}
	return nil
}

// emptyOmitted removes what schema changes have put into tables that are left out, because later
// changes of these rows were not applied.
func (l *Loaded) emptyOmitted(ctx context.Context, conn *pgx.Conn) error {
	_, err := execEach(ctx, conn, `SELECT format(CASE relkind WHEN 'm' THEN 'REFRESH MATERIALIZED VIEW %s WITH NO DATA' ELSE 'DELETE FROM ONLY %s' END, oid::regclass)
		FROM pg_class WHERE oid = ANY ($1::oid[]) AND (relkind = 'm' OR relkind = 'r' AND pg_relation_size(oid) > 0)`, l.omitted)
	return err
}
