package region

import (
	"context"

	"github.com/jackc/pgx/v5"

	"quorate/replication/replay"
	"quorate/sidecar/checks/patrol"
)

// SchemaChanges counts the schema changes that this region has captured or replayed since its start.
func (r *Region) SchemaChanges() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.ledger.DDLCount + r.replayedDDL.Load()
}

// Computed has the tables whose rows this region's replay has computed, and that wait for a comparison.
func (r *Region) Computed() *patrol.Computed { return &r.computed }

// countingDDL returns cfg so that it counts the schema changes that it applies, and notes the tables that they compute.
func (r *Region) countingDDL(cfg replay.Config) replay.Config {
	apply, guess := cfg.DDL, cfg.Guess
	cfg.DDL = func(ctx context.Context, conn *pgx.Conn, content []byte) error {
		r.replayedDDL.Add(1)
		err := apply(ctx, conn, content)
		if err == nil {
			r.computed.Note(conn, content)
		}
		return err
	}
	cfg.Guess = func(ctx context.Context, conn *pgx.Conn, content []byte) (replay.Fulfils, error) {
		fulfils, err := guess(ctx, conn, content)
		if err != nil {
			return nil, err
		}
		return func(ctx context.Context, conn *pgx.Conn, content []byte) (bool, error) {
			done, err := fulfils(ctx, conn, content)
			if done {
				r.computed.Note(conn, content)
			}
			return done, err
		}, nil
	}
	return cfg
}
