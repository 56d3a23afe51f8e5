package replay

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"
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
	number        int16  // the column's number, which a renaming keeps
	rowType       uint32 // the oid of its type in the rows; 0: they lack it
}

// misfits holds the misfits of one transaction, by the oid of their table.
type misfits map[uint32][]misfit

// builtInTypesEnd is the first oid of a type that may differ between regions and between versions of PostgreSQL.
const builtInTypesEnd = 10_000

// mayBeSameType reports whether the type of a value in another region may be the type of a column here. In a
// stand-in for a table, text takes the place of each type that is not built in.
func mayBeSameType(rowType, columnType uint32) bool {
	if rowType < builtInTypesEnd {
		return rowType == columnType
	}
	return columnType >= builtInTypesEnd || columnType == pgtype.TextOID
}

// misfitsOf compares the columns of rows with the columns of their table. Rows need not have the generated
// columns. The order of columns does not count, because an image can change it.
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

// refuse returns the conflict of a misfit, unless Config.AcceptMisfit accepts it.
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

// awaited are relations whose rows precede the command that creates them: CREATE TABLE
// AS writes rows first, and its message can only be written when the command has ended.
// These rows are skipped. When the message arrives, the transaction is read a second
// time for them, so that none has to be kept in memory, however many there are.
type awaited struct {
	relations map[uint32]*entry.Relation // by the oid in their own region
	from      int                        // number of the body with the first of their changes
	reader    *entry.Reader              // reader as it was at the beginning of that body; nil: the first body
	overtaken bool                       // a schema change has followed the first of their changes
}

// wantTable is the expectation in a conflict about a missing table.
const wantTable = "the table to exist"

func isMissing(err error) bool {
	conflict, ok := errors.AsType[*ConflictError](err)
	return ok && conflict.Want == wantTable
}

// wait records that the table of a change does not exist yet.
func (a *applier) wait(rel *entry.Relation) {
	if a.awaited.relations == nil {
		a.awaited = awaited{relations: make(map[uint32]*entry.Relation), from: a.bodies, reader: a.begun}
	}
	a.awaited.relations[rel.ID] = rel
}

// waits reports whether the relation's changes are skipped for now.
func (a *applier) waits(rel *entry.Relation) bool {
	return a.awaited.relations != nil && a.awaited.relations[rel.ID] != nil
}

// unmet returns the error for a transaction that ended before the tables were created.
func (a *applier) unmet() error {
	if err := a.standIns(); err != nil {
		return a.at(err)
	}
	for _, rel := range a.awaited.relations {
		return &ConflictError{Slot: a.slot, Table: rel.Schema + "." + rel.Name, Want: wantTable}
	}
	return nil
}

// fill applies the skipped changes of tables that a schema change has just created.
// Rows that the command's own script wrote are removed first.
func (a *applier) fill(made []uint32) error {
	if a.awaited.relations == nil {
		return nil
	}
	a.awaited.overtaken = true
	wanted := make(map[uint32]bool, len(made))
	for _, id := range made {
		if rel := a.awaited.relations[id]; rel != nil {
			wanted[id] = true
			delete(a.awaited.relations, id)
			if err := a.clear(rel); err != nil {
				return err
			}
		}
	}
	if len(wanted) == 0 {
		return nil
	}
	earlier := maps.Clone(a.misfits)
	err := a.again(func(c *entry.Change) error {
		switch {
		case c.Op == entry.Truncate:
			c.Truncate = slices.DeleteFunc(slices.Clone(c.Truncate), func(rel *entry.Relation) bool { return !wanted[rel.ID] })
		case c.Relation == nil || !wanted[c.Relation.ID]:
			return nil
		}
		return a.change(c)
	})
	a.misfits = earlier // An extension's script may have changed its table after it wrote some of these rows.
	if len(a.awaited.relations) == 0 {
		a.awaited = awaited{}
	}
	return err
}

// clear removes the rows of a table, if it has any.
func (a *applier) clear(rel *entry.Relation) error {
	p, err := a.plan(rel)
	if err != nil {
		return err
	}
	var some bool
	if err := a.s.conn.QueryRow(a.ctx, "SELECT EXISTS (SELECT FROM ONLY "+p.target.name+")").Scan(&some); err != nil {
		return fmt.Errorf("look into %s: %w", p.target.shown, err)
	}
	if !some {
		return nil
	}
	return a.empty(rel.Schema, rel.Name)
}

var errEnough = errors.New("read up to the present change")

// again yields the changes of this transaction from the first skipped one up to the
// current one.
func (a *applier) again(yield func(c *entry.Change) error) error {
	r := entry.NewReader(a.s.relations)
	if a.awaited.reader != nil {
		r = a.awaited.reader
		a.awaited.reader = r.Clone()
	}
	body := 0
	read := func(b []byte) error {
		body++
		if body < a.awaited.from {
			return nil
		}
		r.Feed(b)
		for n := 1; ; n++ {
			if body == a.bodies && n >= a.changes {
				return errEnough
			}
			c, ok, err := r.Next()
			if err != nil {
				return err
			}
			if !ok {
				return nil
			}
			if err := yield(&c); err != nil {
				return err
			}
		}
	}
	var err error
	if a.tx.Payload.Type == entry.TypeCommit {
		err = a.tx.Fragments(read)
	} else {
		err = read(a.tx.Payload.Body)
	}
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

// standIns keeps the rows of tables that a transaction created within EXPLAIN ANALYZE. No event trigger fires
// there, so the leader sends their definition in a later transaction, which replaces the stand-in. The rows are
// acknowledged, and must not depend on that later transaction.
func (a *applier) standIns() error {
	// The leader sends such a table before the next command.
	if len(a.awaited.relations) == 0 || a.awaited.overtaken {
		return nil
	}
	made := slices.Sorted(maps.Keys(a.awaited.relations))
	for _, id := range made {
		rel := a.awaited.relations[id]
		if !unreported(rel) {
			return nil
		}
		err := a.command("stand-in for a table", func(ctx context.Context, conn *pgx.Conn, _ []byte) error { return makeStandIn(ctx, conn, rel) }, nil)
		if errors.Is(err, errNoStandIn) {
			return nil
		}
		if err != nil {
			return err
		}
		a.s.cfg.Logger.Info("keeping the rows of a table created within EXPLAIN ANALYZE until its definition arrives", "slot", a.slot,
			"table", rel.Schema+"."+rel.Name)
	}
	a.changes = math.MaxInt // up to the end of the transaction
	return a.fill(made)
}

// unreported reports whether no event trigger has seen a table: each gives a table without a key
// REPLICA IDENTITY FULL.
func unreported(rel *entry.Relation) bool {
	return rel.Identity == 'd' && !slices.ContainsFunc(rel.Columns, func(c entry.Column) bool { return c.Key })
}

var errNoStandIn = errors.New("no definition of the table will follow")

func makeStandIn(ctx context.Context, conn *pgx.Conn, rel *entry.Relation) error {
	names, types, modifiers := []string{}, []uint32{}, []int32{}
	for _, c := range rel.Columns {
		names, types, modifiers = append(names, c.Name), append(types, c.TypeOID), append(modifiers, c.TypeMod)
	}
	var can bool
	err := queryRow(ctx, conn, "SELECT to_regclass('quorate.unsent') IS NOT NULL").Scan(&can)
	if err == nil && can {
		err = conn.QueryRow(ctx, "SELECT quorate.make_stand_in($1, $2, $3, $4, $5)", rel.Schema, rel.Name, names, types, modifiers).Scan(&can)
	}
	if err == nil && !can {
		return errNoStandIn
	}
	return err
}
