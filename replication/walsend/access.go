package walsend

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/jackc/pgx/v5"

	"quorate/replication/entry"
)

// privileges are what the server says about the consumer's role today.
type privileges struct {
	roles     []string // those whose privileges it has, and "" for PUBLIC
	readsAll  bool
	bypassRLS bool
}

func (p *privileges) among(roles []string) bool {
	return slices.ContainsFunc(roles, func(role string) bool { return slices.Contains(p.roles, role) })
}

// reads reports whether the role may select all rows and columns of a table in some state.
func (p *privileges) reads(t *table) bool {
	granted := p.readsAll || p.among(t.Readers) && (t.SchemaUsers == nil || p.among(t.SchemaUsers))
	return granted && (!t.RowSecurity || p.bypassRLS || t.Exempt != "" && slices.Contains(p.roles, t.Exempt))
}

// grant is SELECT on a column of a table of the server or, with column 0, on the whole table.
type grant struct {
	table  uint32
	column int16
}

// access decides which tables the role may read, and remembers what its verdicts rest on.
type access struct {
	server *server
	future *future

	role   *privileges // nil: there is no verdict
	relied map[grant]bool
}

func (a *access) forget() { a.role, a.relied = nil, nil }

// check refuses a table unless the role may select the columns, with no row security in the way, from the
// table or from one of its ancestors.
//
// The server decides about a table that it has, under whatever name: a GRANT then lets a stream go on, and a
// REVOKE stops it. A table that was dropped counts as it was then, and a former ancestor as it was when it lost
// the partition. A privilege on another table or column that has taken the name counts for nothing.
func (a *access) check(ctx context.Context, at place, relation *entry.Relation, lineage []*table, columns []string) (err error) {
	if a.role == nil {
		if a.role, err = a.server.privileges(ctx); err != nil {
			return err
		}
		a.relied = make(map[grant]bool)
	}
	if a.server.committed(at.tx) { // the OID says that it is the same table, without reading ahead
		now, err := a.server.table(ctx, lineage[0].tableName)
		if err != nil {
			return err
		}
		if now.oid == relation.ID && now.open && now.granted {
			a.relied[grant{table: now.oid}] = true
			return nil
		}
	}
	for i, t := range lineage {
		if reads, err := a.readsThrough(ctx, at, lineage[:i+1], columns, placesOf(columns, t, relation)); err != nil || reads {
			return err
		}
	}
	return errorf(codeInsufficientPrivilege, "permission denied for published table %s", lineage[0].tableName).
		hint("The role needs SELECT on the table, USAGE on its schema, and BYPASSRLS if it has row security. If the table was dropped, grant pg_read_all_data.")
}

// placesOf returns the indexes that columns have among the stored ones of a relation, or of its ancestor t.
func placesOf(columns []string, t *table, relation *entry.Relation) []int {
	stored := storedColumns(relation, t)
	if t.Partitioned != nil {
		stored = slices.DeleteFunc(slices.Clone(t.Partitioned.Columns), func(c string) bool { return slices.Contains(t.Generated, c) })
	}
	places := make([]int, len(columns))
	for i, name := range columns {
		if places[i] = slices.Index(stored, name); places[i] < 0 {
			return nil
		}
	}
	return places
}

// readsThrough reports whether the role may select the rows of a table from the last element of its lineage.
func (a *access) readsThrough(ctx context.Context, at place, lineage []*table, columns []string, places []int) (bool, error) {
	var grants []grant
	var exists bool
	later, err := a.future.consult(ctx, at, lineage, places, func(later fate) error {
		now, err := a.server.table(ctx, later.name)
		switch exists, grants = now.oid != 0, nil; {
		case err != nil || !now.open:
		case now.granted:
			grants = []grant{{table: now.oid}}
		default:
			grants, err = a.server.columnGrants(ctx, now.oid, columns, later.places)
		}
		return err
	})
	switch {
	case err != nil:
		return false, err
	case later.dropped || !exists:
		return a.role.reads(later.holder), nil
	case later.detached && !a.role.reads(later.holder):
		return false, nil
	}
	for _, g := range grants {
		a.relied[g] = true
	}
	return grants != nil, nil
}

