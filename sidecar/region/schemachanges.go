package region

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/replication/replay"
)

// SchemaChanges counts the schema changes that this region has captured or replayed since its start.
func (r *Region) SchemaChanges() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ledger.DDLCount + r.replayedDDL.Load()
}

// countingDDL returns cfg so that it counts the schema changes that it applies.
func (r *Region) countingDDL(cfg replay.Config) replay.Config {
	apply := cfg.DDL
	cfg.DDL = func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		r.replayedDDL.Add(1)
		return apply(ctx, conn, content)
	}
	return cfg
}
