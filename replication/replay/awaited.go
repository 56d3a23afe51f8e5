package replay

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"quorate/replication/entry"
)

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
