package verify

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
)

// This file has all that two sound regions may have in different states at one slot.

// unsettled lists what commands with CONCURRENTLY change in one region before the log has it: indexes that are
// invalid or may have been repaired and not sent yet, and the check of a partition that is being detached.
func unsettled(ctx context.Context, conn *pgx.Conn) ([][]string, error) {
	rows, _ := conn.Query(ctx, `
		SELECT ARRAY['index', format('%I.%I', n.nspname, c.relname)]
		  FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid JOIN pg_namespace n ON n.oid = c.relnamespace
		 WHERE c.relkind = 'i' AND (NOT i.indisvalid OR age(c.xmin) BETWEEN 0 AND (SELECT max(age(b.xid::xid)) FROM quorate.index_build b)
		                            AND NOT EXISTS (SELECT FROM quorate.index_build b WHERE c.oid = ANY (b.sent)))
		UNION ALL
		SELECT ARRAY['constraint', format('%I.%I.%I', n.nspname, c.relname, k.conname)]
		  FROM pg_inherits i JOIN pg_class c ON c.oid = i.inhrelid JOIN pg_namespace n ON n.oid = c.relnamespace
		  JOIN pg_constraint k ON k.conrelid = c.oid AND k.contype = 'c'
		 WHERE i.inhdetachpending`)
	keys, err := pgx.CollectRows(rows, pgx.RowTo[[]string])
	if err != nil {
		return nil, fmt.Errorf("list the unfinished commands: %w", err)
	}
	return keys, nil
}

// settled returns the objects that read lists, without the unsettled ones, and the keys of these.
func settled(ctx context.Context, conn *pgx.Conn, read func() ([]Row, error)) (objects []Row, open [][]string, err error) {
	// A build may begin or end while the definitions are read.
	before, err := unsettled(ctx, conn)
	if err != nil {
		return nil, nil, err
	}
	if objects, err = read(); err != nil {
		return nil, nil, err
	}
	after, err := unsettled(ctx, conn)
	if err != nil {
		return nil, nil, err
	}
	open = append(before, after...)
	slices.SortFunc(open, slices.Compare)
	open = slices.CompactFunc(open, slices.Equal)
	isOpen := setOf(open)
	return slices.DeleteFunc(objects, func(o Row) bool { return isOpen[id(o.Key)] }), open, nil
}

// checkPartitions refuses a table that is read through its parent, unless all its rows are in the parent's log.
func checkPartitions(ctx context.Context, conn *pgx.Conn, t *Table) error {
	if t.Only {
		return nil
	}
	var why string
	err := conn.QueryRow(ctx, `
		SELECT coalesce(min(CASE WHEN i.inhdetachpending THEN 'is being detached' WHEN c.relkind = 'f' THEN 'is a foreign table'
		                         WHEN c.relkind = 'r' AND c.relpersistence = 'u' THEN 'is unlogged'
		                         WHEN quorate.log_of(quorate.shard_of(c.oid)) <> quorate.log_of(quorate.shard_of(i.inhparent))
		                         THEN 'is in another shard' END), '')
		  FROM unnest(quorate.family($1::text::regclass)) parent JOIN pg_inherits i ON i.inhparent = parent
		  JOIN pg_class c ON c.oid = i.inhrelid`, t.quoted()).Scan(&why)
	if err == nil && why != "" {
		return skipped("one of its partitions %s", why)
	}
	return err
}
