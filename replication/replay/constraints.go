package replay

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgversion"
	"quorate/replication/typinput"
)

// The region that wrote the rows has validated them and run its triggers, and the rows that the triggers wrote are
// replicated as well. Here a constraint may decide differently, because it compares with now() or reads a table
// that is filled later, and a trigger would write its rows twice. So both are disabled where they would have an
// effect, with changes to the catalog within the replaying transaction, which are undone before it commits. No
// other session sees them, and a crash or an error leaves nothing behind.
//
// VACUUM changes the row of a table in pg_class in place. Since the minor releases of November 2024 it waits for
// transactions that have changed that row. In earlier releases its update could be lost, and with it relfrozenxid,
// so there VACUUM is kept off the table.

// liftedFor is how long the constraints of a table stay disabled in replay after one
// has refused a row of the log. Each later refusal costs a repeated batch.
const liftedFor = time.Minute

// lifts records what a transaction has disabled.
type lifts struct {
	tables  []string // assignments that restore rows of pg_class, each with its WHERE
	domains []string // oids of pg_constraint
	notNull []string // oids of pg_type
	columns []string // statements that undo liftNotNull
	trees   bool     // pg_node_tree can be read
	xml     bool     // xml is not parsed
	lenient bool     // some types have other input functions
}

func (l *lifts) any() bool {
	return len(l.tables)+len(l.domains)+len(l.notNull)+len(l.columns) > 0 || l.trees || l.xml || l.lenient
}

// lift disables the constraints and triggers of a table that replay would meet.
func (a *applier) lift(t *target) error {
	if t.judged {
		return nil
	}
	// A repair is not repeated with fallbacks, so it lends rights and disables constraints from the start.
	t.judged, t.lends = true, a.touched != nil || a.s.fallbacks.lends[t.shown]
	if err := a.readLeniently(t); err != nil {
		return err
	}
	constraints := a.touched != nil || time.Now().Before(a.s.fallbacks.lifted[t.shown])
	if !constraints && !t.fires && !t.trees {
		return nil
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	if t.trees {
		if err := a.readTrees(t.oid); err != nil {
			return err
		}
	}
	if !constraints && !t.fires {
		return nil
	}
	if err := a.liftTable(t); err != nil {
		return fmt.Errorf("disable triggers and constraints of table %s: %w", t.shown, err)
	}
	if !constraints {
		return nil
	}
	if err := a.liftDomains(t); err != nil {
		return fmt.Errorf("disable domain constraints of table %s: %w", t.shown, err)
	}
	undo, err := a.liftNotNull(t.oid)
	if err != nil {
		return err
	}
	a.lifts.columns = append(a.lifts.columns, undo...)
	return a.trustXML(t.oid)
}

// liftNotNull disables the NOT NULL constraints of a relation that are not valid, which PostgreSQL has from version 18 on.
// Older rows may violate them. It returns the statements that undo this.
func (a *applier) liftNotNull(relation uint32) ([]string, error) {
	if pgversion.Major(a.s.conn.PgConn().ParameterStatus("server_version")) < 18 {
		return nil, nil
	}
	rows, _ := a.s.conn.Query(a.ctx, `UPDATE pg_attribute SET attnotnull = false WHERE attrelid = $1 AND attnotnull
		AND attnum = ANY (ARRAY (SELECT conkey[1] FROM pg_constraint WHERE conrelid = $1 AND contype = 'n' AND NOT convalidated))
		RETURNING format('UPDATE pg_attribute SET attnotnull = true WHERE attrelid = %s AND attnum = %s', attrelid, attnum)`, relation)
	undo, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("disable the NOT NULL constraints that are not valid: %w", err)
	}
	return undo, nil
}

