package replay

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/asowner"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
)

// RowsQuery selects rows of one table by their keys.
type RowsQuery struct {
	Schema, Table string
	Columns       []string // the columns to read
	Key           []string // those of Columns, in the same order, that identify a row
	Values        [][]byte // the keys' values in text form, one key after the other
}

// RowReader reads rows by key in one snapshot. Only one goroutine may use it.
type RowReader struct {
	conn    *pgx.Conn
	targets map[[2]string]*target
}

// ConnectRows opens a session that uses an exported snapshot of this server.
func ConnectRows(ctx context.Context, connString, snapshotName string) (*RowReader, error) {
	c := Config{ConnString: connString, ApplicationName: "quorate rows"}
	settings := c.settings()
	for _, name := range []string{"session_replication_role", "lock_timeout", "deadlock_timeout"} {
		delete(settings, name)
	}
	conn, err := c.open(ctx, "", settings)
	if err != nil {
		return nil, fmt.Errorf("connect to the local database: %w", err)
	}
	_, err = conn.PgConn().Exec(ctx, planningOff()+"SET "+sortOff).ReadAll()
	if err == nil {
		_, err = conn.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ READ WRITE") // for asowner; it never commits
	}
	if err == nil {
		_, err = conn.Exec(ctx, "SET TRANSACTION SNAPSHOT "+sqltext.Literal(snapshotName))
	}
	if err != nil {
		pgsession.Close(conn)
		return nil, fmt.Errorf("adopt snapshot %q: %w", snapshotName, err)
	}
	return &RowReader{conn: conn, targets: make(map[[2]string]*target)}, nil
}

// Close ends the session. It does not release the snapshot.
func (r *RowReader) Close() { pgsession.Close(r.conn) }

// Copy writes the rows that exist in COPY's text format, with the settings that replay
// expects, and returns their number. It finds rows whose keys are equal according to
// the table's own index, even if their text differs.
func (r *RowReader) Copy(ctx context.Context, q RowsQuery, w io.Writer) (rows int64, err error) {
	fail := func(err error) (int64, error) {
		return rows, fmt.Errorf("read rows of %s.%s: %w", q.Schema, q.Table, err)
	}
	p, err := r.plan(ctx, &q)
	if err != nil {
		return fail(err)
	}
	keys := run{op: entry.Delete, plan: p, rows: len(q.Values) / len(q.Key)}
	for _, v := range q.Values {
		keys.vals = append(keys.vals, entry.Value{Kind: entry.Text, Data: v})
	}
	columns := make([]string, len(p.cols))
	for i := range p.cols {
		columns[i] = "t." + p.cols[i].name
	}
	if p.byKey != nil {
		p.byKey.inOrder = p.byKey.hasOrder() // any index that includes all columns could serve
	}
	sql := "SELECT t.* FROM " + p.unnest(p.key) + ", LATERAL (SELECT " + strings.Join(columns, ", ") + p.fromKey(p.unnestedKey) + ") AS t"
	sql = strings.ReplaceAll(sql, parameterMark+"::", parameterMark+"::pg_catalog.text::")
	query := asowner.Query{Table: p.target.oid, SQL: string(withValues(sql, keys.arrays())), Path: p.target.searchPath()}
	err = asowner.Read(ctx, r.conn, query, func(sql string) (err error) {
		rows, err = copyResult(r.conn.PgConn().ExecParams(ctx, sql, nil, nil, nil, nil), w)
		return err
	})
	if err != nil {
		return fail(err)
	}
	return rows, nil
}

// copyResult writes rows in COPY's text format, and returns their number.
func copyResult(rr *pgconn.ResultReader, w io.Writer) (rows int64, err error) {
	var line []byte
	for rr.NextRow() {
		line = line[:0]
		for i, v := range rr.Values() {
			if i > 0 {
				line = append(line, '\t')
			}
			if v == nil {
				line = append(line, '\\', 'N')
			} else {
				line = appendCopyValue(line, v)
			}
		}
		if _, err := w.Write(append(line, '\n')); err != nil {
			_, _ = rr.Close() // the first error is the one to return
			return rows, err
		}
		rows++
	}
	_, err = rr.Close()
	return rows, err
}

func (r *RowReader) plan(ctx context.Context, q *RowsQuery) (*plan, error) {
	if len(q.Key) == 0 || len(q.Values)%len(q.Key) != 0 {
		return nil, fmt.Errorf("%d values of keys of %d columns", len(q.Values), len(q.Key))
	}
	id := [2]string{q.Schema, q.Table}
	t := r.targets[id]
	if t == nil {
		var err error
		if t, err = loadTarget(ctx, r.conn, q.Schema, q.Table); err != nil {
			return nil, err
		}
		if t == nil {
			return nil, unfit("table %s.%s does not exist", q.Schema, q.Table)
		}
		r.targets[id] = t
	}
	rel := &entry.Relation{Schema: q.Schema, Name: q.Table, Identity: 'd'}
	for _, name := range q.Columns {
		c := t.column(name)
		if c == nil || c.generated && !c.reported {
			return nil, unfit("column %q of table %s does not exist, or is generated", name, t.shown)
		}
		rel.Columns = append(rel.Columns, entry.Column{Name: name, TypeOID: c.typeOID, Key: slices.Contains(q.Key, name)})
	}
	p, err := newPlan(rel, t, overrides{})
	if err != nil {
		return nil, err
	}
	if len(p.misfits) > 0 {
		return nil, unfit("table %s has a further column %q", t.shown, p.misfits[0].column)
	}
	if !slices.Equal(p.keyNames(), q.Key) {
		return nil, unfit("the key of table %s is not %s", t.shown, strings.Join(q.Key, ", "))
	}
	return p, nil
}
