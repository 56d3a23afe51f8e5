// Package asowner streams rows of an application's table, and lends no rights to the table's owner.
//
// Even a SELECT runs code that the owner has chosen, because the planner evaluates the expressions of
// indexes and statistics. quorate.run_as_owner and quorate.confine guard statements that write, or that
// return one value. They cannot serve a copy: they return no rows, and hold up replay while they run.
//
// Invariants:
//
//   - The query is planned and run within a function that belongs to the table's owner, in a read-only
//     subtransaction. The server refuses SET ROLE there.
//   - Nothing that the owner's code does to the session outlasts Read.
package asowner

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
)

// Query is a SELECT on one table.
type Query struct {
	Table uint32 // the OID of the table
	// SQL must name everything with its schema. A literal of a user's type must be cast from text,
	// because the parser would check it with the session's rights.
	SQL  string
	Path string // the search_path in which the table's functions find names; empty: the session's
}

// The function is written to the catalog, because CREATE FUNCTION would fire event triggers. Its name
// differs between sessions, so that none waits for another.
const makeFunction = `INSERT INTO pg_catalog.pg_proc
	SELECT (pg_catalog.jsonb_populate_record(p, pg_catalog.jsonb_build_object(
	        'oid', pg_catalog.pg_nextoid('pg_catalog.pg_proc', 'oid', 'pg_catalog.pg_proc_oid_index'), 'proname', $1::text, 'proowner', $2::oid,
	        'prolang', (SELECT l.oid FROM pg_catalog.pg_language l WHERE l.lanname = 'sql'), 'prosrc', $3::text, 'prosecdef', true,
	        'provolatile', 's', 'proparallel', 'u', 'proretset', true, 'prorows', 1000, 'prorettype', 'record'::regtype::oid,
	        'proallargtypes', $4::oid[], 'proargmodes', pg_catalog.array_fill('o'::text, ARRAY[pg_catalog.cardinality($4::oid[])]),
	        'proconfig', CASE WHEN $5::text <> '' THEN ARRAY['search_path=' || $5::text] END))).*
	  FROM pg_catalog.pg_proc p WHERE p.oid = 'pg_catalog.version()'::regprocedure`

const boolOID = 16

// Read calls run with a query that returns the rows of q. conn is a superuser's session in a read-write
// transaction, which keeps the lock on the table. The transaction has an id afterwards, so the caller
// should end it soon, and must not commit it.
func Read(ctx context.Context, conn *pgx.Conn, q Query, run func(query string) error) error {
	described, err := conn.PgConn().Prepare(ctx, "", q.SQL, nil) // parsed, but not planned
	if err != nil {
		return err
	}
	types, columns := make([]uint32, len(described.Fields)), make([]string, len(described.Fields))
	for i, f := range described.Fields {
		types[i], columns[i] = f.DataTypeOID, "(r).column"+strconv.Itoa(i+1)
	}
	if _, err := conn.Exec(ctx, "SAVEPOINT as_owner"); err != nil {
		return err
	}
	function := "quorate_rows_" + strconv.FormatUint(uint64(conn.PgConn().PID()), 10)
	if err = prepare(ctx, conn, q, function, types); err != nil {
		err = fmt.Errorf("take on the rights of the table's owner: %w", err)
	} else {
		// In a select list the function returns one row at a time. In FROM the server would store all first.
		err = run("SELECT " + strings.Join(columns, ", ") + " FROM (SELECT pg_catalog." + function + "() AS r OFFSET 0) owned")
	}
	if conn.IsClosed() {
		return err
	}
	_, undone := conn.Exec(ctx, "ROLLBACK TO as_owner; RELEASE as_owner")
	// A rollback leaves prepared statements, which the owner's code may have replaced.
	return errors.Join(err, undone, conn.DeallocateAll(ctx))
}

// prepare creates the function that runs the query, and makes the subtransaction read-only.
func prepare(ctx context.Context, conn *pgx.Conn, q Query, function string, types []uint32) error {
	var owner uint32
	var mayRead bool
	err := conn.QueryRow(ctx, `SELECT c.relowner, pg_catalog.has_schema_privilege(c.relowner, c.relnamespace, 'USAGE')
		AND pg_catalog.has_table_privilege(c.relowner, c.oid, 'SELECT') AND NOT c.relforcerowsecurity FROM pg_catalog.pg_class c WHERE c.oid = $1`, q.Table).Scan(&owner, &mayRead)
	if err != nil {
		return err
	}
	if !mayRead {
		if q.SQL, err = throughView(ctx, conn, q.SQL, owner, len(types)); err != nil {
			return err
		}
	}
	// With fewer than two columns the function would return no record.
	body := "SELECT q.*, true, true FROM (" + q.SQL + ") q"
	if _, err := conn.Exec(ctx, makeFunction, function, owner, body, append(types, boolOID, boolOID), q.Path); err != nil {
		return err
	}
	_, err = conn.Exec(ctx, "SET LOCAL transaction_read_only = on; SET LOCAL constraint_exclusion = off")
	return err
}

// throughView returns the query for an owner who may not read all rows of the table. A view reads with the
// privileges of the role that has created it, but the functions in its plan run as the role that uses it.
func throughView(ctx context.Context, conn *pgx.Conn, query string, owner uint32, columns int) (string, error) {
	var names string
	for i := range columns {
		names += ", c" + strconv.Itoa(i)
	}
	if names != "" {
		names = "(" + names[2:] + ")"
	}
	_, err := conn.PgConn().Exec(ctx, fmt.Sprintf(`SET LOCAL session_replication_role = replica; SET LOCAL quorate.bookkeeping = on;
		CREATE TEMP VIEW quorate_rows %s AS %s;
		SET LOCAL quorate.bookkeeping = off;
		UPDATE pg_catalog.pg_class SET relacl = ARRAY[pg_catalog.makeaclitem(%d, relowner, 'SELECT', false)] WHERE oid = 'pg_temp.quorate_rows'::regclass`,
		names, query, owner)).ReadAll()
	return "SELECT * FROM pg_temp.quorate_rows", err
}
