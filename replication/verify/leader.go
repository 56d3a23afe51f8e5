package verify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/entry"
)

const (
	// RowsMax is the number of rows in one digest. Writers of the table wait while it
	// is computed.
	RowsMax = 10_000
	// EachMax is the number of rows in a part that compares them one by one.
	EachMax = 500
	// Locking a busy table is retried; writers queue during each attempt.
	lockTimeout = 2 * time.Second
	lockTries   = 10
	// The same for a Leader that nobody has asked for, and how long one of its statements may take.
	briefLockTimeout = 100 * time.Millisecond
	briefStatement   = 2 * time.Second
)

// SkippedError: one table could not be read. The others can be compared all the same.
type SkippedError struct{ Why string }

func (e *SkippedError) Error() string { return e.Why }

func skipped(format string, args ...any) error { return &SkippedError{fmt.Sprintf(format, args...)} }

// ErrDropped says that a table was dropped after it was listed, as old partitions are all the time.
var ErrDropped = errors.New("the table was dropped")

// Leader sends parts from the database of the region that leads.
type Leader struct {
	conn   *pgx.Conn
	run    string
	number int

	lockTimeout time.Duration
}

// NewLeader prepares a run over conn, a superuser's connection that only the Leader may
// use from now on.
func NewLeader(ctx context.Context, conn *pgx.Conn, run string) (*Leader, error) {
	if _, err := conn.PgConn().Exec(ctx, "SET default_transaction_read_only = off; SET search_path = pg_catalog; SET jit = off").ReadAll(); err != nil {
		return nil, err
	}
	return &Leader{conn: conn, run: run, lockTimeout: lockTimeout}, nil
}

// BeBrief makes the Leader give up rather than keep writers waiting for long.
func (l *Leader) BeBrief(ctx context.Context) error {
	l.lockTimeout = briefLockTimeout
	_, err := l.conn.Exec(ctx, fmt.Sprintf("SET statement_timeout = %d", briefStatement.Milliseconds()))
	return err
}

// Sent returns the number of the last part.
func (l *Leader) Sent() int { return l.number }

// Tables lists everything with rows that belongs to a shard: tables and filled materialized
// views; shard is empty for all shards. tables.sql says what stands for a partitioned table.
func (l *Leader) Tables(ctx context.Context, shard string) ([]Table, error) {
	return allTables(ctx, l.conn, shard)
}

// Find returns the table of a part from another region, if it belongs to the shard.
func (l *Leader) Find(ctx context.Context, shard string, p *Part) (*Table, error) {
	return find(ctx, l.conn, shard, p)
}

// Rows sends the digest of the next rows of a table after a key, and returns the part.
// If the table has a primary key these are at most RowsMax. Through is nil in the last
// part.
func (l *Leader) Rows(ctx context.Context, t Table, after []string) (*Part, error) {
	return l.rows(ctx, &Part{Kind: Rows, Table: &t, After: after}, RowsMax, nil)
}

// Narrow is Rows for a range that differs. It sends at most EachMax rows one by one.
func (l *Leader) Narrow(ctx context.Context, t Table, after, through []string) (*Part, error) {
	return l.rows(ctx, &Part{Kind: Keys, Table: &t, After: after}, EachMax, through)
}

func (l *Leader) rows(ctx context.Context, p *Part, rowsMax int, end []string) (*Part, error) {
	return p, l.send(ctx, p, func() error {
		_, err := nextRange(ctx, l.conn, p, rowsMax, end)
		return err
	})
}

// Schema sends the digests of the definitions with these names, or of all.
func (l *Leader) Schema(ctx context.Context, names ...string) (*Part, error) {
	p := &Part{Kind: Objects, Server: major(l.conn), Names: names}
	return p, l.send(ctx, p, func() (err error) {
		p.Each, p.Unsettled, err = settled(ctx, l.conn, func() ([]Row, error) { return objectsBothWays(ctx, l.conn, names) })
		return err
	})
}

// general are the classes of SQLSTATE that have nothing to do with a single table: this region
// leads no more, or the server has a problem.
var general = []string{"08", "25", "40", "53", "57", "58"}

// send computes a part and sends it, with no commit to its table in between.
func (l *Leader) send(ctx context.Context, p *Part, look func() error) error {
	for try := 1; ; try++ {
		err := l.sendOnce(ctx, p, look)
		var pg *pgconn.PgError
		switch {
		case !errors.As(err, &pg) || p.Table == nil || slices.Contains(general, pg.Code[:2]):
			return err
		case pg.Code != "55P03" && l.dropped(ctx, p.Table):
			return ErrDropped
		case pg.Code != "55P03":
			return skipped("the leader cannot read table %s: %s", p.Table, pg.Message)
		case try == lockTries:
			return skipped("cannot lock table %s against writers, because a long transaction uses it: try again when that has ended", p.Table)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(lockTimeout / 4):
		}
	}
}

// dropped reports whether a table that this Leader has listed is known to exist no more.
func (l *Leader) dropped(ctx context.Context, t *Table) (gone bool) {
	err := l.conn.QueryRow(ctx, "SELECT NOT EXISTS (SELECT FROM pg_class WHERE oid = $1)", t.oid).Scan(&gone)
	return err == nil && gone && t.oid != 0
}

// sendThroughFence sends a message about table $3, or about no table, if this region takes the writes of that shard.
// Otherwise the commit would be in no term, and the region would need a repair. The fence cannot close from then until
// the commit, so it is passed last.
const sendThroughFence = `SELECT CASE WHEN quorate.gate(shard) IS NULL THEN quorate.refuse(shard, 'a comparison') ELSE quorate.send($1, $2) END
	FROM quorate.shard_of($3::text::regclass) shard`

func (l *Leader) sendOnce(ctx context.Context, p *Part, look func() error) error {
	return pgx.BeginFunc(ctx, l.conn, func(tx pgx.Tx) error {
		// The part need not be on disk in other regions, and the lock must not last for
		// a round trip.
		begin := settings + fmt.Sprintf("; SET LOCAL synchronous_commit = local; SET LOCAL lock_timeout = '%dms'", l.lockTimeout.Milliseconds())
		if p.Table != nil && p.Table.Locks {
			begin += "; LOCK TABLE " + p.Table.locked() + " IN SHARE MODE"
		}
		if _, err := l.conn.PgConn().Exec(ctx, begin).ReadAll(); err != nil {
			return err
		}
		if err := look(); err != nil {
			return err
		}
		p.Version, p.Run, p.Number = 1, l.run, l.number+1
		content, err := json.Marshal(p)
		if err != nil {
			return err
		}
		var table *string
		if p.Table != nil {
			table = new(p.Table.quoted())
		}
		if _, err := tx.Exec(ctx, sendThroughFence, entry.VerifyPrefix, string(content), table); err != nil {
			return fmt.Errorf("send part %d: %w", p.Number, err)
		}
		l.number = p.Number
		return nil
	})
}
