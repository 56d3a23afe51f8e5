package shard

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/replication/catalog"
	"quorate/replication/entry"
)

// endDirectClients ends the direct sessions in a region that has led and now leads no shard, as the switchover of a primary does.
// Otherwise a listener would wait for ever, and a pool would go on handing out sessions that cannot write.
func (se *Session) endDirectClients(ctx context.Context) error {
	se.mu.Lock()
	hasLed := se.role.hasLed
	se.mu.Unlock()
	if !hasLed || se.shard.LeadsAnother() {
		return nil
	}
	return se.inEachDatabase(ctx, func(ctx context.Context, _ entry.Database, conn *pgx.Conn) error {
		return catalog.EndDirectClients(ctx, conn, se.set.clients.Serves)
	})
}
