package replay

import (
	"encoding/json"
	"fmt"
	"slices"

	"quorate/replication/sqltext"
)

// The server evaluates the default of a new column, although this region then takes the leader's value. Here the default may
// raise an error, or give a value that a constraint refuses. Such a command is run again with the leader's value in its text.

// newDefaults lists the defaults that a command evaluates.
func (e *effects) newDefaults() []sqltext.NewDefault {
	return sqltext.NewDefaults(e.Statement, e.Settings["standard_conforming_strings"] == "off")
}

func (f *fallbackState) canSkipDefaults(r refusal) bool {
	return r.conflict != nil && r.conflict.Want == wantSchemaChange && f.refusedDefaults == r.conflict.Slot && f.skippedDefaults < r.conflict.Slot
}

func (f *fallbackState) enableSkipDefaults(r refusal) { f.skippedDefaults = r.conflict.Slot }

// familySQL returns the columns of some tables and their heirs, whether one of them has rows, and the only elements of some arrays.
const familySQL = `
	WITH RECURSIVE family (oid) AS (SELECT to_regclass(n)::oid FROM unnest($1::text[]) n UNION SELECT i.inhrelid FROM pg_inherits i JOIN family f ON i.inhparent = f.oid)
	SELECT ARRAY (SELECT DISTINCT a.attname::text FROM family f JOIN pg_attribute a ON a.attrelid = f.oid),
	       EXISTS (SELECT FROM family f WHERE pg_relation_size(f.oid) > 0),
	       ARRAY (SELECT (v::text[])[1] FROM unnest($2::text[]) WITH ORDINALITY u (v, place) ORDER BY place)`

// withoutDefaults returns the message of a command with constants for those defaults whose results no row keeps: the leader
// has sent the value or the rows, or there are no rows. It leaves out a column that the command only merges with an existing one.
func (a *applier) withoutDefaults(e *effects, content []byte) ([]byte, error) {
	defaults := e.newDefaults()
	if len(defaults) == 0 {
		return content, nil
	}
	if err := a.settle(); err != nil {
		return nil, err
	}
	var tables, existing []string
	for _, o := range e.Objects {
		if o.Type == "table" {
			tables = append(tables, o.Identity)
		}
	}
	sent := slices.Concat(e.Missing, e.Unset)
	var arrays, values []*string
	for _, m := range sent {
		arrays = append(arrays, m.Value)
	}
	var hasRows bool
	if err := a.s.conn.QueryRow(a.ctx, familySQL, tables, arrays).Scan(&existing, &hasRows, &values); err != nil {
		return nil, fmt.Errorf("look at the tables to which a command adds columns: %w", err)
	}
	place := func(column string) int {
		return slices.IndexFunc(sent, func(m missingValue) bool { return m.Column == column })
	}
	keepsRows := len(tables) == 0 || hasRows && (len(e.Empties) == 0 || len(e.Computed) > 0)
	defaults = slices.DeleteFunc(defaults, func(d sqltext.NewDefault) bool {
		return slices.Contains(existing, d.Column) || keepsRows && place(d.Column) < 0
	})
	var message map[string]json.RawMessage
	err := json.Unmarshal(content, &message)
	if err != nil {
		return nil, fmt.Errorf("decode a schema change: %w", err)
	}
	message["statement"], err = json.Marshal(sqltext.WithConstants(e.Statement, defaults, func(column string) string {
		if i := place(column); i >= 0 && values[i] != nil {
			return sqltext.Literal(*values[i])
		}
		return "NULL"
	}))
	if err != nil {
		return nil, err
	}
	return json.Marshal(message)
}
