package replay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/asowner"
	"quorate/replication/entry"
	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
)

// Repair undoes local commits that belong to no term, so that the database matches the
// log again. Package rewind explains why that is correct.
type Repair struct {
	// Undo are the local commits, in order; their slots are ignored.
	Undo []Transaction
	// Slot is the database's position afterwards. It must not be below Progress.
	Slot uint64
	// Log yields the transactions to replay from the slots after Progress up to Slot,
	// in order.
	Log func(yield func(*Transaction) error) error
	// Rows writes the requested rows, as far as they exist at Slot, in COPY's text
	// format, and returns their number.
	Rows func(ctx context.Context, q RowsQuery, w io.Writer) (int64, error)
	// Record runs last in the transaction.
	Record func(ctx context.Context, conn *pgx.Conn) error
	// RowsMax bounds the number of restored rows, which are held in memory.
	RowsMax int
}

// Repaired is the result of a Repair.
type Repaired struct {
	Touched  int   // rows, by key: the rows that the undone commits changed, and the rows into which the log changed them
	Restored int64 // how many of them exist at the slot
	Tables   int
}

// UnfitError: the database cannot be repaired row by row, and must be replaced as a
// whole.
type UnfitError struct{ Why string }

func (e *UnfitError) Error() string { return "cannot be repaired row by row: " + e.Why }

func unfit(format string, args ...any) error { return &UnfitError{fmt.Sprintf(format, args...)} }

var errSchemaChanged = unfit("the schema was changed")

// Rows are requested, and deleted, in parts with this many keys, or this many bytes of
// them.
const (
	repairKeysMax  = 1_000
	repairBytesMax = 1 << 20
)

// Repair undoes local commits and brings the database to a slot, in one PostgreSQL
// transaction that is on disk when Repair returns. It does not wait for synchronous
// replication. After an *UnfitError or a *ConflictError, another attempt fails in the
// same way. After any error the session is closed.
func (s *Session) Repair(ctx context.Context, r Repair) (Repaired, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed() {
		return Repaired{}, ErrClosed
	}
	if at := s.progress.Load(); r.Slot < at {
		return Repaired{}, fmt.Errorf("repair: slot %d is below the progress %d", r.Slot, at)
	}
	stopWatching := s.watchBlockers(ctx)
	defer stopWatching()
	done, err := Repaired{}, s.begin(ctx, nil)
	if err == nil {
		defer s.end()
		done, err = s.repair(ctx, &r)
	}
	if err != nil {
		s.ended = true
		s.drop()
		return done, fmt.Errorf("repair to slot %d: %w", r.Slot, err)
	}
	s.progress.Store(r.Slot)
	s.applied.Store(r.Slot)
	return done, nil
}

func (s *Session) repair(ctx context.Context, r *Repair) (Repaired, error) {
	for i := range r.Undo {
		if err := s.refuseSchemaChange(&r.Undo[i]); err != nil {
			return Repaired{}, fmt.Errorf("transaction %d: %w", r.Undo[i].Payload.Header.Xid, err)
		}
	}
	if err := s.forgetPlans(ctx); err != nil { // this region's clients may have changed the tables
		return Repaired{}, err
	}
	a := &applier{s: s, ctx: ctx, pl: pipeline{ctx: ctx, conn: s.conn.PgConn(), plans: s.plans}, touched: newTouched(r.RowsMax)}
	defer a.pl.copied() // after an error
	// Wait for the flush: if this commit were lost in a crash after the undone commits
	// had been confirmed, they would stay in the database for good.
	for _, sql := range []string{"BEGIN", "SET LOCAL synchronous_commit = local"} {
		if err := a.pl.query(sql, nil, expectation{anyRows: true}); err != nil {
			return Repaired{}, err
		}
	}
	if err := a.hideUnfinished(); err != nil {
		return Repaired{}, err
	}
	a.touched.collecting = true
	for i := range r.Undo {
		if err := a.transaction(&r.Undo[i]); err != nil {
			return Repaired{}, fmt.Errorf("transaction %d: %w", r.Undo[i].Payload.Header.Xid, err)
		}
	}
	a.touched.collecting = false
	for _, t := range a.touched.order {
		if err := a.removeTouched(t); err != nil {
			return Repaired{}, err
		}
	}
	if err := a.pl.drain(); err != nil {
		return Repaired{}, err
	}
	if err := r.Log(a.transaction); err != nil {
		return Repaired{}, err
	}
	if err := a.settle(); err != nil {
		return Repaired{}, err
	}
	done := Repaired{Touched: a.touched.rows, Tables: len(a.touched.order)}
	order, err := a.extensionsFirst(a.touched.order)
	if err != nil {
		return done, err
	}
	for _, t := range order {
		n, err := a.restore(r, t)
		done.Restored += n
		if err != nil {
			return done, fmt.Errorf("restore rows of %s: %w", t.target.shown, err)
		}
	}
	if err := a.pl.drain(); err != nil {
		return done, err
	}
	if err := a.putBack(); err != nil {
		return done, err
	}
	if err := r.Record(ctx, s.conn); err != nil {
		return done, err
	}
	if err := s.forgetPlans(ctx); err != nil {
		return done, err
	}
	_, err = s.commit(ctx, &Transaction{Slot: r.Slot, CommitTime: time.Now()}, true)
	return done, err
}

