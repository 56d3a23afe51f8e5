package catalog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/replication/pgsession"
	"quorate/replication/sqltext"
	"quorate/tick"
)

// Placed is a shard beside main, as this region's database has it.
type Placed struct {
	Name    string
	Number  uint32 // of its group
	Schemas []string
	Leader  string // the region that leads it, if that can
	Apart   bool   // it has a log of its own
	Decided uint64 // the slot of main's log that says so; 0: none does yet
}

// IsOpen reports whether this server takes writes of the shard in that log.
func (g Gate) IsOpen(ctx context.Context, conn *pgx.Conn) (open bool, err error) {
	if err := conn.QueryRow(ctx, "SELECT quorate.gate($1) IS NOT DISTINCT FROM $2", g.Shard, g.Log).Scan(&open); err != nil {
		return false, fmt.Errorf("look at the gate of shard %s: %w", g.Shard, err)
	}
	return open, nil
}

// PlaceShard records a shard, and gives its tables their fence. For each table it waits
// for the locks of running writers.
func PlaceShard(ctx context.Context, db Executor, p Placed) error {
	_, err := db.Exec(ctx, "SELECT quorate.place_shard($1, $2, $3, $4, $5, $6)", p.Name, int32(p.Number), p.Schemas, p.Leader, p.Apart, int64(p.Decided))
	if err != nil {
		return fmt.Errorf("place shard %s: %w", p.Name, err)
	}
	return nil
}

// ReadPlaced returns those of some shards that the database has recorded, in the order of their
// numbers.
func ReadPlaced(ctx context.Context, conn *pgx.Conn, names []string) ([]Placed, error) {
	rows, _ := conn.Query(ctx, "SELECT name, number, schemas, leader, apart, decided FROM quorate.shard WHERE name = ANY ($1) ORDER BY number", names)
	placed, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (p Placed, err error) {
		err = row.Scan(&p.Name, &p.Number, &p.Schemas, &p.Leader, &p.Apart, &p.Decided)
		return p, err
	})
	if err != nil {
		return nil, fmt.Errorf("read the shards of the database: %w", err)
	}
	return placed, nil
}

// PlaceShards is PlaceShard in a transaction of its own, for several shards. Like Install it only
// reads if the database has them so already.
func PlaceShards(ctx context.Context, conn *pgx.Conn, shards []Placed) error {
	if len(shards) == 0 {
		return nil
	}
	return bookkeepingIfNeeded(ctx, conn, func(tx pgx.Tx) error {
		for _, p := range shards {
			if err := PlaceShard(ctx, tx, p); err != nil {
				return err
			}
		}
		return nil
	})
}

// PlaceOpen is PlaceShard, and opens the shard's gate in the same transaction: no client
// finds it closed.
func PlaceOpen(ctx context.Context, conn *pgx.Conn, p Placed, g Gate, counter, replica int64) error {
	return bookkeeping(ctx, conn, func(tx pgx.Tx) error {
		if err := PlaceShard(ctx, tx, p); err != nil {
			return err
		}
		var moved bool
		if err := tx.QueryRow(ctx, "SELECT quorate.move_gate($1, $2, $3, $4, true)", g.Shard, g.Log, counter, replica).Scan(&moved); err != nil {
			return fmt.Errorf("open the gate of shard %s: %w", g.Shard, err)
		}
		if !moved {
			return fmt.Errorf("open the gate of shard %s: %w", g.Shard, ErrStaleBallot)
		}
		return nil
	})
}

// ReplayPlacement is PlaceShard within the open transaction of replay.
func ReplayPlacement(ctx context.Context, db Executor, p Placed) error {
	return asReplayedBookkeeping(ctx, db, func() error { return PlaceShard(ctx, db, p) })
}

func asReplayedBookkeeping(ctx context.Context, db Executor, f func() error) error {
	// As in bookkeeping, only one transaction at a time replaces the functions of fences.
	if _, err := db.Exec(ctx, fmt.Sprintf("SET LOCAL quorate.bookkeeping = on; SELECT pg_advisory_xact_lock(%d)", int64(installLock))); err != nil {
		return err
	}
	if err := f(); err != nil {
		return err
	}
	_, err := db.Exec(ctx, "SET LOCAL quorate.bookkeeping = off")
	return err
}

