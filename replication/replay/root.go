package replay

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/partitionkey"
)

// loadRoot makes the rows of a partition go through the topmost table above it that is
// partitioned by the hash of an enum, or by another key that depends on OIDs. These differ
// between databases, so here the same rows belong to other partitions.
func (t *target) loadRoot(ctx context.Context, conn *pgx.Conn) error {
	var schema, name string
	err := queryRow(ctx, conn, `
		SELECT n.nspname::text, r.relname::text, (SELECT count(*) FROM pg_partition_tree(r.oid) WHERE isleaf)
		  FROM pg_class r JOIN pg_namespace n ON n.oid = r.relnamespace
		 WHERE r.oid = (
		       SELECT p.relid FROM pg_partition_ancestors($1) WITH ORDINALITY p (relid, height) JOIN pg_partitioned_table h ON h.partrelid = p.relid
		        WHERE `+partitionkey.ByOID+` ORDER BY p.height DESC LIMIT 1)`, t.oid).Scan(&schema, &name, &t.siblings)
	if err == pgx.ErrNoRows {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read how table %s is partitioned: %w", t.shown, err)
	}
	t.name, t.partitioned = pgx.Identifier{schema, name}.Sanitize(), true
	return nil
}

// emptied refuses a TRUNCATE of only some of these partitions, because there is no way
// to know here which rows they contained. The leader refuses that too, but earlier versions did not.
func (a *applier) emptied(targets []*target) error {
	named := make(map[string]int)
	for _, t := range targets {
		named[t.name]++
	}
	for _, t := range targets {
		if t.siblings > 0 && named[t.name] != t.siblings {
			return &ConflictError{Slot: a.slot, Table: t.shown, Want: "all partitions by a key that depends on OIDs to be emptied together"}
		}
	}
	return nil
}