// refuseSchemaChange fails if a commit to undo has changed the schema. The rows before that change may
// no longer fit their tables, which would look like a conflict.
func (s *Session) refuseSchemaChange(t *Transaction) error {
	r := entry.NewReader(s.relations)
	read := func(body []byte) error {
		for r.Feed(body); ; {
			c, ok, err := r.Next()
			if err != nil || !ok {
				return err
			}
			if c.Op == entry.DDL {
				return errSchemaChanged
			}
		}
	}
	switch {
	case t.Payload.Type == entry.TypeTransaction:
		return read(t.Payload.Body)
	case t.Fragments != nil:
		return t.Fragments(read)
	}
	return nil
}

// extensionsFirst puts the tables of extensions before the others, because the input of a value may read them.
func (a *applier) extensionsFirst(tables []*touchedTable) ([]*touchedTable, error) {
	var members []uint32
	err := a.s.conn.QueryRow(a.ctx, `SELECT ARRAY(SELECT objid FROM pg_catalog.pg_depend
		WHERE refclassid = 'pg_catalog.pg_extension'::regclass AND classid = 'pg_catalog.pg_class'::regclass AND deptype = 'e')`).Scan(&members)
	if err != nil {
		return nil, fmt.Errorf("list the tables of extensions: %w", err)
	}
	var first, rest []*touchedTable
	for _, t := range tables {
		if slices.Contains(members, t.target.oid) {
			first = append(first, t)
		} else {
			rest = append(rest, t)
		}
	}
	return append(first, rest...), nil
}

// restore inserts the touched rows of a table as they are at the slot.
func (a *applier) restore(r *Repair, t *touchedTable) (int64, error) {
	p, err := a.plan(t.plan.withGenerated(t.target.reportedNames()))
	if err != nil {
		return 0, err
	}
	q := RowsQuery{Schema: p.rel.Schema, Table: p.rel.Name, Key: t.names}
	for i := range p.cols {
		q.Columns = append(q.Columns, p.cols[i].targetColumn.name)
	}
	var restored int64
	width := len(t.names)
	for at := 0; at < len(t.vals); {
		size, end := 0, at
		for q.Values = q.Values[:0]; end < len(t.vals) && end-at < repairKeysMax*width && size < repairBytesMax; end += width {
			for _, v := range t.vals[end : end+width] {
				q.Values = append(q.Values, v.Data)
				size += len(v.Data)
			}
		}
		at = end
		pr, pw := io.Pipe()
		var sent int64
		var fetchErr error
		fetched := make(chan struct{})
		go func() {
			defer close(fetched)
			sent, fetchErr = r.Rows(a.ctx, q, pw)
			pw.CloseWithError(fetchErr)
		}()
		inserted, err := a.load(p, pr)
		pr.CloseWithError(errors.New("the rows are no longer needed"))
		<-fetched
		if isCode(err, "57014") && fetchErr != nil {
			err = fetchErr // the server's error is only a consequence of it
		}
		if err != nil {
			return restored, err
		}
		if inserted != sent {
			return restored, fmt.Errorf("%d rows were inserted, %d were sent", inserted, sent)
		}
		restored += sent
	}
	return restored, nil
}

// touched is a set of rows, identified by their tables' keys. All other rows match the
// log; rows of the set are missing from the database until they are restored.
type touched struct {
	tables     map[*target]*touchedTable
	order      []*touchedTable
	rows       int
	rowsMax    int
	collecting bool // changes only add their rows to the set
}

type touchedTable struct {
	target  *target
	plan    *plan // the plan of the first change that named the table
	names   []string
	keys    map[string]struct{}
	vals    []entry.Value // the values of all keys, len(names) for each
	removed int           // the rows up to here have been deleted
	sources map[*plan][]int
}

func newTouched(rowsMax int) *touched {
	return &touched{tables: make(map[*target]*touchedTable), rowsMax: rowsMax}
}

