package restore

import (
	"bytes"
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/sqltext"
	"quorate/sidecar/shard/shardlog"
)

// inDatabaseOfCron returns a handler of schema changes that can create pg_cron in a database which gets its name later.
// The script of pg_cron refuses every database but that of cron.database_name, which no session can set. So for this one
// command current_setting gets a body in SQL, which the planner inlines. An ALTER FUNCTION would fire the event triggers.
func inDatabaseOfCron(later string, ddl shardlog.ReplayHandler) shardlog.ReplayHandler {
	const define = `UPDATE pg_catalog.pg_proc SET prolang = l.oid, prosrc = $2, proisstrict = $3 FROM pg_catalog.pg_language l
		WHERE l.lanname = $1 AND pg_proc.oid = 'pg_catalog.current_setting(text)'::pg_catalog.regprocedure`
	body := `SELECT CASE WHEN $1 OPERATOR(pg_catalog.=) 'cron.database_name' AND pg_catalog.current_setting($1, false) OPERATOR(pg_catalog.=) ` +
		string(sqltext.AppendValue(nil, []byte(later))) + ` THEN pg_catalog.current_database()::pg_catalog.text ELSE pg_catalog.current_setting($1, false) END`
	return func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		if !bytes.Contains(content, []byte("pg_cron")) {
			return ddl(ctx, conn, content)
		}
		if d, err := catalog.DecodeDDL(content); err != nil || d.Tag != "CREATE EXTENSION" {
			return ddl(ctx, conn, content)
		}
		if _, err := conn.Exec(ctx, define, "sql", body, false); err != nil {
			return fmt.Errorf("prepare for pg_cron: %w", err)
		}
		if err := ddl(ctx, conn, content); err != nil {
			return err
		}
		if _, err := conn.Exec(ctx, define, "internal", "show_config_by_name", true); err != nil {
			return fmt.Errorf("restore current_setting after the creation of pg_cron: %w", err)
		}
		return nil
	}
}
