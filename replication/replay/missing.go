package replay

import (
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/typinput"
)

// ADD COLUMN … DEFAULT now() evaluates the default once, and PostgreSQL keeps the result in the catalog as the value of
// all rows from before the command. Here the command has given another result, so the leader's takes its place.

// missingValue is what the rows of a table have in a column that is younger than they are.
type missingValue struct {
	tableName
	Column string  `json:"column"`
	Value  *string `json:"value"` // an array of one; nil: NULL

	before int16 // the number of the column of that name before the command; 0: there was none
}

// noteNumbers is called before the command. The leader cannot tell a column that this command has added from one that an
// earlier command of the transaction has changed, and its own table may have been rewritten since that column was added.
func (a *applier) noteNumbers(values []missingValue) error {
	if len(values) == 0 {
		return nil
	}
	if err := a.settle(); err != nil {
		return err
	}
	var tables, columns []string
	for _, m := range values {
		tables, columns = append(tables, pgx.Identifier{m.Schema, m.Table}.Sanitize()), append(columns, m.Column)
	}
	var numbers []int16
	err := a.s.conn.QueryRow(a.ctx, `SELECT ARRAY (
		SELECT coalesce((SELECT attnum FROM pg_attribute WHERE attrelid = to_regclass(m.relation) AND attname = m.name::name), 0::int2)
		  FROM unnest($1::text[], $2::text[]) m (relation, name))`, tables, columns).Scan(&numbers)
	if err != nil {
		return fmt.Errorf("look for the columns that a command adds: %w", err)
	}
	for i, number := range numbers {
		values[i].before = number
	}
	return nil
}

// setMissingSQL returns a row only if the value has changed: the commands that rebuild the indexes which may read the column.
const setMissingSQL = `UPDATE pg_attribute a SET atthasmissing = $4::text IS NOT NULL, attmissingval = array_in(textout($4), a.atttypid, a.atttypmod)
	 WHERE a.ctid = (SELECT ctid FROM (SELECT ctid, * FROM pg_attribute
	                                    WHERE attrelid = to_regclass(format('%I.%I', $1::text, $2::text)) AND attname = $3 AND attnum <> $5 OFFSET 0) own
	                  WHERE attmissingval::text COLLATE "C" IS DISTINCT FROM array_in(textout($4), atttypid, atttypmod)::text)
	RETURNING (SELECT coalesce(string_agg('REINDEX INDEX ' || i.indexrelid::regclass, '; '), '') FROM pg_index i
	            WHERE i.indrelid = a.attrelid
	              AND (a.attnum = ANY (i.indkey) OR concat(i.indexprs, i.indpred) ~ format(':varattno (?:0|%s) ', a.attnum)))`

// setMissing stores such a value. The same command may have built an index of this region's value, as
// ADD PRIMARY KEY does. That index is built again.
func (a *applier) setMissing(m missingValue) error {
	shown := m.Schema + "." + m.Table
	if a.s.fallbacks.readsLeniently(shown) {
		if err := a.enableLenient(nil); err != nil {
			return err
		}
	}
	var rebuild string
	err := a.s.conn.QueryRow(a.ctx, setMissingSQL, m.Schema, m.Table, m.Column, m.Value, m.before).Scan(&rebuild)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case typinput.MayHelp(err):
		return &ConflictError{Slot: a.slot, Table: shown, Want: fmt.Sprintf("to accept the default of column %q", m.Column), Err: err}
	case err == nil && rebuild != "":
		err = a.runSilently(rebuild)
	}
	if err != nil {
		return fmt.Errorf("set what rows from before it have in column %q of %s: %w", m.Column, shown, err)
	}
	return nil
}
