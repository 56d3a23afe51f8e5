package replay

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
)

// A backend compiles the function of a trigger once for each table on which it fires, and
// keeps the result and its plans until it exits, also after the table is dropped. Each table
// has the trigger of the fence, and each change of the catalogs makes the backend go through
// all its plans. So a schema change would cost more with every table that replay has ever
// written. A connection that has written tablesMax tables is replaced before the next one.
const tablesMax = 64

const tablesKey = "replay.tables"

// tablesOf returns the oids of the tables that a connection has written. The set belongs to
// the connection, because the sessions of several shards may share that.
func tablesOf(conn *pgx.Conn) map[uint32]bool {
	data := conn.PgConn().CustomData()
	if data[tablesKey] == nil {
		data[tablesKey] = make(map[uint32]bool)
	}
	return data[tablesKey].(map[uint32]bool)
}

// renew replaces the connection if it has written many tables and the batch may change the schema.
func (s *Session) renew(ctx context.Context, batch []Transaction) error {
	if len(tablesOf(s.conn)) < tablesMax || !slices.ContainsFunc(batch, func(t Transaction) bool { return t.Payload.MayChangeSchema() }) {
		return nil
	}
	s.drop()
	if s.cfg.Shared == nil {
		return s.reconnect(ctx)
	}
	s.using.holder.conn = nil
	return s.using.lend(ctx, s)
}
