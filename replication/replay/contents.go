package replay

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
	"quorate/replication/sqltext"
)

// contentsPart is the first line of a message with entry.ContentsPrefix. The rows
// follow it.
type contentsPart struct {
	Version int      `json:"version"`
	Schema  string   `json:"schema"`
	Name    string   `json:"name"`
	Columns []string `json:"columns"`
	First   bool     `json:"first"`
	Last    bool     `json:"last"`
	Filled  bool     `json:"filled"` // with last: the relation is filled, possibly with no rows
	Online  bool     `json:"online"` // readers are not blocked

	// In version 2 the relation keeps its rows, except the rows that the first parts name.
	Key     []keyColumn `json:"key"`     // the part has keys to delete instead of rows
	Keyless int64       `json:"keyless"` // with first: this many rows have a NULL in their key, and all of them go
}

// keyColumn is a column of a unique index, with the schema and the name of the type in which it is compared.
type keyColumn struct {
	Name string    `json:"name"`
	Type [2]string `json:"type"`
}

// contents writes one part of a relation's rows. The first part empties the relation, unless the parts are a difference.
// The rows were validated in their own region: no constraint, trigger or rule applies
// to them here.
func (a *applier) contents(c *entry.Change) error {
	if a.touched != nil {
		return unfit("a command refilled a relation")
	}
	if err := a.settle(); err != nil {
		return err
	}
	line, rows, _ := bytes.Cut(c.Content, []byte{'\n'})
	var h contentsPart
	if err := json.Unmarshal(line, &h); err != nil {
		return fmt.Errorf("decode the contents of a relation: %w", err)
	}
	if h.Version != 1 && h.Version != 2 {
		return fmt.Errorf("decode the contents of %s.%s: version %d is not known", h.Schema, h.Name, h.Version)
	}
	if err := a.unpublish(h.Schema); err != nil {
		return err
	}
	if h.First {
		if err := a.putBack(); err != nil {
			return err
		}
		bare, err := a.strip(h.Schema, h.Name, h.Online)
		if err != nil {
			return err
		}
		if err := a.refuseLacking(bare, h.Columns); err != nil {
			return err
		}
		if h.Key == nil {
			err = bare.empty(a)
		} else {
			err = bare.removeKeyless(a, h.Key, h.Keyless)
		}
		if err != nil {
			return err
		}
		if err := a.liftDomains(bare.target); err != nil {
			return fmt.Errorf("disable domain constraints of %s: %w", bare.quoted(), err)
		}
		if err := bare.takeGenerated(a, h.Columns); err != nil {
			return err
		}
		a.bare = bare
	}
	if a.bare == nil || a.bare.schema != h.Schema || a.bare.name != h.Name {
		return fmt.Errorf("contents of %s.%s begin in the middle", h.Schema, h.Name)
	}
	if h.Key != nil {
		return a.bare.removeKeys(a, h.Key, rows)
	}
	if err := a.bare.load(a, h.Columns, rows); err != nil {
		return err
	}
	if !h.Last {
		return nil
	}
	bare := a.bare
	a.bare = nil
	return bare.dress(a, h.Filled)
}

// bare is a relation that, within this transaction, is an ordinary table without
// triggers, rules, row security, CHECKs and partition bounds. This is only a change to
// its row in pg_class, which no other session sees: the row is restored before the
// commit.
type bare struct {
	schema, name string
	oid          uint32
	online       bool
	kind         string
	target       *target  // with its owner and its path
	was          string   // the flags as JSON
	undo         []string // statements that undo quorate.give_paths, liftNotNull and takeGenerated
}

func (b *bare) quoted() string { return pgx.Identifier{b.schema, b.name}.Sanitize() }