// ReadDecided returns the slot of main's log that placed a shard where this database has it. An
// opening that the database records was made since.
func ReadDecided(ctx context.Context, conn *pgx.Conn, shard string) (uint64, error) {
	var decided int64
	err := conn.QueryRow(ctx, "SELECT decided FROM quorate.shard WHERE name = $1", shard).Scan(&decided)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return 0, fmt.Errorf("read where shard %s is placed: %w", shard, err)
	}
	return uint64(decided), nil
}

// PlaceFences gives the tables of a shard its own fence that were created while it was
// folded, and places the triggers of its foreign keys to main. refers reports that it has such keys.
func PlaceFences(ctx context.Context, conn *pgx.Conn, shard string) (refers bool, err error) {
	err = besideWriters(ctx, conn, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, "SELECT quorate.place_keys($1) FROM quorate.place_fences($1)", shard).Scan(&refers)
	})
	if IsLocked(err) {
		return false, fmt.Errorf("open transactions have written in new tables of shard %s, or in tables that it refers to: run the command again when they have ended: %w", shard, err)
	}
	if err != nil {
		return false, fmt.Errorf("place the fences of shard %s: %w", shard, err)
	}
	return refers, nil
}

// Crossing returns all that keeps a shard from having a log of its own, a line for each; empty: nothing.
func Crossing(ctx context.Context, conn *pgx.Conn, shard string) (string, error) {
	var found string
	err := conn.QueryRow(ctx, `SELECT coalesce(string_agg(DISTINCT quorate.describe_crossing(c.what, c.one, c.shard, c.other, c.other_shard), E'\n'), '')
		FROM quorate.crossing c WHERE $1 IN (c.shard, c.other_shard)`, shard).Scan(&found)
	if err != nil {
		return "", fmt.Errorf("look for what joins shard %s with others: %w", shard, err)
	}
	return found, nil
}

// SharedReplays is the number of connections in which shards beside main are replayed.
// Each shard stays with one.
const SharedReplays = 3

// RoomForShards checks whether the server has origins for a number of shards, main
// included: one for main and for each connection that the others share, and as many again
// while the database is being replaced.
func RoomForShards(ctx context.Context, conn *pgx.Conn, shards int) error {
	origins, setting, err := originsMax(ctx, conn)
	if err != nil {
		return err
	}
	if need := 2 * min(shards, 1+SharedReplays); origins < need {
		return fmt.Errorf("%d shards need %s = %d or more in every region, this one has %d: raise it, and restart the servers", shards, setting, need, origins)
	}
	return nil
}

// RoomAside reports whether the server has an origin for one more connection, which replays
// what takes long in a shard beside main. With PostgreSQL's default settings it has.
func RoomAside(ctx context.Context, conn *pgx.Conn) (bool, error) {
	origins, _, err := originsMax(ctx, conn)
	return origins >= 2*(1+SharedReplays+1), err
}

// originsMax returns how many origins can be in use, and the setting that says so.
func originsMax(ctx context.Context, conn *pgx.Conn) (origins int, setting string, err error) {
	err = conn.QueryRow(ctx, `SELECT coalesce(current_setting('max_active_replication_origins', true), current_setting('max_replication_slots'))::int,
		CASE WHEN current_setting('max_active_replication_origins', true) IS NULL THEN 'max_replication_slots' ELSE 'max_active_replication_origins' END`).Scan(&origins, &setting)
	if err != nil {
		return 0, "", fmt.Errorf("read how many shards the server has room for: %w", err)
	}
	return origins, setting, nil
}

