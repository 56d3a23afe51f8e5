package typinput

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// prefix begins the names of the functions that Enable puts into pg_catalog.
const prefix = "quorate_lenient_"

// refusals are the SQLSTATEs of texts that are not read: a time out of range, a syntax error,
// a missing schema, table, function or other object, and nesting that is too deep.
var refusals = []string{"22007", "22008", "22009", "22015", "22P02", "3F000", "42P01", "42883", "42602", "42704", "54001"}

// MayHelp reports whether what failed with err may succeed after Enable.
func MayHelp(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && slices.Contains(refusals, pg.Code)
}

// enableSQL copies the row of each input function, with a body in SQL. CREATE FUNCTION would
// refuse its argument of type cstring, and fire event triggers. The server passes an input function
// three arguments, however many it declares. One in SQL must declare all, or the server crashes.
const enableSQL = `WITH chosen AS (
		SELECT y.oid AS type, p AS original, pg_nextoid('pg_proc', 'oid', 'pg_proc_oid_index') AS function, r.cases
		  FROM unnest($1::text[], $2::text[]) r (type, cases) JOIN pg_type y ON y.typname = r.type::name AND y.typnamespace = 11
		  JOIN pg_proc p ON p.oid = y.typinput AND NOT starts_with(p.proname, '` + prefix + `')
		 WHERE $3::oid[] IS NULL OR y.oid = ANY ($3)),
	made AS (
		INSERT INTO pg_proc SELECT n.* FROM chosen c, jsonb_populate_record(c.original, jsonb_build_object(
			'oid', c.function, 'proname', '` + prefix + `' || (c.original).proname, 'prolang', (SELECT oid FROM pg_language WHERE lanname = 'sql'),
			'pronargs', 3, 'proargtypes', array_to_string('{cstring,oid,int4}'::regtype[]::oid[], ' '),
			'prosrc', format('SELECT CASE%s ELSE pg_catalog.%I(%s) END', c.cases, (c.original).proname,
				CASE (c.original).pronargs WHEN 1 THEN '$1' ELSE '$1, $2, $3' END))) n)
	UPDATE pg_type y SET typinput = c.function FROM chosen c WHERE y.oid = c.type`

// helpersSQL adds the functions that the enabled readers call. They run as the superuser, because rows may be
// written with the rights of their table's owner. The statement has numbers for names, because the readers of
// regtype and regclass do not work before it: 25 is text, 26 oid, 1033 aclitem, 1255 pg_proc and 2690 its index.
const helpersSQL = `INSERT INTO pg_proc SELECT n.* FROM (VALUES
		('` + droppedRoles + `', 'aclitemin', 1, '25', 1033, $1::text), ('` + droppedObject + `', 'reg%in', 2, '25 25', 26, $2::text)) h (name, reader, count, arguments, result, body),
	LATERAL (SELECT p FROM pg_proc p WHERE p.proname LIKE '` + prefix + `%' AND p.proname LIKE '` + prefix + `' || h.reader AND p.pronamespace = 11 LIMIT 1) r,
	jsonb_populate_record(r.p, jsonb_build_object(
		'oid', pg_nextoid(1255::oid, 'oid', 2690::oid), 'proname', h.name, 'prolang', (SELECT oid FROM pg_language WHERE lanname = 'plpgsql'),
		'pronargs', h.count, 'proargtypes', h.arguments, 'prorettype', h.result, 'provolatile', 'v', 'proparallel', 'u', 'prosecdef', true,
		'proconfig', ARRAY['search_path=pg_catalog, pg_temp'], 'prosrc', h.body)) n
	WHERE NOT EXISTS (SELECT FROM pg_proc WHERE proname = h.name::name AND pronamespace = 11)`

// deepenSQL gives the transaction as much stack as the operating system allows, up to 16 MB. JSON
// that its writer could just parse may need more here, or has been wrapped in further levels since.
const deepenSQL = `DO $$ BEGIN
	FOR kilobytes IN REVERSE 16384..(SELECT setting::int FROM pg_settings WHERE name = 'max_stack_depth') BY 512 LOOP
		BEGIN
			PERFORM set_config('max_stack_depth', kilobytes::text, true);
			RETURN;
		EXCEPTION WHEN invalid_parameter_value THEN
			NULL;
		END;
	END LOOP;
END $$`

const disableSQL = `WITH gone AS (DELETE FROM pg_proc WHERE proname LIKE '` + prefix + `%' AND pronamespace = 11 RETURNING oid, proname)
	UPDATE pg_type y SET typinput = p.oid FROM gone g JOIN pg_proc p ON p.proname = substr(g.proname, length('` + prefix + `') + 1)::name AND p.pronamespace = 11
	 WHERE y.oid = p.prorettype AND y.typinput = g.oid`

// Enable makes the open transaction read some types leniently, or all if types is nil. It may be
// called again. Like Disable, it needs a superuser's session with the search_path pg_catalog.
// Another transaction that enables one of these types waits for this one, and may deadlock with it.
func Enable(ctx context.Context, conn *pgx.Conn, types []uint32) error {
	names := slices.Sorted(maps.Keys(readers))
	bodies := make([]string, len(names))
	for i, name := range names {
		bodies[i] = cases(name)
	}
	_, err := conn.Exec(ctx, enableSQL, names, bodies, types)
	if err == nil {
		_, err = conn.Exec(ctx, helpersSQL, droppedRolesBody, droppedObjectBody)
	}
	if err == nil {
		_, err = conn.Exec(ctx, deepenSQL)
	}
	if err != nil {
		return fmt.Errorf("replace input functions: %w", err)
	}
	return nil
}

// Disable undoes what all calls of Enable have done to the catalogs.
func Disable(ctx context.Context, conn *pgx.Conn) error {
	if _, err := conn.Exec(ctx, disableSQL); err != nil {
		return fmt.Errorf("restore input functions: %w", err)
	}
	return nil
}
