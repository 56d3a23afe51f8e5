package verify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
	"quorate/replication/sqltext"
)

const (
	// RowsMax is the number of rows in one digest. Writers of the table wait while it
	// is computed.
	RowsMax = 10_000
	// EachMax is the number of rows in a part that compares them one by one.
	EachMax = 500
	// Locking a busy table is retried; writers queue during each attempt.
	lockTimeout = 2 * time.Second
	lockTries   = 10
	// The same for a Leader that nobody has asked for, and how long one of its statements may take.
	briefLockTimeout = 100 * time.Millisecond
	briefStatement   = 2 * time.Second
)

// SkippedError: one table could not be read. The others can be compared all the same.
type SkippedError struct{ Why string }

func (e *SkippedError) Error() string { return e.Why }

func skipped(format string, args ...any) error { return &SkippedError{fmt.Sprintf(format, args...)} }

// Leader sends parts from the database of the region that leads.
type Leader struct {
	conn   *pgx.Conn
	run    string
	number int

	lockTimeout time.Duration
}

// NewLeader prepares a run over conn, a superuser's connection that only the Leader may
// use from now on.
func NewLeader(ctx context.Context, conn *pgx.Conn, run string) (*Leader, error) {
	if _, err := conn.PgConn().Exec(ctx, "SET default_transaction_read_only = off; SET search_path = pg_catalog").ReadAll(); err != nil {
		return nil, err
	}
	return &Leader{conn: conn, run: run, lockTimeout: lockTimeout}, nil
}

// BeBrief makes the Leader give up rather than keep writers waiting for long.
func (l *Leader) BeBrief(ctx context.Context) error {
	l.lockTimeout = briefLockTimeout
	_, err := l.conn.Exec(ctx, fmt.Sprintf("SET statement_timeout = %d", briefStatement.Milliseconds()))
	return err
}

// Sent returns the number of the last part.
func (l *Leader) Sent() int { return l.number }

// Tables lists everything with rows that belongs to a shard: tables and filled materialized
// views; shard is empty for all shards. Partitions belong to their root, unless these have
// rows in several shards.
func (l *Leader) Tables(ctx context.Context, shard string) ([]Table, error) {
	return allTables(ctx, l.conn, shard)
}

func allTables(ctx context.Context, conn *pgx.Conn, shard string) ([]Table, error) {
	tables, err := listTables(ctx, conn, shard, Table{})
	if err != nil {
		return nil, err
	}
	large, err := largeObjects(ctx, conn, shard)
	return append(tables, large...), err
}

// Find returns the table of a part from another region, if it belongs to the shard.
func (l *Leader) Find(ctx context.Context, shard string, p *Part) (*Table, error) {
	return find(ctx, l.conn, shard, p)
}

// find returns this database's description of a part's table, which must be equal to the part's. Statements
// are made from a description, and a call, unlike the log, is not signed.
func find(ctx context.Context, conn *pgx.Conn, shard string, p *Part) (*Table, error) {
	named := p.Table
	if named == nil || named.Name == "" {
		return nil, errors.New("a part to be compared names no table")
	}
	for _, bound := range [][]string{p.After, p.Through} {
		if bound != nil && len(bound) != len(named.Key) {
			return nil, fmt.Errorf("the range of a part does not fit the key of %s", named)
		}
	}
	tables, err := listTables(ctx, conn, shard, *named)
	if err != nil {
		return nil, err
	}
	for _, t := range append(tables, largeObjectList, largeObjectPages) {
		if t.Equal(named) {
			return &t, nil
		}
	}
	return nil, fmt.Errorf("there is no table %s with that primary key", named)
}

