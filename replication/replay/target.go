package replay

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
	"quorate/replication/partitionkey"
)

// target is a local table as this transaction sees it.
type target struct {
	oid          uint32
	name         string // schema.name, quoted
	shown        string // schema.name, for people
	partitioned  bool
	columns      []targetColumn
	indexes      []targetIndex
	tableIndexes []tableIndex
	serials      []serial
	fires        bool // it has triggers or rules that would also fire in replay, or have each update compute its generated columns
	trees        bool // it has a column of pg_node_tree
	casts        bool // users have redefined the cast of text to the type of a column, which statements for many rows need

	owner uint32 // the role with whose rights rows are written; 0: those of the session
	lends bool   // the owner lacks some of the needed rights
	// calls has the statements that confining has made, by the names of their functions.
	calls map[string]*statement

	// selfContained: all that is known of the table is in its own definition and in the definitions of its sequences.
	// It has no parent, no child, no type of the application and no expression in a column, an index or statistics.
	selfContained bool
	prepared      []string // the names of its statements in the connection

	siblings int    // number of leaf partitions of the table through which its rows go; 0: they go there directly
	path     string // the search_path in which its functions look for names; "": it has none that do

	judged  bool // whether this transaction has decided what to disable: see lift
	changed bool // whether this transaction has had a change of it: see keepOrder
	run     run  // changes of this table that have not been sent yet
}

type targetColumn struct {
	name           string
	number         int16
	typeOID        uint32
	typ            string // as SQL text without a modifier
	elementOfArray bool   // typ[] exists and its text form is the ordinary one
	exact          bool   // its = distinguishes everything that its text form does
	ordered        bool   // it has a = that an index can use, and that is true where the text forms are equal
	large          bool   // its values can be compressed or stored apart
	collatable     bool
	generated      bool
	reported       bool    // the leader reports the values of this generated column
	proved         bool    // every region computes the same for it, so the leader may leave out a report if an input has changed
	inputs         []int16 // the numbers of the columns from which it is computed
	identityAlways bool
}

// targetIndex is a unique index or an exclusion constraint.
type targetIndex struct {
	oid       uint32
	primary   bool
	deferred  bool // deferrable, so it cannot identify rows
	partial   bool // has a predicate or expressions, or is not valid
	unique    bool // also a temporal key, which is an exclusion constraint too
	exclusion bool
	columns   []string // key columns

	expressions string // the index's expressions and predicate, as a pg_node_tree
}

func (t *target) column(name string) *targetColumn {
	for i := range t.columns {
		if t.columns[i].name == name {
			return &t.columns[i]
		}
	}
	return nil
}

// only returns the ONLY of statements by key: children of an inheritance parent are
// published under their own names.
func (t *target) only() string {
	if t.partitioned {
		return ""
	}
	return "ONLY "
}

// aliased returns the table as statements by key name it.
func (t *target) aliased() string { return t.only() + t.name + " AS t" }

func (t *target) from() string { return " FROM " + t.aliased() }

