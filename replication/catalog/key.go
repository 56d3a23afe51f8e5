package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Keys authenticate the messages of one database.
type Keys struct {
	Current []byte
	Former  []byte // nil: there is none
	Horizon uint64 // the first transaction for which Former does not count
}

// Authentic reports whether one of Quorate's functions has written a message of a transaction.
func (k Keys) Authentic(xid uint64, content []byte) bool {
	return Authentic(k.Current, content) || xid < k.Horizon && Authentic(k.Former, content)
}

// ReadKeys returns the keys of a database after Install and, if it had an identity before, ProtectKey.
func ReadKeys(ctx context.Context, conn *pgx.Conn) (Keys, error) {
	var k Keys
	err := conn.QueryRow(ctx, `SELECT i.ddl_key, f.key, CASE WHEN f.key IS NULL THEN 0 ELSE f.horizon END
		FROM quorate.identity i LEFT JOIN quorate.former_key f ON true`).Scan(&k.Current, &k.Former, &k.Horizon)
	if err != nil {
		return Keys{}, fmt.Errorf("read the keys of the messages: %w", err)
	}
	return k, nil
}

// ProtectKey replaces and hides a key that roles with pg_read_all_data may have read. It must run after Install, while
// no capture has the old key. It waits for no client, and only reads if the key is hidden already.
func ProtectKey(ctx context.Context, conn *pgx.Conn) error {
	for _, step := range []struct{ needed, statement string }{
		// ALTER TABLE would wait for commits that wait for this sidecar.
		{"SELECT FROM pg_class WHERE oid = 'quorate.identity'::regclass AND NOT relrowsecurity", `
			WITH hidden AS (UPDATE pg_class SET relrowsecurity = true WHERE oid = 'quorate.identity'::regclass),
			     kept AS (INSERT INTO quorate.former_key (key) SELECT ddl_key FROM quorate.identity
			              ON CONFLICT (only_row) DO UPDATE SET key = excluded.key, horizon = NULL)
			UPDATE quorate.identity SET ddl_key = DEFAULT`},
		{"SELECT FROM quorate.former_key WHERE horizon IS NULL", "UPDATE quorate.former_key SET horizon = pg_current_xact_id()::text::bigint"},
	} {
		if err := bookkeepingIfNeeded(ctx, conn, func(tx pgx.Tx) error { return execIf(ctx, tx, step.needed, step.statement) }); err != nil {
			return fmt.Errorf("replace the key of the messages: %w", err)
		}
	}
	return nil
}