// listTables leaves out large objects. If named has a name, it lists that table at most.
func listTables(ctx context.Context, conn *pgx.Conn, shard string, named Table) ([]Table, error) {
	rows, err := conn.Query(ctx, `
		SELECT n.nspname::text, c.relname::text, c.relkind = 'r', c.relkind <> 'm',
		       ARRAY(SELECT a.attname::text FROM unnest(i.indkey::int2[]) WITH ORDINALITY k(n, o) JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.n ORDER BY k.o),
		       ARRAY(SELECT pg_catalog.format_type(a.atttypid, -1) FROM unnest(i.indkey::int2[]) WITH ORDINALITY k(n, o) JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.n ORDER BY k.o)
		  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
		  LEFT JOIN pg_catalog.pg_index i ON i.indrelid = c.oid AND i.indisprimary
		 WHERE c.relkind IN ('r', 'p', 'm') AND CASE WHEN c.oid IN (SELECT p.relation FROM quorate.spanning p) THEN c.relkind = 'r' ELSE NOT c.relispartition END AND c.relpersistence = 'p' AND c.relispopulated
		   AND n.nspname NOT LIKE 'pg\_%' AND n.nspname NOT IN ('information_schema', 'quorate', 'quorate_fence')
		   AND ($1 = '' OR quorate.log_of(quorate.shard_of(c.oid::regclass)) = $1)
		   AND ($3::name = '' OR n.nspname = $2::name AND c.relname = $3::name)
		 ORDER BY 1, 2`, pgx.QueryExecModeDescribeExec, shard, named.Schema, named.Name)
	if err != nil {
		return nil, fmt.Errorf("list the tables: %w", err)
	}
	tables, err := pgx.CollectRows(rows, func(r pgx.CollectableRow) (t Table, err error) {
		err = r.Scan(&t.Schema, &t.Name, &t.Only, &t.Locks, &t.Key, &t.Types)
		return t, err
	})
	if err != nil {
		return nil, fmt.Errorf("list the tables: %w", err)
	}
	return tables, nil
}

// Rows sends the digest of the next rows of a table after a key, and returns the part.
// If the table has a primary key these are at most RowsMax. Through is nil in the last
// part.
func (l *Leader) Rows(ctx context.Context, t Table, after []string) (*Part, error) {
	return l.rows(ctx, &Part{Kind: Rows, Table: &t, After: after}, RowsMax, nil)
}

// Narrow is Rows for a range that differs. It sends at most EachMax rows one by one,
// and repairs them if the kind is Repair.
func (l *Leader) Narrow(ctx context.Context, t Table, after, through []string, kind Kind) (*Part, error) {
	return l.rows(ctx, &Part{Kind: kind, Table: &t, After: after}, EachMax, through)
}

func (l *Leader) rows(ctx context.Context, p *Part, rowsMax int, end []string) (*Part, error) {
	return p, l.send(ctx, p, func() error {
		var err error
		if len(p.Table.Key) > 0 {
			if p.Through, err = through(ctx, l.conn, p, rowsMax, end); err != nil {
				return err
			}
		}
		if p.Kind == Rows {
			p.Count, p.Digest, err = digest(ctx, l.conn, p)
			return err
		}
		if p.Each, err = each(ctx, l.conn, p); err != nil || p.Kind != Repair {
			return err
		}
		return l.values(ctx, p)
	})
}

// through determines the last key of a part.
func through(ctx context.Context, conn *pgx.Conn, p *Part, rowsMax int, end []string) ([]string, error) {
	within := *p
	within.Through = end
	last, err := read[Row](ctx, conn, p.Table, fmt.Sprintf("SELECT ARRAY[%s] AS key FROM %s t WHERE %s ORDER BY %s OFFSET %d LIMIT 1",
		p.Table.keyTexts(), p.Table.from(), within.bounds(), p.Table.keyColumns(), rowsMax-1))
	if err != nil || len(last) == 0 {
		return end, err
	}
	return last[0].Key, nil
}

