package snapshot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/snapshot/snapshotpb"
)

// tableShape is a table, with the properties that determine how its rows are read.
type tableShape struct {
	oid   uint32
	table *snapshotpb.Table
	pages int64
	types []uint32 // of the columns that are copied
	// selected: COPY can read the rows only through a query, as for materialized views
	// and generated columns.
	selected bool
	owner    string
	ordinary bool // the owner is no superuser
	// planned: the planner calls functions of the database, because it uses indexes and
	// statistics.
	planned bool
}

func (s *survey) tables(ctx context.Context) ([]partQuery, error) {
	shapes, err := s.shapes(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.forms(ctx, shapes); err != nil {
		return nil, err
	}
	var queries []partQuery
	var empty []*snapshotpb.Name
	for _, sh := range shapes {
		parts := s.add(sh)
		if queries = append(queries, parts...); len(parts) == 0 {
			empty = append(empty, sh.table.Name)
		}
	}
	if err := checkTables(ctx, s.conn, empty...); err != nil {
		return nil, err
	}
	large, err := s.largeObjects(ctx)
	return append(queries, large...), err
}

// add puts a table and its parts into the manifest, and returns their queries.
func (s *survey) add(sh tableShape) (queries []partQuery) {
	index := uint32(len(s.m.Tables))
	s.m.Tables = append(s.m.Tables, sh.table)
	if sh.table.Bytes == 0 && sh.pages == 0 {
		return nil // a table without pages has no rows in any snapshot of its file
	}
	parts := max(1, (sh.pages+s.cfg.partPages-1)/s.cfg.partPages)
	for n := range parts {
		s.m.Parts = append(s.m.Parts, &snapshotpb.Part{Table: index, BytesEstimate: sh.table.Bytes / uint64(parts)})
		queries = append(queries, partOf(sh, n, parts, s.cfg.partPages))
	}
	return queries
}

// usedOrigins is true of entry.OriginTable once it has had a row.
const usedOrigins = `n.nspname = '` + entry.LocalSchema + `' AND c.relname = '` + entry.OriginTable + `' AND pg_relation_size(c.oid) > 0`

// shapes lists everything with rows to copy. What was altered last comes first, so that a table
// which is emptied or refreshed again and again is read before the next time. A negative age is that of a long frozen row.
func (s *survey) shapes(ctx context.Context) ([]tableShape, error) {
	rows, err := s.conn.Query(ctx, `
		SELECT c.oid, n.nspname::text, c.relname::text, greatest(c.reltuples, 0)::int8, pg_table_size(c.oid), pg_relation_size(c.oid) / current_setting('block_size')::int,
		       EXISTS (SELECT FROM pg_depend d WHERE d.classid = 'pg_class'::regclass AND d.objid = c.oid AND d.deptype = 'e'), c.relkind = 'm',
		       c.relkind = 'm' OR EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated = 's'),
		       pg_get_userbyid(c.relowner)::text, NOT (SELECT r.rolsuper FROM pg_authid r WHERE r.oid = c.relowner),
		       EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND (indexprs IS NOT NULL OR indpred IS NOT NULL))
		       OR EXISTS (SELECT FROM pg_statistic_ext WHERE stxrelid = c.oid AND stxexprs IS NOT NULL),
		       ARRAY (SELECT a.attname::text FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated <> 'v' ORDER BY a.attnum),
		       ARRAY (SELECT a.atttypid FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated <> 'v' ORDER BY a.attnum)
		  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		 WHERE c.relkind IN ('r', 'm') AND c.relispopulated AND c.relpersistence = 'p' AND (`+userSchema+` OR `+usedOrigins+`) ORDER BY age(c.xmin) < 0, age(c.xmin), c.oid`)
	if err != nil {
		return nil, fmt.Errorf("list tables: %w", err)
	}
	shapes, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (tableShape, error) {
		sh := tableShape{table: &snapshotpb.Table{Name: &snapshotpb.Name{}}}
		t := sh.table
		var size, pages *int64 // nil if the snapshot still has the table, and the server not
		err := row.Scan(&sh.oid, &t.Name.Schema, &t.Name.Name, &t.RowsEstimate, &size, &pages, &t.OfExtension, &t.MaterializedView, &sh.selected, &sh.owner, &sh.ordinary, &sh.planned, &t.Columns, &sh.types)
		switch {
		case err != nil:
			return sh, err
		case size == nil || pages == nil:
			return sh, fmt.Errorf("table %s was dropped while the image was prepared", quoted(t.Name))
		}
		t.Bytes, sh.pages = uint64(*size), *pages
		return sh, nil
	})
	if err != nil {
		return nil, fmt.Errorf("list tables: %w", err)
	}
	return shapes, nil
}