// trustXML lets a relation receive XML without parsing it. The type stores text, and functions
// such as xmlelement make values that the parser refuses, for example from a control character.
func (a *applier) trustXML(relation uint32) error {
	tag, err := a.s.conn.Exec(a.ctx, `WITH RECURSIVE `+typesUsed+`
		UPDATE pg_type SET typinput = 'textin'::regproc WHERE oid = 'xml'::regtype AND typinput <> 'textin'::regproc
		AND 'xml'::regtype IN (SELECT oid FROM used)`, relation)
	if err != nil {
		return fmt.Errorf("disable the parsing of XML: %w", err)
	}
	a.lifts.xml = a.lifts.xml || tag.RowsAffected() > 0
	return nil
}

// readTrees allows a relation to receive values of type pg_node_tree, as in a copy of a
// catalog. The type stores text, and only refuses to read it.
func (a *applier) readTrees(relation uint32) error {
	tag, err := a.s.conn.Exec(a.ctx, `UPDATE pg_type SET typinput = 'textin'::regproc WHERE oid = 'pg_node_tree'::regtype AND typinput <> 'textin'::regproc
		AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = $1 AND atttypid = 'pg_node_tree'::regtype)`, relation)
	if err != nil {
		return fmt.Errorf("let pg_node_tree be read: %w", err)
	}
	a.lifts.trees = a.lifts.trees || tag.RowsAffected() > 0
	return nil
}

func (a *applier) liftTable(t *target) error {
	mode := "ROW EXCLUSIVE"
	if !vacuumWaits(a.s.conn.PgConn().ParameterStatus("server_version")) {
		mode = "SHARE UPDATE EXCLUSIVE"
	}
	if _, err := a.s.conn.Exec(a.ctx, "LOCK TABLE ONLY "+t.name+" IN "+mode+" MODE"); err != nil {
		return err
	}
	var before string
	err := a.s.conn.QueryRow(a.ctx, `SELECT format('relchecks = %s, relhastriggers = %L, relhasrules = %L, relispartition = %L WHERE oid = %s',
		relchecks, relhastriggers, relhasrules, relispartition, oid) FROM pg_class WHERE oid = $1`, t.oid).Scan(&before)
	if err != nil {
		return err
	}
	a.lifts.tables = append(a.lifts.tables, before)
	_, err = a.s.conn.Exec(a.ctx,
		"UPDATE pg_class SET relchecks = 0, relhastriggers = false, relhasrules = false, relispartition = relispartition AND $2 WHERE oid = $1",
		t.oid, t.siblings > 0)
	return err
}

// typesUsed is the part of a WITH RECURSIVE that finds the types of the columns of table
// $1, and the types that these are made of.
const typesUsed = `used (oid) AS (
		SELECT atttypid FROM pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
		UNION
		SELECT inner_.oid FROM used JOIN pg_type y ON y.oid = used.oid, LATERAL (
			SELECT unnest(ARRAY[y.typbasetype, y.typelem]) AS oid
			UNION ALL SELECT rngsubtype FROM pg_range WHERE y.oid IN (rngtypid, rngmultitypid)
			UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = y.typrelid AND attnum > 0 AND NOT attisdropped) inner_
		 WHERE inner_.oid <> 0)`

// liftDomains disables the constraints of every domain in the table's columns, at any
// depth.
func (a *applier) liftDomains(t *target) error {
	var domains []uint32
	err := a.s.conn.QueryRow(a.ctx, `
		WITH RECURSIVE `+typesUsed+`
		SELECT array_agg(y.oid) FROM used JOIN pg_type y ON y.oid = used.oid AND y.typtype = 'd'`, t.oid).Scan(&domains)
	if err != nil || len(domains) == 0 {
		return err
	}
	for _, l := range []struct {
		into *[]string
		sql  string
	}{
		{&a.lifts.domains, "UPDATE pg_constraint SET contype = '-' WHERE contypid = ANY ($1) AND contype = 'c' RETURNING oid::text"},
		{&a.lifts.notNull, "UPDATE pg_type SET typnotnull = false WHERE oid = ANY ($1) AND typnotnull RETURNING oid::text"},
	} {
		rows, err := a.s.conn.Query(a.ctx, l.sql, domains)
		if err != nil {
			return err
		}
		oids, err := pgx.CollectRows(rows, pgx.RowTo[string])
		if err != nil {
			return err
		}
		*l.into = append(*l.into, oids...)
	}
	return nil
}