// holds reports whether all verdicts since forget would be the same now. It takes two queries for any number of tables.
func (a *access) holds(ctx context.Context) (bool, error) {
	if a.role == nil {
		return true, nil
	}
	role, err := a.server.privileges(ctx)
	if err != nil || !reflect.DeepEqual(role, a.role) {
		return false, err
	}
	var tables []uint32
	var columns []int16
	for g := range a.relied {
		tables, columns = append(tables, g.table), append(columns, g.column)
	}
	var holds bool
	err = a.server.conn.QueryRow(ctx, `
		SELECT count(*) = coalesce(cardinality($2::oid[]), 0)
		  FROM ROWS FROM (unnest($2::oid[]), unnest($3::int2[])) g (relation, attnum) JOIN pg_class c ON c.oid = g.relation JOIN pg_roles r ON r.rolname = $1
		 WHERE CASE WHEN NOT (`+tableIsOpen+`) THEN false WHEN g.attnum = 0 THEN has_table_privilege(r.oid, c.oid, 'SELECT')
		            ELSE has_column_privilege(r.oid, c.oid, g.attnum, 'SELECT') END`, a.server.role, tables, columns).Scan(&holds)
	if err != nil {
		return false, fmt.Errorf("check the privileges of role %q again: %w", a.server.role, err)
	}
	return holds, nil
}

func (s *server) privileges(ctx context.Context) (*privileges, error) {
	var p privileges
	err := s.conn.QueryRow(ctx, `
		SELECT ARRAY(SELECT o.rolname::text FROM pg_roles o WHERE pg_has_role(r.oid, o.oid, 'USAGE') ORDER BY o.oid) || ''::text,
		       pg_has_role(r.oid, 'pg_read_all_data', 'USAGE'), r.rolsuper OR r.rolbypassrls
		  FROM pg_roles r WHERE r.rolname = $1`, s.role).Scan(&p.roles, &p.readsAll, &p.bypassRLS)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, errorf(codeUndefinedObject, "role %q does not exist", s.role)
	}
	if err != nil {
		return nil, fmt.Errorf("read the privileges of role %q: %w", s.role, err)
	}
	return &p, nil
}

// tableIsOpen is the condition that neither its schema nor row security keeps role r from table c.
const tableIsOpen = `has_schema_privilege(r.oid, c.relnamespace, 'USAGE')
	AND (NOT c.relrowsecurity OR r.rolsuper OR r.rolbypassrls OR NOT c.relforcerowsecurity AND pg_has_role(r.oid, c.relowner, 'USAGE'))`

// presentTable is a table of the server. The OID is 0 if there is none.
type presentTable struct {
	oid     uint32
	open    bool // see tableIsOpen
	granted bool // the role has SELECT on the whole table
}

func (s *server) table(ctx context.Context, name tableName) (presentTable, error) {
	var t presentTable
	err := s.conn.QueryRow(ctx, `
		SELECT c.oid, coalesce(`+tableIsOpen+`, false), coalesce(has_table_privilege(r.oid, c.oid, 'SELECT'), false)
		  FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace LEFT JOIN pg_roles r ON r.rolname = $3
		 WHERE n.nspname = $1 AND c.relname = $2 AND c.relkind IN ('r', 'p')`, name.Schema, name.Name, s.role).Scan(&t.oid, &t.open, &t.granted)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return t, fmt.Errorf("look up table %s: %w", name, err)
	}
	return t, nil
}

// columnGrants returns the role's grants on the stored columns at some places; nil if it lacks one. A column that
// has one of the names must be granted too: seeding can give a table that inherits another order of columns.
func (s *server) columnGrants(ctx context.Context, table uint32, names []string, places []int) ([]grant, error) {
	rows, _ := s.conn.Query(ctx, `
		SELECT c.attnum, coalesce(has_column_privilege((SELECT r.oid FROM pg_roles r WHERE r.rolname = $1), $2::oid, c.attnum, 'SELECT'), false), c.place = ANY ($4::integer[])
		  FROM (SELECT a.attnum, a.attname, row_number() OVER (ORDER BY a.attnum) - 1 AS place FROM pg_attribute a
		         WHERE a.attrelid = $2::oid AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = '') c
		 WHERE c.attname = ANY ($3::text[]) OR c.place = ANY ($4::integer[])`, s.role, table, names, append([]int{}, places...))
	var grants []grant
	var column int16
	var granted, placed bool
	all, found := true, 0
	_, err := pgx.ForEachRow(rows, []any{&column, &granted, &placed}, func() error {
		grants, all = append(grants, grant{table, column}), all && granted
		if placed {
			found++
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read the privileges of role %q on columns: %w", s.role, err)
	}
	if !all || found < len(names) {
		return nil, nil
	}
	return grants, nil
}