// strip makes a relation bare. It takes the lock first, because VACUUM also writes to
// the row in pg_class and must not do so at the same time. online lets readers
// continue.
func (a *applier) strip(schema, name string, online bool) (*bare, error) {
	b := &bare{schema: schema, name: name, online: online}
	missing := &ConflictError{Slot: a.slot, Table: schema + "." + name, Want: wantTable}
	err := a.s.conn.QueryRow(a.ctx, `SELECT c.oid, c.relkind::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
		WHERE n.nspname = $1 AND c.relname = $2 AND c.relkind IN ('r', 'm')`, schema, name).Scan(&b.oid, &b.kind)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, missing
	}
	if err != nil {
		return nil, fmt.Errorf("look for %s: %w", b.quoted(), err)
	}
	if err := a.s.conn.QueryRow(a.ctx, "SELECT quorate.give_paths($1::oid)", b.oid).Scan(&b.undo); err != nil {
		return nil, fmt.Errorf("prepare the functions of %s: %w", b.quoted(), err)
	}
	if err := b.lock(a); err != nil {
		return nil, fmt.Errorf("lock %s: %w", b.quoted(), err)
	}
	const sql = `WITH was AS (SELECT oid, relhasrules, relhastriggers, relchecks, relispartition, relrowsecurity, relforcerowsecurity, relreplident
			FROM pg_class WHERE oid = $1)
		UPDATE pg_class c SET relkind = 'r', relhasrules = false, relhastriggers = false, relchecks = 0, relispartition = false,
			relrowsecurity = false, relforcerowsecurity = false, relreplident = 'f'
		FROM was WHERE c.oid = was.oid RETURNING to_jsonb(was)::text`
	if err := a.s.conn.QueryRow(a.ctx, sql, b.oid).Scan(&b.was); err != nil {
		return nil, fmt.Errorf("prepare %s for its contents: %w", b.quoted(), err)
	}
	undo, err := a.liftNotNull(b.oid)
	if err != nil {
		return nil, err
	}
	b.undo = append(b.undo, undo...)
	if err := a.readTrees(b.oid); err != nil {
		return nil, err
	}
	if err := a.trustXML(b.oid); err != nil {
		return nil, err
	}
	t := &target{oid: b.oid, shown: schema + "." + name}
	if err := t.loadOwner(a.ctx, a.s.conn); err != nil {
		return nil, err
	}
	if err := t.loadPath(a.ctx, a.s.conn); err != nil {
		return nil, err
	}
	b.target = t
	return b, a.readLeniently(t)
}

// lock locks the relation. LOCK does not accept a materialized view. Of the two statements that
// are used instead, one only locks it, and the other also empties it.
func (b *bare) lock(a *applier) error {
	switch {
	case b.kind != "m":
		_, err := a.s.conn.PgConn().Exec(a.ctx, "LOCK TABLE ONLY "+b.quoted()+" IN ACCESS EXCLUSIVE MODE").ReadAll()
		return err
	case !b.online:
		return a.runSilently("REFRESH MATERIALIZED VIEW " + b.quoted() + " WITH NO DATA")
	}
	command, err := b.lockOnline(a)
	if err != nil {
		return err
	}
	return a.runSilently(command)
}

// lockOnline returns a command that locks a materialized view against everyone except
// readers, and changes nothing: it marks the index as clustered that already is.
func (b *bare) lockOnline(a *applier) (string, error) {
	var clustered string
	err := a.s.conn.QueryRow(a.ctx, `SELECT coalesce((SELECT quote_ident(x.relname) FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid
		WHERE i.indrelid = $1 AND i.indisclustered), '')`, b.oid).Scan(&clustered)
	if err != nil {
		return "", fmt.Errorf("look at the indexes of %s: %w", b.quoted(), err)
	}
	if clustered == "" {
		return "ALTER MATERIALIZED VIEW " + b.quoted() + " SET WITHOUT CLUSTER", nil
	}
	return "ALTER MATERIALIZED VIEW " + b.quoted() + " CLUSTER ON " + clustered, nil
}

func (b *bare) empty(a *applier) error {
	sql := "TRUNCATE ONLY " + b.quoted()
	if b.online {
		sql = "DELETE FROM ONLY " + b.quoted()
	}
	if _, err := a.s.conn.Exec(a.ctx, "SELECT quorate.plan_as_owner($1::oid, $2)", b.oid, sql); err != nil {
		return fmt.Errorf("empty %s: %w", b.quoted(), err)
	}
	delete(a.misfits, b.oid)
	return nil
}

// removeKeyless deletes the rows that have a NULL in their key.
func (b *bare) removeKeyless(a *applier, key []keyColumn, rows int64) error {
	nulls := make([]string, len(key))
	for i, k := range key {
		nulls[i] = pgx.Identifier{k.Name}.Sanitize() + " IS NULL"
	}
	return b.remove(a, "WHERE "+strings.Join(nulls, " OR "), rows)
}

// removeKeys deletes one row for each key. The keys are in the text form of records.
func (b *bare) removeKeys(a *applier, key []keyColumn, keys []byte) error {
	values, rows, err := valueRows.ofRecords(nil, keys, len(key))
	if err != nil {
		return fmt.Errorf("keys of %s: %w", b.quoted(), err)
	}
	typed, equal := make([]string, len(key)), make([]string, len(key))
	for i, k := range key {
		typ := pgx.Identifier(k.Type[:]).Sanitize()
		typed[i] = "NULL::" + typ // The last row gives the others their types, and matches nothing.
		equal[i] = fmt.Sprintf("t.%s::%s OPERATOR(pg_catalog.=) gone.column%d", pgx.Identifier{k.Name}.Sanitize(), typ, i+1)
	}
	return b.remove(a, "USING (VALUES "+string(values)+"("+strings.Join(typed, ", ")+")) gone WHERE "+strings.Join(equal, " AND "), rows)
}