// loadTarget reads a table's definition from the catalog; it returns nil if the table
// does not exist.
func loadTarget(ctx context.Context, conn *pgx.Conn, schema, name string) (*target, error) {
	var partition, related bool
	var computes bool // the table computes values: for a generated column, or in an index or statistics
	t := &target{shown: schema + "." + name, name: pgx.Identifier{schema, name}.Sanitize()}
	// Without OFFSET 0, PostgreSQL 18 may hash a whole catalog for an EXISTS, although sequential scans are off.
	// Subqueries stand for joins, which cost more to plan.
	err := queryRow(ctx, conn, `
		SELECT c.oid, c.relkind = 'p', c.relispartition,
		       EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = ANY (tree.oids) AND NOT g.tgisinternal AND g.tgenabled IN ('A', 'R')
		                  AND (SELECT f.pronamespace::regnamespace::text FROM pg_proc f WHERE f.oid = g.tgfoid) NOT IN ($3, $4))
		    OR EXISTS (SELECT FROM pg_trigger g WHERE g.tgrelid = c.oid AND g.tgname = 'quorate_generated_all' OFFSET 0)
		    OR EXISTS (SELECT FROM pg_rewrite r WHERE r.ev_class = c.oid AND r.ev_enabled IN ('A', 'R') OFFSET 0),
		       EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND (i.indexprs IS NOT NULL OR i.indpred IS NOT NULL) OFFSET 0)
		    OR EXISTS (SELECT FROM pg_statistic_ext s WHERE s.stxrelid = c.oid AND s.stxexprs IS NOT NULL OFFSET 0)
		    OR EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = c.oid AND a.attgenerated <> '' OFFSET 0),
		       EXISTS (SELECT FROM pg_cast k WHERE k.castsource = 'text'::regtype AND k.castfunc >= 16384 AND EXISTS (
		                   SELECT FROM pg_attribute a WHERE a.attrelid = c.oid
		                      AND k.casttarget IN (a.atttypid, (SELECT y.typbasetype FROM pg_type y WHERE y.oid = a.atttypid)) OFFSET 0) OFFSET 0),
		       c.relhassubclass OR EXISTS (SELECT FROM pg_inherits h WHERE h.inhrelid = c.oid OFFSET 0)
		  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace,
		       LATERAL (SELECT array_agg(p.oid) || c.oid AS oids FROM (SELECT relid::oid AS oid FROM pg_partition_tree(c.oid)) p) tree
		 WHERE n.nspname = $1 AND c.relname = $2 AND c.relkind IN ('r', 'p')`,
		schema, name, entry.LocalSchema, entry.FenceSchema).Scan(&t.oid, &t.partitioned, &partition, &t.fires, &computes, &t.casts, &related)
	if err == pgx.ErrNoRows {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the shape of table %s: %w", t.shown, err)
	}
	rows, err := query(ctx, conn, `
		SELECT a.attname::text, a.attnum, a.atttypid, format_type(a.atttypid, -1),
			coalesce(b.typtype, y.typtype) IN ('b', 'e', 'r', 'm') AND y.typarray <> 0 AND y.typelem = 0 AND y.typdelim = ',',
		       coalesce(b.oid, y.oid) IN ('bool'::regtype, 'int2'::regtype, 'int4'::regtype, 'int8'::regtype, 'oid'::regtype, 'date'::regtype,
		                 'timestamp'::regtype, 'timestamptz'::regtype, 'uuid'::regtype, 'bytea'::regtype, '"char"'::regtype)
		    OR y.typtype = 'e'
		    OR coalesce(b.oid, y.oid) IN ('text'::regtype, 'varchar'::regtype) AND l.collisdeterministic
		      AND y.typcollation IN ('"default"'::regcollation, a.attcollation),
		       y.typcollation IN (0, '"default"'::regcollation, a.attcollation)
		       AND EXISTS (SELECT FROM pg_opclass o WHERE o.opcintype = coalesce(b.oid, y.oid) AND o.opcdefault AND o.opcnamespace = 'pg_catalog'::regnamespace
		                      AND o.opcmethod = (SELECT oid FROM pg_am WHERE amname = 'btree')),
		       a.attlen < 0, a.attcollation <> 0, a.attgenerated <> '', a.attidentity = 'a'
		  FROM pg_attribute a JOIN pg_type y ON y.oid = a.atttypid LEFT JOIN pg_type b ON b.oid = y.typbasetype LEFT JOIN pg_collation l ON l.oid = a.attcollation
		 WHERE a.attrelid = $1 AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum`, t.oid)
	if err == nil {
		t.columns, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (c targetColumn, err error) {
			err = row.Scan(&c.name, &c.number, &c.typeOID, &c.typ, &c.elementOfArray, &c.exact, &c.ordered, &c.large, &c.collatable, &c.generated, &c.identityAlways)
			return c, err
		})
	}
	if err != nil {
		return nil, fmt.Errorf("read the columns of table %s: %w", t.shown, err)
	}
	t.trees = slices.ContainsFunc(t.columns, func(c targetColumn) bool { return c.typ == "pg_node_tree" })
	t.selfContained = !t.partitioned && !related && !computes && !slices.ContainsFunc(t.columns, func(c targetColumn) bool { return c.typeOID >= firstUserOID })
	// Include unique indexes of partitions, because they also apply to rows that are
	// inserted through the root. The cast keeps the planner from reading all indexes in their order.
	rows, err = query(ctx, conn, `
		SELECT i.indexrelid, i.indisprimary AND i.indrelid = $1, NOT i.indimmediate,
			i.indpred IS NOT NULL OR i.indexprs IS NOT NULL OR i.indrelid <> $1 OR NOT i.indisvalid, i.indisunique, i.indisexclusion,
		       ARRAY (SELECT coalesce(a.attname::text, '') FROM generate_series(0, i.indnkeyatts - 1) k
		                LEFT JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[k] ORDER BY k),
		       concat(i.indexprs, i.indpred)
		  FROM pg_index i
		 WHERE i.indrelid = ANY (ARRAY (SELECT relid::oid FROM pg_partition_tree($1::oid) UNION SELECT $1))
		   AND (i.indrelid = $1 OR NOT EXISTS (SELECT FROM pg_inherits h WHERE h.inhrelid = i.indexrelid OFFSET 0))
		   AND (i.indisunique OR i.indisexclusion) ORDER BY i.indexrelid::int8`, t.oid)
	if err == nil {
		t.indexes, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (x targetIndex, err error) {
			err = row.Scan(&x.oid, &x.primary, &x.deferred, &x.partial, &x.unique, &x.exclusion, &x.columns, &x.expressions)
			return x, err
		})
	}
	if err != nil {
		return nil, fmt.Errorf("read the unique indexes of table %s: %w", t.shown, err)
	}
	if err := t.loadTableIndexes(ctx, conn); err != nil {
		return nil, err
	}
	if partition {
		if err := t.loadRoot(ctx, conn); err != nil {
			return nil, err
		}
	}
	if err := t.loadSerials(ctx, conn); err != nil {
		return nil, err
	}
	if err := t.loadOwner(ctx, conn); err != nil {
		return nil, err
	}
	if t.hasGenerated() {
		if err := t.loadGenerated(ctx, conn); err != nil {
			return nil, err
		}
	}
	if computes {
		if err := t.loadPath(ctx, conn); err != nil {
			return nil, err
		}
	}
	return t, nil
}

// loadRoot makes the rows of a partition go through the topmost table above it that is partitioned by the hash of
// an enum, or by another key that depends on OIDs. OIDs differ between databases, so here the same rows belong to
// other partitions.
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

// emptied refuses a TRUNCATE of only some of the partitions that loadRoot concerns, because there is no way to
// know here which rows they contained. The leader refuses that too, but earlier versions did not.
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
