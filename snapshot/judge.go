package snapshot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// judgement is everything that PostgreSQL decides when it writes a row: whether CHECKs,
// domains and partition bounds allow it, the values of generated columns, the effects
// of triggers. All of that was decided where the row was written, and the result here
// could differ: a CHECK may depend on the time, or on a table that is not loaded yet.
//
// While judgement is suspended, the catalogs say that the tables have none of it. Only
// the load uses the database then, and if it fails the database is dropped. Indexes are
// ignored too, and built when the rows are complete.
type judgement struct {
	conn      *pgx.Conn
	views     []string // materialized views to load, quoted
	triggers  []eventTrigger
	generated []column
	nullable  []column
	domains   []uint32
}

// eventTrigger is one of the application's event triggers.
type eventTrigger struct{ name, enabled string }

type column struct {
	Table  uint32
	Number int16
}

// suspendEventTriggers turns the application's event triggers off, so that the load
// does not fire them.
func (j *judgement) suspendEventTriggers(ctx context.Context) error {
	rows, err := j.conn.Query(ctx, `SELECT quote_ident(evtname), CASE evtenabled WHEN 'A' THEN 'ENABLE ALWAYS' WHEN 'R' THEN 'ENABLE REPLICA' ELSE 'ENABLE' END
		FROM pg_event_trigger WHERE evtenabled <> 'D' AND evtname <> '`+pathTrigger+`'`)
	if err == nil {
		j.triggers, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (t eventTrigger, err error) { return t, row.Scan(&t.name, &t.enabled) })
	}
	if err != nil {
		return fmt.Errorf("list event triggers: %w", err)
	}
	for _, t := range j.triggers {
		if _, err := j.conn.Exec(ctx, "ALTER EVENT TRIGGER "+t.name+" DISABLE"); err != nil {
			return fmt.Errorf("suspend event trigger %s: %w", t.name, err)
		}
	}
	return nil
}

// resumeEventTriggers uses the statement, because that also records in the database
// that it has login triggers.
func (j *judgement) resumeEventTriggers(ctx context.Context) error {
	for _, t := range j.triggers {
		if _, err := j.conn.Exec(ctx, "ALTER EVENT TRIGGER "+t.name+" "+t.enabled); err != nil {
			return fmt.Errorf("resume event trigger %s: %w", t.name, err)
		}
	}
	return nil
}

func (j *judgement) suspend(ctx context.Context) error {
	return pgx.BeginFunc(ctx, j.conn, func(tx pgx.Tx) (err error) {
		if _, err = tx.Exec(ctx, `UPDATE pg_class SET relchecks = 0, relispartition = false, relhastriggers = false, relhasindex = false, relhasrules = false,
			relkind = CASE WHEN oid = ANY ($1::text[]::regclass[]) THEN 'r' ELSE relkind END WHERE oid >= 16384 AND relkind IN ('r', 'p', 'm')`, j.views); err != nil {
			return fmt.Errorf("suspend constraints and triggers: %w", err)
		}
		if _, err = tx.Exec(ctx, `UPDATE pg_constraint SET contype = '-' WHERE contypid <> 0 AND contype = 'c' AND oid >= 16384`); err != nil {
			return fmt.Errorf("suspend the constraints of domains: %w", err)
		}
		rows, err := tx.Query(ctx, `UPDATE pg_type SET typnotnull = false WHERE typnotnull AND oid >= 16384 RETURNING oid`)
		if err == nil {
			j.domains, err = pgx.CollectRows(rows, pgx.RowTo[uint32])
		}
		if err != nil {
			return fmt.Errorf("suspend the constraints of domains: %w", err)
		}
		// Some system types refuse input, and copies of system catalogs have columns of
		// these types.
		if _, err = tx.Exec(ctx, `UPDATE pg_type SET typreceive = CASE typname WHEN 'pg_node_tree' THEN 'textrecv'::regproc ELSE 'bytearecv'::regproc END WHERE `+unreadable); err != nil {
			return fmt.Errorf("let all types be read: %w", err)
		}
		// Functions such as xmlelement make values that the parser refuses. The type stores text.
		if _, err = tx.Exec(ctx, `UPDATE pg_type SET typinput = 'textin'::regproc, typreceive = 'textrecv'::regproc WHERE oid = 'xml'::regtype`); err != nil {
			return fmt.Errorf("suspend the parsing of XML: %w", err)
		}
		// Rounding to the precision of a column can take a timestamp beyond the range that input accepts.
		if _, err = tx.Exec(ctx, `UPDATE pg_type SET typreceive = 'int8recv'::regproc WHERE `+timestamps); err != nil {
			return fmt.Errorf("suspend the range of timestamps: %w", err)
		}
		// From version 18 on, NOT NULL can be NOT VALID, and older rows may violate it.
		rows, err = tx.Query(ctx, `UPDATE pg_attribute SET attnotnull = false FROM pg_constraint c
			WHERE c.contype = 'n' AND NOT c.convalidated AND attrelid = c.conrelid AND attnum = c.conkey[1] RETURNING attrelid, attnum`)
		if err == nil {
			j.nullable, err = pgx.CollectRows(rows, pgx.RowToStructByPos[column])
		}
		if err != nil {
			return fmt.Errorf("suspend NOT NULL: %w", err)
		}
		rows, err = tx.Query(ctx, `UPDATE pg_attribute SET attgenerated = '' WHERE attgenerated = 's' AND attrelid >= 16384 RETURNING attrelid, attnum`)
		if err == nil {
			j.generated, err = pgx.CollectRows(rows, pgx.RowToStructByPos[column])
		}
		if err != nil {
			return fmt.Errorf("suspend generated columns: %w", err)
		}
		return nil
	})
}

