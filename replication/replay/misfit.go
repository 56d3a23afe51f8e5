package replay

import (
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5/pgtype"

	"quorate/replication/entry"
)

// A row that lacks a column of its table, or has another type in it, was decoded with a wrong definition, or the
// table differs from the leader's. Its transaction must not commit, because the server would fill in a default or
// convert the value.
//
// A correct log has such rows too: a schema change is logged when it has ended, after the rows that its event triggers
// or an extension's script have written. So the verdict waits for the end of the transaction. By then that schema
// change has dropped the column, given it the row's type, or replaced all rows of the table.

// misfit is a column of a table here that some rows do not fit.
type misfit struct {
	table, column string
	number        int16  // of the column, which a renaming keeps
	rowType       uint32 // the oid of its type in the rows; 0: they lack it
}

// misfits are those of one transaction, by the oid of their table.
type misfits map[uint32][]misfit

// builtInTypesEnd is the first oid of a type that may differ between regions and between versions of PostgreSQL.
const builtInTypesEnd = 10_000

// mayBeSameType reports whether the type of a value in another region may be that of a column here. In a stand-in
// for a table, text takes the place of each type that is not built in.
func mayBeSameType(rowType, columnType uint32) bool {
	if rowType < builtInTypesEnd {
		return rowType == columnType
	}
	return columnType >= builtInTypesEnd || columnType == pgtype.TextOID
}

// misfitsOf compares the columns of rows with those of their table. Rows need not have the
// generated ones. The order of columns does not count, because an image can change it.
func misfitsOf(rel *entry.Relation, t *target) (found []misfit) {
	types := make(map[string]uint32, len(rel.Columns))
	for _, c := range rel.Columns {
		types[c.Name] = c.TypeOID
	}
	for _, c := range t.columns {
		if rowType, has := types[c.name]; !c.generated && (!has || !mayBeSameType(rowType, c.typeOID)) {
			found = append(found, misfit{table: t.shown, column: c.name, number: c.number, rowType: rowType})
		}
	}
	return found
}

// noteMisfits records that the transaction has a row of a plan.
func (a *applier) noteMisfits(p *plan) {
	for _, m := range p.misfits {
		if a.misfits == nil {
			a.misfits = make(misfits)
		}
		if known := a.misfits[p.target.oid]; !slices.Contains(known, m) {
			a.misfits[p.target.oid] = append(known, m)
		}
	}
}

// refuseMisfits ends a transaction. It returns the conflict of a row that still does not fit its table.
func (a *applier) refuseMisfits() error {
	if len(a.misfits) == 0 {
		return nil
	}
	defer clear(a.misfits)
	if err := a.pl.drain(); err != nil {
		return err
	}
	for _, table := range slices.Sorted(maps.Keys(a.misfits)) {
		for _, m := range a.misfits[table] {
			var columnType uint32
			err := queryRow(a.ctx, a.s.conn, "SELECT coalesce((SELECT atttypid FROM pg_attribute WHERE attrelid = $1 AND attnum = $2 AND NOT attisdropped), 0)",
				table, m.number).Scan(&columnType)
			if err != nil {
				return fmt.Errorf("look at column %q of table %s: %w", m.column, m.table, err)
			}
			if columnType == 0 || m.rowType != 0 && mayBeSameType(m.rowType, columnType) {
				continue
			}
			if err := a.refuse(m); err != nil {
				return err
			}
		}
	}
	return nil
}

// refuse returns the conflict of a misfit, unless Config.AcceptMisfit takes that.
func (a *applier) refuse(m misfit) error {
	conflict := &ConflictError{Slot: a.slot, Table: m.table, Want: fmt.Sprintf("a value of column %q", m.column), Found: "a row without that column", Misfit: true}
	if m.rowType != 0 {
		conflict.Found = fmt.Sprintf("a value of another type, with oid %d", m.rowType)
	}
	if a.s.cfg.AcceptMisfit == nil {
		return conflict
	}
	a.s.cfg.AcceptMisfit(conflict)
	return nil
}

// refuseLacking refuses the contents of a relation that lack one of its columns. They follow their schema change, so
// the verdict need not wait.
func (a *applier) refuseLacking(b *bare, columns []string) error {
	var lacking []string
	err := a.s.conn.QueryRow(a.ctx, `SELECT ARRAY(SELECT attname::text FROM pg_attribute
		WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped AND attgenerated = '' AND attname::text <> ALL ($2::text[]))`, b.oid, columns).Scan(&lacking)
	if err != nil {
		return fmt.Errorf("read the columns of %s: %w", b.quoted(), err)
	}
	for _, column := range lacking {
		if err := a.refuse(misfit{table: b.schema + "." + b.name, column: column}); err != nil {
			return err
		}
	}
	return nil
}
