package chaos

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

const (
	largeRows      = 12
	largeRowBytes  = 12 << 10
	fragmentsBytes = "32KiB" // capture.fragment_bytes_max, so that a large one goes in five
)

// large writes transactions that are sent as several entries, and sometimes changes the
// schema.
type large struct {
	run  *run
	rest time.Duration // after each, and up to twice as long again
	// One in this many creates a table. They are rare, because a region that has to
	// replay one cannot be repaired row by row.
	tables int

	mu    sync.Mutex
	known map[int64]outcome
	made  map[int64]outcome // tables
}

func newLarge(r *run) *large {
	w := &large{run: r, rest: 50 * time.Millisecond, tables: 40}
	w.reset()
	return w
}

func (w *large) schema() []string {
	return []string{`CREATE TABLE large (batch bigint, n int, body text NOT NULL, PRIMARY KEY (batch, n))`, `CREATE SCHEMA made`,
		`CREATE FUNCTION slowly(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.1); RETURN n; END'`}
}

func (w *large) reset() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.known, w.made = map[int64]outcome{}, map[int64]outcome{}
	return []string{`TRUNCATE large`, `DROP SCHEMA made CASCADE`, `CREATE SCHEMA made`}
}

func (w *large) clients() int { return 1 }

func (w *large) step(ctx context.Context, c *client) {
	value := w.run.values.Add(1)
	in := &w.known
	sql := `INSERT INTO large SELECT $1::bigint, n, (SELECT string_agg(md5(($1::bigint)::text || n || m), '') FROM generate_series(1, $3::int / 32) m) FROM generate_series(1, $2::int) n`
	args := []any{value, largeRows, largeRowBytes}
	// Half of them stay open, so that followers apply their pieces, and then roll back as many rows to a savepoint.
	lasts := c.rng.IntN(2) == 0
	if c.rng.IntN(w.tables) == 0 {
		in, args, lasts = &w.made, nil, false
		// The followers build its index while the leader does.
		sql = fmt.Sprintf(`CREATE TABLE made.t%d (id int PRIMARY KEY); INSERT INTO made.t%[1]d VALUES (1); CREATE INDEX ON made.t%[1]d (slowly(id))`, value)
	}
	w.remember(in, value, unknown)
	result := c.transact(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, sql, args...)
		if err == nil && lasts {
			_, err = conn.Exec(ctx, fmt.Sprintf(`SELECT pg_sleep(0.2); SAVEPOINT s; INSERT INTO large SELECT batch, -n, body FROM large WHERE batch = %d AND n <= %d;
				SELECT pg_sleep(0.1); ROLLBACK TO s`, value, c.rng.IntN(2)*largeRows))
		}
		return err
	})
	w.remember(in, value, result)
	sleep(ctx, time.Duration(1+c.rng.IntN(3))*w.rest)
}

func (w *large) remember(in *map[int64]outcome, value int64, o outcome) {
	w.mu.Lock()
	defer w.mu.Unlock()
	(*in)[value] = o
}

func (w *large) open(region string) any { return region }
func (w *large) close(any)              {}

func (w *large) read(ctx context.Context, conn *pgx.Conn, region any) error {
	var torn int
	if err := conn.QueryRow(ctx, `SELECT count(*) FROM (SELECT FROM large GROUP BY batch HAVING count(*) <> $1) t`, largeRows).Scan(&torn); err != nil {
		return err
	}
	if torn > 0 {
		w.run.violate("%s shows %d large transactions that are not whole", region, torn)
	}
	return nil
}

func (w *large) check(ctx context.Context, r *run, conn *pgx.Conn) error {
	for _, c := range []struct {
		what, sql string
		known     map[int64]outcome
	}{
		{"large transaction", `SELECT DISTINCT batch FROM large`, w.known},
		{"table", `SELECT substr(relname, 2)::bigint FROM pg_class WHERE relnamespace = 'made'::regnamespace AND relkind = 'r'`, w.made},
	} {
		if err := checkIDs(ctx, r, conn, c.what, c.sql, &w.mu, c.known); err != nil {
			return err
		}
	}
	return nil
}
