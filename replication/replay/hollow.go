package replay

import (
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// A schema change may check rows against a new constraint. The leader has done that.
// Here the result may differ, for example for CHECK (until > now()) some minutes later.
// A command that was refused for that reason is run again with tables that appear
// empty: pg_class points to an empty file while it runs, within this transaction and
// under a lock that blocks all readers.

// wantSchemaChange is the expectation in the conflict of a refused schema change.
const wantSchemaChange = "the schema change to apply"

// hollow is a table that appears empty.
type hollow struct {
	oid           uint32
	file, instead uint32 // the table's own relfilenode, and that of the empty table
	empty         string // name of the empty table
	indexes       int
}

// refusedRows reports whether a schema change was refused because of rows.
func refusedRows(err error) bool {
	var pg *pgconn.PgError
	if !errors.As(err, &pg) || len(pg.Code) != 5 || pg.Code == "23505" || pg.Code == "23P01" {
		return false // to check uniqueness PostgreSQL builds an index, which needs the rows
	}
	switch pg.Code[:2] {
	case "22", "23", "38", "39", "P0":
		return true
	}
	return false
}

// canTrustDomains reports whether a refused schema change may succeed without the checks of domains. Unlike a table that
// appears empty, that helps a command which rewrites its table.
func (f *fallbackState) canTrustDomains(r refusal) bool {
	pg, ok := errors.AsType[*pgconn.PgError](r.err)
	return ok && pg.TableName == "" && f.canHollow(r) && f.trustedDomains < r.conflict.Slot
}

func (f *fallbackState) enableTrustDomains(r refusal) { f.trustedDomains = r.conflict.Slot }

// withoutDomainChecks runs a command that changes a table while no domain has a check, if the fallback asks for that.
func (a *applier) withoutDomainChecks(e *effects, run func() error) error {
	if a.s.fallbacks.trustedDomains < a.slot || e.Tag != "ALTER TABLE" {
		return run()
	}
	if err := a.settle(); err != nil {
		return err
	}
	var checks []uint32
	err := a.s.conn.QueryRow(a.ctx, `WITH lifted AS (UPDATE pg_constraint SET contype = '-' WHERE contypid >= 16384 AND contype = 'c' RETURNING oid)
		SELECT ARRAY (TABLE lifted)`).Scan(&checks)
	if err != nil {
		return fmt.Errorf("disable the checks of domains: %w", err)
	}
	if err := run(); err != nil {
		return err
	}
	if _, err := a.s.conn.Exec(a.ctx, "UPDATE pg_constraint SET contype = 'c' WHERE oid = ANY ($1)", checks); err != nil {
		return fmt.Errorf("enable the checks of domains again: %w", err)
	}
	return nil
}

// canHollow reports whether a refused schema change may succeed if the tables that it checks
// appear empty.
func (f *fallbackState) canHollow(r refusal) bool {
	return r.conflict != nil && r.conflict.Want == wantSchemaChange && refusedRows(r.conflict.Err) && !f.hollows[r.conflict.Slot]
}

func (f *fallbackState) enableHollow(r refusal) {
	if f.hollows == nil || len(f.hollows) > 100 {
		f.hollows = make(map[uint64]bool)
	}
	f.hollows[r.conflict.Slot] = true
}

// hollowOut makes the tables appear empty whose rows a command may check: those that it
// changes, with all that inherit from them, those with a column of a changed domain, and
// those that refer to a table whose rows follow.
func (a *applier) hollowOut(e *effects) ([]hollow, error) {
	var tables, types []string
	for _, o := range e.Objects {
		switch o.Type {
		case "table":
			tables = append(tables, o.Identity)
		case "type", "domain", "domain constraint":
			types = append(types, o.Identity[strings.LastIndex(o.Identity, " on ")+1:])
		}
	}
	var referred []string
	for _, t := range e.Referred {
		referred = append(referred, pgx.Identifier{t.Schema, t.Table}.Sanitize())
	}
	rows, err := a.s.conn.Query(a.ctx, `
		WITH RECURSIVE used (oid) AS (
			SELECT to_regtype(n)::oid FROM unnest($2::text[]) n
			UNION SELECT y.oid FROM used u JOIN pg_type y ON y.typbasetype = u.oid OR y.typelem = u.oid),
		family (oid) AS (
			SELECT to_regclass(n)::oid FROM unnest($1::text[]) n
			UNION SELECT a.attrelid FROM pg_attribute a JOIN used u ON u.oid = a.atttypid
			UNION SELECT k.conrelid FROM unnest($3::text[]) n JOIN pg_constraint k ON k.confrelid = to_regclass(n)
			UNION SELECT i.inhrelid FROM pg_inherits i JOIN family f ON i.inhparent = f.oid)
		SELECT c.oid::regclass::text FROM family f JOIN pg_class c ON c.oid = f.oid WHERE c.relkind = 'r' AND pg_relation_size(c.oid) > 0`, tables, types, referred)
	if err != nil {
		return nil, fmt.Errorf("list the tables of a schema change: %w", err)
	}
	var names []string
	for rows.Next() {
		var name string
		if err := rows.Scan(&name); err != nil {
			return nil, err
		}
		names = append(names, name)
	}
	if err := rows.Err(); err != nil {
		return nil, fmt.Errorf("list the tables of a schema change: %w", err)
	}
	out := make([]hollow, len(names))
	for i, name := range names {
		if out[i], err = a.hollowTable(name); err != nil {
			return nil, fmt.Errorf("make table %s appear empty: %w", name, err)
		}
	}
	return out, nil
}

const hollowSQL = `SELECT c.relfilenode, (SELECT count(*) FROM pg_index i WHERE i.indrelid = c.oid) FROM pg_class c WHERE c.oid = $1`

func (a *applier) hollowTable(name string) (hollow, error) {
	var h hollow
	if _, err := a.s.conn.Exec(a.ctx, "LOCK TABLE ONLY "+name+" IN ACCESS EXCLUSIVE MODE"); err != nil {
		return h, err
	}
	if err := a.s.conn.QueryRow(a.ctx, `SELECT c.oid, format('%I.%I', n.nspname, 'quorate_hollow_' || c.oid)
		FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE c.oid = $1::regclass`, name).Scan(&h.oid, &h.empty); err != nil {
		return h, err
	}
	if err := a.runSilently("CREATE TABLE " + h.empty + " ()"); err != nil {
		return h, err
	}
	if err := a.s.conn.QueryRow(a.ctx, hollowSQL, h.oid).Scan(&h.file, &h.indexes); err != nil {
		return h, err
	}
	err := a.s.conn.QueryRow(a.ctx, `UPDATE pg_class SET relfilenode = (SELECT relfilenode FROM pg_class WHERE oid = $2::regclass)
		WHERE oid = $1 RETURNING relfilenode`, h.oid, h.empty).Scan(&h.instead)
	return h, err
}

// fillIn undoes hollowOut. It returns an error if the command did more than check rows:
// a rewritten table or a new index would lack them.
func (a *applier) fillIn(hollows []hollow) error {
	for _, h := range hollows {
		var file uint32
		var indexes int
		if err := a.s.conn.QueryRow(a.ctx, hollowSQL, h.oid).Scan(&file, &indexes); err != nil {
			return fmt.Errorf("look at a table after a schema change: %w", err)
		}
		if file != h.instead || indexes != h.indexes {
			return &ConflictError{Slot: a.slot, Want: "a schema change that only checks rows"}
		}
		if _, err := a.s.conn.Exec(a.ctx, "UPDATE pg_class SET relfilenode = $2 WHERE oid = $1", h.oid, h.file); err != nil {
			return fmt.Errorf("restore a table's rows: %w", err)
		}
		if err := a.runSilently("DROP TABLE " + h.empty); err != nil {
			return fmt.Errorf("drop the empty stand-in for a table: %w", err)
		}
	}
	return nil
}
