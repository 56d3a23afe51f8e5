package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// ErrTableInUse means that clients' locks kept an unlogged table from being emptied in time.
var ErrTableInUse = errors.New("a client has locked one of them")

// EmptyUnlogged empties the unlogged tables of a shard whose writes another region has taken, and
// returns how many had rows. For main these are the tables of all shards, except the spared ones
// and those that this region writes in a log of their own. If that takes longer than within it
// returns ErrTableInUse; 0 means no limit.
func EmptyUnlogged(ctx context.Context, conn *pgx.Conn, shard string, spared []string, within time.Duration) (tables int, err error) {
	b := &pgx.Batch{}
	b.Queue("SELECT set_config('statement_timeout', $1, true)", fmt.Sprint(within.Milliseconds()))
	b.Queue("SELECT quorate.empty_unlogged($1, $2)", shard, append([]string{}, spared...)).QueryRow(func(row pgx.Row) error { return row.Scan(&tables) })
	err = commitAllLocally(ctx, conn, b)
	const canceled, deadlock = "57014", "40P01"
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && ctx.Err() == nil && (pg.Code == canceled || pg.Code == deadlock || IsLocked(err)) {
		err = ErrTableInUse
	}
	if err != nil {
		return 0, fmt.Errorf("empty the unlogged tables of shard %s: %w", shard, err)
	}
	return tables, nil
}

// ReplayUnlogged is EmptyUnlogged within the open transaction of replay, for an entry that places a
// shard beside main. Only a region that takes the shard's writes makes such an entry.
func ReplayUnlogged(ctx context.Context, db Executor, shard string) error {
	if _, err := db.Exec(ctx, "SELECT quorate.empty_unlogged($1)", shard); err != nil {
		return fmt.Errorf("empty the unlogged tables of shard %s: %w", shard, err)
	}
	return nil
}
