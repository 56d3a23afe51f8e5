package snapshot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

const (
	pathSchema  = "quorate_seeding"
	pathTrigger = "quorate_seeding"
)

// givePaths gives every restored function the search_path of the sessions at the
// source. pg_restore sets an empty search_path, as does PostgreSQL itself from version
// 17 on while it builds an index. Many functions in indexes and generated columns use
// names without a schema, and fail with an empty path.
//
// An event trigger sets the path, because the same run of pg_restore creates the tables
// that need the functions. The schema at the end of the path marks what takePaths must
// remove.
func (l *loader) givePaths(ctx context.Context, conn *pgx.Conn) error {
	roles, paths := make([]string, 0, len(l.m.SearchPaths)), make([]string, 0, len(l.m.SearchPaths))
	for _, p := range l.m.SearchPaths {
		roles, paths = append(roles, p.Role), append(paths, p.Path)
	}
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		for _, sql := range []string{
			`CREATE SCHEMA ` + pathSchema,
			`CREATE TABLE ` + pathSchema + `.path (role text PRIMARY KEY, path text)`,
			`CREATE FUNCTION ` + pathSchema + `.give() RETURNS event_trigger LANGUAGE plpgsql SET search_path = pg_catalog AS $$ BEGIN
				UPDATE pg_proc p SET proconfig = array_remove(proconfig, own.setting) || concat('search_path=', concat_ws(', ',
						coalesce((SELECT path FROM ` + pathSchema + `.path WHERE role = pg_get_userbyid(p.proowner)), (SELECT path FROM ` + pathSchema + `.path WHERE role = ''), '"$user", public'),
						quote_ident(n.nspname),
						(SELECT string_agg(quote_ident(nspname), ', ' ORDER BY oid) FROM pg_namespace WHERE oid >= 16384 AND nspname <> '` + pathSchema + `'),
						'` + pathSchema + `'))
				FROM pg_event_trigger_ddl_commands() c, pg_namespace n, pg_language l,
					LATERAL (SELECT max(s) AS setting FROM pg_proc x, unnest(x.proconfig) s WHERE x.oid = c.objid AND s LIKE 'search\_path=%') own
				WHERE c.classid = 'pg_proc'::regclass AND p.oid = c.objid AND n.oid = p.pronamespace AND l.oid = p.prolang
					AND p.prokind = 'f' AND p.prosqlbody IS NULL AND l.lanname NOT IN ('c', 'internal') AND NOT ` + mustInline + `
					AND p.prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype)
					AND (own.setting IS NULL OR own.setting LIKE '%, ` + pathSchema + `');` + confineDefinitions + `
			END $$`,
			`CREATE EVENT TRIGGER ` + pathTrigger + ` ON ddl_command_end WHEN TAG IN ('CREATE FUNCTION', 'ALTER FUNCTION', 'CREATE DOMAIN', 'ALTER DOMAIN') EXECUTE FUNCTION ` + pathSchema + `.give()`,
			`ALTER EVENT TRIGGER ` + pathTrigger + ` ENABLE ALWAYS`,
		} {
			if _, err := tx.Exec(ctx, sql); err != nil {
				return fmt.Errorf("prepare the search paths of functions: %w", err)
			}
		}
		if _, err := tx.Exec(ctx, `INSERT INTO `+pathSchema+`.path SELECT * FROM unnest($1::text[], $2::text[])`, roles, paths); err != nil {
			return fmt.Errorf("note the source's search paths: %w", err)
		}
		return nil
	})
}

// endPaths removes the event trigger. The functions keep their path.
func endPaths(ctx context.Context, conn *pgx.Conn) error {
	if _, err := conn.Exec(ctx, "DROP SCHEMA "+pathSchema+" CASCADE"); err != nil {
		return fmt.Errorf("remove schema %s: %w", pathSchema, err)
	}
	return nil
}

// takePaths restores the functions to their state at the source.
func takePaths(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, `UPDATE pg_proc SET proconfig = nullif(ARRAY (SELECT s FROM unnest(proconfig) WITH ORDINALITY c (s, n) WHERE s NOT LIKE '%, `+pathSchema+`' ORDER BY n), '{}')
		WHERE proconfig::text LIKE '%`+pathSchema+`%'`)
	if err != nil {
		return fmt.Errorf("take the search paths from functions: %w", err)
	}
	return nil
}
