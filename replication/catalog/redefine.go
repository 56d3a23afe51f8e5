package catalog

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Redefine gives a folded shard other schemas or another preferred region. It first changes the
// fences, which waits for running writers. Then decide logs the change, and returns its slot. So
// nothing is logged unless the database can follow at once.
func Redefine(ctx context.Context, conn *pgx.Conn, p Placed, decide func() (uint64, error)) error {
	err := besideWriters(ctx, conn, func(tx pgx.Tx) error {
		changed := p
		changed.Decided++ // any other value has the row replaced
		if err := PlaceShard(ctx, tx, changed); err != nil {
			return err
		}
		slot, err := decide()
		if err == nil { // this transaction has the row's lock, so decide is not repeated
			_, err = tx.Exec(ctx, "UPDATE quorate.shard SET decided = $2 WHERE name = $1", p.Name, int64(slot))
		}
		return err
	})
	if IsLocked(err) {
		return fmt.Errorf("open transactions have written in the schemas of shard %s: run the command again when they have ended: %w", p.Name, err)
	}
	return err
}

var errOnlyTried = errors.New("only tried")

// CrossingAfter returns what would keep one of some shards from having a log of its own, if they had
// these schemas; empty: nothing. Shards that are not Apart may be joined with others.
func CrossingAfter(ctx context.Context, conn *pgx.Conn, shards []Placed) (found string, err error) {
	err = bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		for _, p := range shards {
			if _, err := tx.Exec(ctx, "UPDATE quorate.shard SET schemas = coalesce($2, '{}'::text[]) WHERE name = $1", p.Name, p.Schemas); err != nil {
				return fmt.Errorf("try the schemas of shard %s: %w", p.Name, err)
			}
		}
		for _, p := range shards {
			if p.Apart && found == "" {
				if found, err = Crossing(ctx, conn, p.Name); err != nil {
					return err
				}
			}
		}
		return errOnlyTried
	})
	if errors.Is(err, errOnlyTried) {
		return found, nil
	}
	return "", err
}