// remove deletes the rows that the clauses select. rows is how many the leader has deleted.
func (b *bare) remove(a *applier, clauses string, rows int64) error {
	if rows == 0 {
		return nil
	}
	sql := "DELETE FROM ONLY " + b.quoted() + " t " + clauses
	conflict := &ConflictError{Slot: a.slot, Table: b.schema + "." + b.name, Want: fmt.Sprintf("to delete %d rows", rows)}
	var err error
	if b.target.owner != 0 {
		a.pl.confined = true
		_, err = a.s.conn.Exec(a.ctx, "SELECT quorate.run_with_loans($1, $2, $3, $4)", b.target.owner, b.target.searchPath(), sql, rows)
	} else {
		var tag pgconn.CommandTag
		if tag, err = a.s.conn.Exec(a.ctx, sql); err == nil && tag.RowsAffected() != rows {
			conflict.Found = strconv.FormatInt(tag.RowsAffected(), 10)
			return conflict
		}
	}
	switch count, differs := countOf(err); {
	case differs:
		conflict.Found = count
		return conflict
	case isConflict(err):
		conflict.Err = err
		return conflict
	case err != nil:
		return fmt.Errorf("delete from %s: %w", b.quoted(), err)
	}
	return nil
}

// takeGenerated makes the generated columns among the given ones ordinary, so that they take the leader's values.
func (b *bare) takeGenerated(a *applier, columns []string) error {
	rows, _ := a.s.conn.Query(a.ctx, `UPDATE pg_attribute SET attgenerated = '' WHERE attrelid = $1 AND attgenerated = 's' AND attname::text = ANY ($2)
		RETURNING format('UPDATE pg_attribute SET attgenerated = ''s'' WHERE attrelid = %s AND attnum = %s', attrelid, attnum)`, b.oid, columns)
	undo, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return fmt.Errorf("prepare the generated columns of %s: %w", b.quoted(), err)
	}
	b.undo = append(b.undo, undo...)
	return nil
}

// load copies rows, in the text form of records, into the relation.
func (b *bare) load(a *applier, columns []string, rows []byte) error {
	if len(rows) == 0 {
		return nil
	}
	form := copyRows
	if b.target.owner != 0 && len(columns) > 0 {
		form = valueRows
	}
	data, _, err := form.ofRecords(nil, rows, len(columns))
	if err != nil {
		return fmt.Errorf("contents of %s: %w", b.quoted(), err)
	}
	list := make([]string, len(columns))
	for i, c := range columns {
		list[i] = pgx.Identifier{c}.Sanitize()
	}
	names := strings.Join(list, ", ")
	switch {
	case form == valueRows:
		a.pl.confined = true
		insert := "INSERT INTO " + b.quoted() + " (" + names + ") OVERRIDING SYSTEM VALUE VALUES " + strings.TrimSuffix(string(data), form.close) + ")"
		_, err = a.s.conn.Exec(a.ctx, "SELECT quorate.run_with_loans($1, $2, $3, NULL)", b.target.owner, b.target.searchPath(), insert)
	case len(list) > 0:
		_, err = a.pl.copyFrom(b.target, bytes.NewReader(data), "COPY "+b.quoted()+" ("+names+") FROM STDIN")
	default:
		_, err = a.pl.copyFrom(b.target, bytes.NewReader(data), "COPY "+b.quoted()+" FROM STDIN")
	}
	if err != nil {
		if isConflict(err) {
			return &ConflictError{Slot: a.slot, Table: b.schema + "." + b.name, Want: "to accept the rows that it has on the leader", Err: err}
		}
		return fmt.Errorf("fill %s: %w", b.quoted(), err)
	}
	return a.pl.drain()
}

// dress undoes strip.
func (b *bare) dress(a *applier, filled bool) error {
	const sql = `UPDATE pg_class c SET relkind = $2::"char", relispopulated = $3, relhasrules = w.relhasrules, relhastriggers = w.relhastriggers,
			relchecks = w.relchecks, relispartition = w.relispartition, relrowsecurity = w.relrowsecurity,
			relforcerowsecurity = w.relforcerowsecurity, relreplident = w.relreplident
		FROM jsonb_populate_record(NULL::pg_class, $4::jsonb) w WHERE c.oid = $1`
	_, err := a.s.conn.Exec(a.ctx, sql, b.oid, b.kind, filled, b.was)
	if err == nil && len(b.undo) > 0 {
		_, err = a.s.conn.PgConn().Exec(a.ctx, strings.Join(b.undo, "; ")).ReadAll()
	}
	if err != nil {
		return fmt.Errorf("end the filling of %s: %w", b.quoted(), err)
	}
	return nil
}

