package wal

import (
	"context"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
)

// Flush brings all that was written so far to the disk, where a Reader finds it. It commits a
// transaction that changes nothing, and returns its id. The session has synchronous_commit = local.
func Flush(ctx context.Context, conn *pgconn.PgConn) (xid uint64, err error) {
	r := conn.ExecParams(ctx, "SELECT pg_catalog.pg_current_xact_id() FROM pg_catalog.pg_logical_emit_message(true, $1::text, 'nudge')",
		[][]byte{[]byte(entry.LocalPrefix)}, nil, nil, nil).Read()
	if r.Err != nil {
		return 0, r.Err
	}
	return strconv.ParseUint(string(r.Rows[0][0]), 10, 64)
}