// SchemasFor checks the schemas of a new shard: they must exist, and belong to no other.
func SchemasFor(ctx context.Context, conn *pgx.Conn, schemas []string) error {
	var problem *string
	err := conn.QueryRow(ctx, `SELECT CASE
			WHEN n.oid IS NULL AND near.nspname IS NOT NULL THEN format('there is no schema %I: --schema takes the name as it is in pg_namespace, here %s', w.name, near.nspname)
			WHEN n.oid IS NULL AND w.name LIKE '%,%' THEN format('there is no schema %I: name each one by itself, without commas', w.name)
			WHEN n.oid IS NULL THEN format('there is no schema %I: create it first', w.name)
			WHEN s.name IS NOT NULL THEN format('schema %I belongs to shard %s already: see paxosctl shard list', w.name, s.name)
			ELSE format('schema %I cannot belong to a shard: it is not for tables of users', w.name) END
		FROM unnest($1::text[]) w (name) LEFT JOIN pg_namespace n ON n.nspname = w.name LEFT JOIN quorate.shard s ON w.name = ANY (s.schemas)
		LEFT JOIN pg_namespace near ON n.oid IS NULL AND near.nspname IN (lower(w.name COLLATE "C"), replace(regexp_replace(w.name, '^"(.*)"$', '\1'), '""', '"'))
		WHERE n.nspname IS NULL OR n.oid < 16384 AND w.name <> 'public' OR w.name LIKE 'pg\_%' OR w.name IN ('quorate', 'quorate_fence') OR s.name IS NOT NULL LIMIT 1`, schemas).Scan(&problem)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("look for the schemas: %w", err)
	}
	return errors.New(*problem)
}

// Gate is the fence of one shard beside others. Log names the shard whose log orders its
// commits, and whose leader moves it.
type Gate struct {
	Shard, Log string
	Number     uint32 // of the shard's group
}

func (g Gate) movement(counter, replica int64, opens bool) string {
	return fmt.Sprintf("SELECT WHERE quorate.move_gate(%s, %s, %d, %d, %t)", sqltext.Literal(g.Shard), sqltext.Literal(g.Log), counter, replica, opens)
}

// holders are the sessions that have passed the gate, see endSessions.
func (g Gate) holders() string { return holdersOf(fmt.Sprintf("quorate.gate_%d", g.Number)) }

// Open allows this server's sessions to write to the shard, from their next snapshot on.
// horizon is recorded if it is not 0: transactions with a lower id may not write.
func (g Gate) Open(ctx context.Context, conn *pgx.Conn, counter, replica int64, horizon uint64) error {
	statement := g.movement(counter, replica, true)
	if horizon > 0 {
		statement = Opening{Counter: counter, Replica: replica, Horizon: horizon}.recordIf(g.Shard,
			fmt.Sprintf("quorate.move_gate(%s, %s, %d, %d, true)", sqltext.Literal(g.Shard), sqltext.Literal(g.Log), counter, replica))
	}
	if err := g.move(ctx, conn, "open", statement, counter, replica, time.Time{}); err != nil {
		return err
	}
	if err := completeOpening(ctx, conn, "", "SELECT quorate.enter("+sqltext.Literal(g.Shard)+", 'UPDATE')"); err != nil {
		return fmt.Errorf("open the gate of shard %s at ballot %d.%d: %w", g.Shard, counter, replica, err)
	}
	return nil
}

// Close makes this server refuse writes to the shard. When it returns nil, every
// transaction that passed the gate has ended: by itself within wait, or else because its
// session was terminated.
func (g Gate) Close(ctx context.Context, conn *pgx.Conn, counter, replica int64, wait time.Duration) error {
	return g.move(ctx, conn, "close", g.movement(counter, replica, false), counter, replica, time.Now().Add(wait))
}

func (g Gate) move(ctx context.Context, conn *pgx.Conn, what, statement string, counter, replica int64, patience time.Time) error {
	fail := func(err error) error {
		return fmt.Errorf("%s the gate of shard %s at ballot %d.%d: %w", what, g.Shard, counter, replica, err)
	}
	for {
		moved, err := moveFence(ctx, conn, statement)
		switch {
		case err == nil && !moved:
			return fail(ErrStaleBallot)
		case err == nil:
			return nil
		case !IsLocked(err):
			return fail(err)
		case time.Now().Before(patience):
			// Sessions that queued behind this attempt go first.
			if err := tick.Sleep(ctx, fenceLockTimeout/2); err != nil {
				return fail(err)
			}
			continue
		}
		if _, err := endSessions(ctx, conn, pgsession.ForFence, conn.Config().Database, g.holders()); err != nil {
			return fail(err)
		}
	}
}

// ShardNames lists the shards beside main that this database has.
func ShardNames(ctx context.Context, conn *pgx.Conn) (names []string, err error) {
	if err = conn.QueryRow(ctx, "SELECT ARRAY(SELECT name FROM quorate.shard ORDER BY name)").Scan(&names); err != nil {
		return nil, fmt.Errorf("list the shards of the database: %w", err)
	}
	return names, nil
}