// forms decides the format for each table, and which ones are loaded through a
// partitioned table.
func (s *survey) forms(ctx context.Context, shapes []tableShape) error {
	types, err := readTypeTraits(ctx, s.conn)
	if err != nil {
		return err
	}
	routers, err := s.routers(ctx, types)
	if err != nil {
		return err
	}
	for _, sh := range shapes {
		for _, t := range sh.types {
			sh.table.Text = sh.table.Text || types[t].text
		}
		sh.table.Through = routers[sh.oid]
		if sh.planned {
			sh.table.SearchPath = s.pathFor(sh.owner, sh.table.Name.Schema)
		}
	}
	return nil
}

// routers finds the partitions whose rows may belong in another partition at the
// receiver, and the partitioned table that decides which. The hash of an enum depends
// on the label's oid, and so does anything sorted by an oid.
func (s *survey) routers(ctx context.Context, types map[uint32]typeTraits) (map[uint32]*snapshotpb.Name, error) {
	// If a key is an expression, no column has its type. Its operator class shows
	// whether it can be an enum.
	rows, err := s.conn.Query(ctx, `SELECT p.partrelid, p.partstrat::text, coalesce(a.atttypid, 0), o.opcintype IN ('anyenum'::regtype, 'anyarray'::regtype, 'record'::regtype, 'anyrange'::regtype, 'anymultirange'::regtype)
		FROM pg_partitioned_table p CROSS JOIN generate_series(0, p.partnatts - 1) k JOIN pg_opclass o ON o.oid = p.partclass[k]
		LEFT JOIN pg_attribute a ON a.attrelid = p.partrelid AND a.attnum = p.partattrs[k] AND a.attnum > 0`)
	if err != nil {
		return nil, fmt.Errorf("list partition keys: %w", err)
	}
	var moving []uint32
	var table, key uint32
	var strategy string
	var perhaps bool
	_, err = pgx.ForEachRow(rows, []any{&table, &strategy, &key, &perhaps}, func() error {
		t := types[key]
		if key == 0 {
			t = typeTraits{hashedByOID: perhaps}
		}
		if strategy == "h" && t.hashedByOID || strategy == "r" && t.orderedByOID {
			moving = append(moving, table)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list partition keys: %w", err)
	}
	if len(moving) == 0 {
		return nil, nil
	}
	rows, err = s.conn.Query(ctx, `SELECT DISTINCT ON (c.oid) c.oid, n.nspname::text, r.relname::text
		FROM pg_class c CROSS JOIN pg_partition_ancestors(c.oid) WITH ORDINALITY up(relid, distance) JOIN pg_class r ON r.oid = up.relid JOIN pg_namespace n ON n.oid = r.relnamespace
		WHERE c.relkind = 'r' AND c.relispartition AND up.relid = ANY ($1) ORDER BY c.oid, up.distance DESC`, moving)
	if err != nil {
		return nil, fmt.Errorf("list partitions: %w", err)
	}
	routers := make(map[uint32]*snapshotpb.Name)
	var leaf uint32
	var schema, name string
	_, err = pgx.ForEachRow(rows, []any{&leaf, &schema, &name}, func() error {
		routers[leaf] = &snapshotpb.Name{Schema: schema, Name: name}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list partitions: %w", err)
	}
	return routers, nil
}
