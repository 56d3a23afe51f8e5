package pgserver

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
)

// FreeSlot terminates the session that uses a replication slot, and fails if there was one. It does not wait.
func FreeSlot(ctx context.Context, conn *pgx.Conn, name string) error {
	holders, err := pgsession.TerminateOwn(ctx, conn.PgConn(), holderOfSlot, name)
	if err == nil && len(holders) > 0 {
		return fmt.Errorf("replication slot %s is still held by process %d", name, holders[0].PID)
	}
	return err
}