// putBack enables again what the transaction has disabled. Everything before must have
// been sent.
func (a *applier) putBack() error {
	if !a.lifts.any() && !a.pl.confined && len(a.pl.ordinary) == 0 {
		return nil
	}
	if err := a.pl.restoreColumns(); err != nil {
		return err
	}
	if err := a.pl.drain(); err != nil {
		return err
	}
	if a.pl.confined {
		a.pl.confined = false
		if _, err := a.s.conn.Exec(a.ctx, "SELECT quorate.end_confinement()"); err != nil {
			return fmt.Errorf("end the use of an owner's rights: %w", err)
		}
	}
	if !a.lifts.any() {
		return nil
	}
	if a.lifts.lenient {
		if err := typinput.Disable(a.ctx, a.s.conn); err != nil {
			return err
		}
	}
	var b strings.Builder
	for _, table := range a.lifts.tables {
		fmt.Fprintf(&b, "UPDATE pg_class SET %s;", table)
	}
	for _, statement := range a.lifts.columns {
		b.WriteString(statement + ";")
	}
	if len(a.lifts.domains) > 0 {
		fmt.Fprintf(&b, "UPDATE pg_constraint SET contype = 'c' WHERE oid IN (%s);", strings.Join(a.lifts.domains, ", "))
	}
	if len(a.lifts.notNull) > 0 {
		fmt.Fprintf(&b, "UPDATE pg_type SET typnotnull = true WHERE oid IN (%s);", strings.Join(a.lifts.notNull, ", "))
	}
	if a.lifts.trees {
		b.WriteString("UPDATE pg_type SET typinput = 'pg_node_tree_in'::regproc WHERE oid = 'pg_node_tree'::regtype;")
	}
	if a.lifts.xml {
		b.WriteString("UPDATE pg_type SET typinput = 'xml_in'::regproc WHERE oid = 'xml'::regtype;")
	}
	if _, err := a.s.conn.PgConn().Exec(a.ctx, b.String()).ReadAll(); err != nil {
		return fmt.Errorf("enable triggers and constraints again: %w", err)
	}
	a.lifts = lifts{}
	for _, t := range a.s.plans.targets {
		t.judged = false
	}
	return nil
}

// canLift reports whether a failed batch may succeed if the constraints of the table that
// refused a row are disabled.
func (f *fallbackState) canLift(r refusal) bool {
	var pg *pgconn.PgError
	if r.conflict == nil || r.conflict.Table == "" || !errors.As(r.conflict.Err, &pg) {
		return false
	}
	if pg.Code == "23505" || pg.Code == "23P01" { // uniqueness and exclusion concern all rows together
		return false
	}
	// If the constraints were disabled already, the cause is another one.
	return !time.Now().Before(f.lifted[r.conflict.Table])
}

func (f *fallbackState) enableLift(r refusal) {
	if f.lifted == nil {
		f.lifted = make(map[string]time.Time)
	}
	maps.DeleteFunc(f.lifted, func(_ string, until time.Time) bool { return time.Now().After(until) })
	f.lifted[r.conflict.Table] = time.Now().Add(liftedFor)
}

// vacuumWaits reports whether VACUUM waits for a transaction that has changed the row
// in pg_class that VACUUM changes in place.
func vacuumWaits(version string) bool {
	var major, minor int
	if _, err := fmt.Sscanf(version, "%d.%d", &major, &minor); err != nil {
		return false
	}
	since := map[int]int{15: 10, 16: 6, 17: 2}
	return major > 17 || since[major] > 0 && minor >= since[major]
}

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
	file, instead uint32 // the relfilenodes of the table itself and of the empty table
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

// hollowOut makes the tables appear empty whose rows a command may check: the tables that it changes, with all
// their children, the tables with a column of a changed domain, and the tables that refer to a table whose rows
// follow.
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
