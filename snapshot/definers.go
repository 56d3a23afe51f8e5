package snapshot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// A superuser loads the schema, and the server evaluates parts of it on the way: calls with constant
// arguments in generated columns, constraints and partition keys, and the constraints of domains in
// literals. So until the rows are loaded, each function of an ordinary role runs with that role's rights,
// and domains have no constraints. Afterwards the server builds indexes and statistics as each table's owner.

// wasInvoker is a setting that marks the functions which are SECURITY DEFINER only for the load.
const wasInvoker = "quorate_seeding.invoker=on"

// mustInline is the condition for a function p that a load must leave as it is. An index may call a function in SQL that
// is not declared IMMUTABLE, if the server can inline its body, and a setting or SECURITY DEFINER would prevent that.
// The server never evaluates such a function ahead of a query, only the immutable functions in its body.
const mustInline = `(p.provolatile <> 'i' AND p.prolang = (SELECT sql.oid FROM pg_language sql WHERE sql.lanname = 'sql'))`

// confineFunctions makes all functions of ordinary roles run with their owners' rights.
const confineFunctions = `
	UPDATE pg_proc p SET prosecdef = true, proconfig = proconfig || '` + wasInvoker + `'::text FROM pg_roles r
	 WHERE r.oid = p.proowner AND NOT r.rolsuper AND NOT p.prosecdef AND p.prokind = 'f' AND NOT ` + mustInline

// confineDefinitions is the part of the event trigger of givePaths that does this for what a command has created. pg_restore
// gives a function to its owner right after it has created it. judgement.resume puts the constraints back.
const confineDefinitions = confineFunctions + `
	   AND p.oid = ANY (ARRAY(SELECT c.objid FROM pg_event_trigger_ddl_commands() c WHERE c.classid = 'pg_proc'::regclass));
	UPDATE pg_constraint k SET contype = '-' FROM pg_event_trigger_ddl_commands() c
	 WHERE c.classid = 'pg_type'::regclass AND k.contypid = c.objid AND k.contype = 'c';`

// releaseFunctions lets the functions run with the rights of their callers again.
func releaseFunctions(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, "UPDATE pg_proc SET prosecdef = false, proconfig = nullif(array_remove(proconfig, $1::text), '{}') WHERE $1::text = ANY (proconfig)", wasInvoker)
	if err != nil {
		return fmt.Errorf("let functions run with the rights of their callers: %w", err)
	}
	return nil
}