func (j *judgement) resume(ctx context.Context) error {
	return pgx.BeginFunc(ctx, j.conn, func(tx pgx.Tx) error {
		for _, step := range []struct {
			what, sql string
			args      []any
		}{
			{"constraints and triggers", `UPDATE pg_class c SET relispartition = relpartbound IS NOT NULL,
				relchecks = (SELECT count(*) FROM pg_constraint WHERE conrelid = c.oid AND contype = 'c'),
				relhastriggers = EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid),
				relhasindex = EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid),
				relhasrules = EXISTS (SELECT FROM pg_rewrite WHERE ev_class = c.oid),
				relispopulated = relispopulated OR oid = ANY ($1::text[]::regclass[]),
				relkind = CASE WHEN oid = ANY ($1::text[]::regclass[]) THEN 'm' ELSE relkind END
				WHERE oid >= 16384 AND relkind IN ('r', 'p', 'm')`, []any{j.views}},
			{"the constraints of domains", `UPDATE pg_constraint SET contype = 'c' WHERE contype = '-'`, nil},
			{"the constraints of domains", `UPDATE pg_type SET typnotnull = true WHERE oid = ANY ($1)`, []any{j.domains}},
			{"the types that cannot be read", `UPDATE pg_type SET typreceive = (typname || '_recv')::regproc WHERE ` + unreadable, nil},
			{"the parsing of XML", `UPDATE pg_type SET typinput = 'xml_in'::regproc, typreceive = 'xml_recv'::regproc WHERE oid = 'xml'::regtype`, nil},
			{"the range of timestamps", `UPDATE pg_type SET typreceive = (typname || '_recv')::regproc WHERE ` + timestamps, nil},
			{"NOT NULL", `UPDATE pg_attribute SET attnotnull = true FROM unnest($1::oid[], $2::int2[]) c (rel, num) WHERE attrelid = c.rel AND attnum = c.num`, columnArgs(j.nullable)},
			{"generated columns", `UPDATE pg_attribute SET attgenerated = 's' FROM unnest($1::oid[], $2::int2[]) c (rel, num) WHERE attrelid = c.rel AND attnum = c.num`, columnArgs(j.generated)},
		} {
			if _, err := tx.Exec(ctx, step.sql, step.args...); err != nil {
				return fmt.Errorf("resume %s: %w", step.what, err)
			}
		}
		return nil
	})
}

const timestamps = `oid IN ('timestamp'::regtype, 'timestamptz'::regtype)`

const unreadable = `oid IN ('pg_node_tree'::regtype, 'pg_ndistinct'::regtype, 'pg_dependencies'::regtype, 'pg_mcv_list'::regtype)`

func columnArgs(columns []column) []any {
	tables, numbers := make([]uint32, len(columns)), make([]int16, len(columns))
	for i, c := range columns {
		tables[i], numbers[i] = c.Table, c.Number
	}
	return []any{tables, numbers}
}