// table returns the set's part for p's table; nil if there is none, unless it is to be
// created.
func (t *touched) table(p *plan) (*touchedTable, error) {
	tt := t.tables[p.target]
	if tt == nil {
		if !t.collecting {
			return nil, nil
		}
		if p.whole || len(p.key) == 0 {
			return nil, unfit("table %s has no key", p.target.shown)
		}
		tt = &touchedTable{target: p.target, plan: p, names: p.keyNames(), keys: make(map[string]struct{}), sources: make(map[*plan][]int)}
		t.tables[p.target] = tt
		t.order = append(t.order, tt)
	}
	if tt.sources[p] == nil {
		if p.whole || !sameColumns(p.keyNames(), tt.names) {
			return nil, unfit("rows of table %s are identified by other columns", p.target.shown)
		}
		var sources []int
		for _, name := range tt.names {
			for i := range p.cols {
				if p.cols[i].targetColumn.name == name {
					sources = append(sources, p.cols[i].source)
				}
			}
		}
		tt.sources[p] = sources
	}
	return tt, nil
}

// key returns the key of a changed row. It takes it from the new values and, where
// these leave a column out, from the old ones.
func (tt *touchedTable) key(p *plan, vals, before []entry.Value) ([]entry.Value, error) {
	key := make([]entry.Value, 0, len(tt.names))
	for _, i := range tt.sources[p] {
		v := vals[i]
		if v.Kind == entry.Unchanged && before != nil {
			v = before[i]
		}
		if v.Kind != entry.Text {
			return nil, unfit("a change of table %s does not name its row", p.target.shown)
		}
		key = append(key, v)
	}
	return key, nil
}

func (tt *touchedTable) has(key []entry.Value) bool {
	_, ok := tt.keys[string(appendKey(nil, key))]
	return ok
}

func (t *touched) add(tt *touchedTable, key []entry.Value) error {
	id := string(appendKey(nil, key))
	if _, ok := tt.keys[id]; ok {
		return nil
	}
	if t.rows++; t.rows > t.rowsMax {
		return unfit("more than %d rows", t.rowsMax)
	}
	tt.keys[id] = struct{}{}
	for _, v := range key {
		tt.vals = append(tt.vals, entry.Value{Kind: entry.Text, Data: bytes.Clone(v.Data)})
	}
	return nil
}

// passOver reports whether to skip a change because a row that it names is in the set.
// Then all rows that it names join the set, and their final state is read at the slot.
func (a *applier) passOver(p *plan, c *entry.Change) (bool, error) {
	tt, err := a.touched.table(p)
	if tt == nil || err != nil {
		return false, err
	}
	var keys [2][]entry.Value
	n := 0
	before := c.Old
	switch {
	case c.Op == entry.Delete:
		keys[0], err = tt.key(p, c.Old, nil)
		n = 1
	case c.Op == entry.Insert || c.OldKind == 0:
		keys[0], err = tt.key(p, c.New, nil)
		n = 1
	default:
		if keys[0], err = tt.key(p, before, nil); err == nil {
			keys[1], err = tt.key(p, c.New, before)
		}
		n = 2
	}
	if err != nil {
		return false, err
	}
	if !a.touched.collecting && !slices.ContainsFunc(keys[:n], tt.has) {
		return false, nil
	}
	for _, key := range keys[:n] {
		if err := a.touched.add(tt, key); err != nil {
			return false, err
		}
	}
	if a.touched.collecting || tt.removed == len(tt.vals) {
		return true, nil
	}
	if err := a.sendRun(p.target); err != nil {
		return false, err
	}
	return true, a.removeTouched(tt)
}

// removeTouched deletes the rows of the set that have not been deleted yet. Some may not exist.
func (a *applier) removeTouched(tt *touchedTable) error {
	width := len(tt.names)
	for tt.removed < len(tt.vals) {
		r := run{op: entry.Delete, plan: tt.plan}
		for size := 0; tt.removed < len(tt.vals) && r.rows < repairKeysMax && size < repairBytesMax; r.rows++ {
			for _, v := range tt.vals[tt.removed : tt.removed+width] {
				r.vals = append(r.vals, v)
				size += len(v.Data)
			}
			tt.removed += width
		}
		if err := a.pl.exec(tt.plan.deleteManyStatement(), r.arrays(), expectation{anyRows: true, plan: tt.plan, want: "to delete"}); err != nil {
			return err
		}
	}
	return nil
}

// arrays returns the run's columns as parameters.
func (r *run) arrays() [][]byte {
	out := make([][]byte, r.width())
	for c := range out {
		out[c] = r.appendArray(nil, c)
	}
	return out
}

// RowsQuery selects rows of one table by their keys.
type RowsQuery struct {
	Schema, Table string
	Columns       []string // the columns to read
	Key           []string // the columns that identify a row, in the order of Columns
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
