package region

import (
	"context"
	"time"

	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/postgres/pgserver/purpose"
	"quorate/sidecar/shard"
)

// endOversizedWithin bounds the attempt to end a transaction that has outgrown the log.
const endOversizedWithin = 10 * time.Second

// endOversized ends the running transactions for which the log has no room, until ctx ends. It waits for no
// periodic check, because one that commits first costs this region its database.
func (c *connection) endOversized(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case oversized := <-c.shards.Oversized():
			if err := c.endTransaction(ctx, oversized); err != nil && ctx.Err() == nil {
				c.log.Warn("cannot end a transaction for which the log has no room: its COMMIT will fail", "transaction", oversized.Xid, "err", err)
			}
		}
	}
}

func (c *connection) endTransaction(ctx context.Context, oversized *shard.OversizedError) error {
	ctx, cancel := context.WithTimeout(ctx, endOversizedWithin)
	defer cancel()
	conn, err := c.server.ConnectToServer(ctx, purpose.LargeTransactions)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	k, err := pgserver.WriterOf(ctx, conn, uint32(oversized.Xid))
	if k == nil {
		return err
	}
	return c.endWriter(ctx, conn, k, "its transaction "+oversized.Predicate())
}
