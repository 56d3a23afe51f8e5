package replay

import (
	"fmt"
	"maps"
	"time"

	"quorate/replication/typinput"
)

// A row may hold a value whose text PostgreSQL does not accept: see package typinput. Its input
// functions are slower, so a table gets them only for liftedFor after it has refused a row.

func (f *fallbackState) readsLeniently(table string) bool { return time.Now().Before(f.lenient[table]) }

func (f *fallbackState) canReadLeniently(r refusal) bool {
	return r.conflict != nil && r.conflict.Table != "" && typinput.MayHelp(r.conflict.Err) && !f.readsLeniently(r.conflict.Table)
}

func (f *fallbackState) enableLenient(r refusal) {
	if f.lenient == nil {
		f.lenient = make(map[string]time.Time)
	}
	maps.DeleteFunc(f.lenient, func(table string, _ time.Time) bool { return !f.readsLeniently(table) })
	f.lenient[r.conflict.Table] = time.Now().Add(liftedFor)
}

// readLeniently replaces the input functions of a table's types until putBack, if the table has
// needed that.
func (a *applier) readLeniently(t *target) error {
	if !a.s.fallbacks.readsLeniently(t.shown) {
		return nil
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	var types []uint32
	if err := a.s.conn.QueryRow(a.ctx, "WITH RECURSIVE "+typesUsed+" SELECT ARRAY(SELECT oid FROM used)", t.oid).Scan(&types); err != nil {
		return fmt.Errorf("list the types of table %s: %w", t.shown, err)
	}
	return a.enableLenient(types)
}

func (a *applier) enableLenient(types []uint32) error {
	a.lifts.lenient = true
	return typinput.Enable(a.ctx, a.s.conn, types)
}