// values adds the rows' values.
func (l *Leader) values(ctx context.Context, p *Part) error {
	types, err := columnTypes(ctx, l.conn, p.Table)
	if err != nil {
		return err
	}
	// In arrays, because a function takes at most 100 arguments.
	var names, texts []string
	for name := range types {
		column := pgx.Identifier{name}.Sanitize()
		names = append(names, sqltext.Literal(name))
		texts = append(texts, fmt.Sprintf("CASE WHEN t.%s IS DISTINCT FROM NULL THEN format('%%s', t.%s) END", column, column))
	}
	rows, err := read[Row](ctx, l.conn, p.Table, fmt.Sprintf(`SELECT json_object(ARRAY[%s]::text[], ARRAY[%s]::text[]) AS "values" FROM %s t WHERE %s ORDER BY %s`,
		strings.Join(names, ", "), strings.Join(texts, ", "), p.Table.from(), p.bounds(), p.Table.keyColumns()))
	if err != nil {
		return err
	}
	if len(rows) != len(p.Each) {
		return fmt.Errorf("%d rows of %s were read, %d before", len(rows), p.Table, len(p.Each))
	}
	for i, row := range rows {
		p.Each[i].Values = row.Values
	}
	return nil
}

// Schema sends the digests of the definitions with these names, or of all.
func (l *Leader) Schema(ctx context.Context, names ...string) (*Part, error) {
	p := &Part{Kind: Objects, Server: major(l.conn), Names: names}
	return p, l.send(ctx, p, func() (err error) {
		p.Each, err = each(ctx, l.conn, p)
		return err
	})
}

// general are the classes of SQLSTATE that have nothing to do with a single table: this region
// leads no more, or the server has a problem.
var general = []string{"08", "25", "40", "53", "57", "58"}

// send computes a part and sends it, with no commit to its table in between.
func (l *Leader) send(ctx context.Context, p *Part, look func() error) error {
	for try := 1; ; try++ {
		err := l.sendOnce(ctx, p, look)
		var pg *pgconn.PgError
		switch {
		case !errors.As(err, &pg) || p.Table == nil || slices.Contains(general, pg.Code[:2]):
			return err
		case pg.Code != "55P03":
			return skipped("the leader cannot read table %s: %s", p.Table, pg.Message)
		case try == lockTries:
			return skipped("cannot lock table %s against writers, because a long transaction uses it: try again when that has ended", p.Table)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(lockTimeout / 4):
		}
	}
}

// sendThroughFence sends a message about table $3, or about no table, if this region takes the writes of that shard.
// Otherwise the commit would be in no term, and the region would need a repair. The fence cannot close from then until
// the commit, so it is passed last.
const sendThroughFence = `SELECT CASE WHEN quorate.gate(shard) IS NULL THEN quorate.refuse(shard, 'a comparison') ELSE quorate.send($1, $2) END
	FROM quorate.shard_of($3::text::regclass) shard`

func (l *Leader) sendOnce(ctx context.Context, p *Part, look func() error) error {
	return pgx.BeginFunc(ctx, l.conn, func(tx pgx.Tx) error {
		// The part need not be on disk in other regions, and the lock must not last for
		// a round trip.
		begin := settings + fmt.Sprintf("; SET LOCAL synchronous_commit = local; SET LOCAL lock_timeout = '%dms'", l.lockTimeout.Milliseconds())
		if p.Table != nil && p.Table.Locks {
			begin += "; LOCK TABLE " + p.Table.locked() + " IN SHARE MODE"
		}
		if _, err := l.conn.PgConn().Exec(ctx, begin).ReadAll(); err != nil {
			return err
		}
		if err := look(); err != nil {
			return err
		}
		p.Version, p.Run, p.Number = 1, l.run, l.number+1
		content, err := json.Marshal(p)
		if err != nil {
			return err
		}
		var table *string
		if p.Table != nil {
			table = new(p.Table.quoted())
		}
		if _, err := tx.Exec(ctx, sendThroughFence, entry.VerifyPrefix, string(content), table); err != nil {
			return fmt.Errorf("send part %d: %w", p.Number, err)
		}
		l.number = p.Number
		return nil
	})
}