var errRecord = errors.New("not the text form of a record")

// rowForm is a way to write rows as text.
type rowForm struct {
	open, separator, close, null string
	value                        func(dst, value []byte) []byte
}

var (
	copyRows  = &rowForm{separator: "\t", close: "\n", null: `\N`, value: appendCopyValue} // for COPY
	valueRows = &rowForm{open: "(", separator: ", ", close: "), ", null: "NULL", value: sqltext.AppendValue}
)

// ofRecords appends records with the given number of columns, which follow each other without a separator, as
// rows, and counts them.
func (f *rowForm) ofRecords(dst, records []byte, columns int) ([]byte, int64, error) {
	value := []byte{} // AppendValue takes nil for NULL
	var rows int64
	for ; len(records) > 0; rows++ {
		if records[0] != '(' {
			return nil, 0, errRecord
		}
		records = records[1:]
		dst = append(dst, f.open...)
		for i := range columns {
			if i > 0 {
				if len(records) == 0 || records[0] != ',' {
					return nil, 0, errRecord
				}
				records = records[1:]
				dst = append(dst, f.separator...)
			}
			var null bool
			var err error
			if value, records, null, err = recordValue(value[:0], records); err != nil {
				return nil, 0, err
			}
			if null {
				dst = append(dst, f.null...)
			} else {
				dst = f.value(dst, value)
			}
		}
		if len(records) == 0 || records[0] != ')' {
			return nil, 0, errRecord
		}
		records = records[1:]
		dst = append(dst, f.close...)
	}
	return dst, rows, nil
}

// recordValue appends the next value of a record, and returns the rest of the record.
func recordValue(dst, in []byte) (value, rest []byte, null bool, err error) {
	if len(in) > 0 && (in[0] == ',' || in[0] == ')') {
		return dst, in, true, nil
	}
	if len(in) == 0 || in[0] != '"' {
		end := bytes.IndexAny(in, ",)")
		if end < 0 {
			return nil, nil, false, errRecord
		}
		return append(dst, in[:end]...), in[end:], false, nil
	}
	for in = in[1:]; ; {
		end := bytes.IndexAny(in, `"\`)
		if end < 0 || end+1 == len(in) {
			return nil, nil, false, errRecord
		}
		dst = append(dst, in[:end]...)
		if in[end] == '"' && in[end+1] != '"' {
			return dst, in[end+1:], false, nil
		}
		dst = append(dst, in[end+1]) // both are written twice
		in = in[end+2:]
	}
}

// load writes rows in the text format of COPY to the table of a plan, and returns their number. COPY cannot run
// with the rights of the table's owner, so a table that needs these rights gets INSERTs.
func (a *applier) load(p *plan, rows io.Reader) (int64, error) {
	if p.target.owner == 0 {
		if err := a.pl.makeOrdinary(p); err != nil {
			return 0, err
		}
		tag, err := a.pl.copyFrom(p.target, rows, p.copyIn)
		return tag.RowsAffected(), err
	}
	var count int64
	for lines := bufio.NewReader(rows); ; count++ {
		line, err := lines.ReadBytes('\n')
		if errors.Is(err, io.EOF) && len(line) == 0 {
			break
		}
		if err != nil {
			return count, err
		}
		fields := bytes.Split(line[:len(line)-1], []byte{'\t'})
		if len(fields) != len(p.cols) {
			return count, fmt.Errorf("a row has %d values for %d columns", len(fields), len(p.cols))
		}
		row := entry.Change{Op: entry.Insert, New: make([]entry.Value, len(p.rel.Columns))}
		for i, field := range fields {
			row.New[p.cols[i].source] = copiedValue(field)
		}
		if err := a.insert(p, &row); err != nil {
			return count, err
		}
	}
	if err := a.sendRun(p.target); err != nil {
		return count, err
	}
	return count, a.pl.drain()
}

// copiedValue decodes a field that COPY TO has written. That command uses no octal or hexadecimal escapes.
func copiedValue(field []byte) entry.Value {
	if string(field) == `\N` {
		return entry.Value{Kind: entry.Null}
	}
	data := make([]byte, 0, len(field))
	for i := 0; i < len(field); i++ {
		c := field[i]
		if c == '\\' && i+1 < len(field) {
			i++
			c = field[i]
			if at := strings.IndexByte("bfnrtv", c); at >= 0 {
				c = "\b\f\n\r\t\v"[at]
			}
		}
		data = append(data, c)
	}
	return entry.Value{Kind: entry.Text, Data: data}
}
