package chaos

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/sidecar/postgres/pgserver"
)

// furtherDatabases are the names of those that the feature databases adds. Their tables have the same names.
var furtherDatabases = []string{"north", "south"}

// furtherRows writes in further databases, while the other workloads write in the first.
type furtherRows struct {
	run *run

	mu      sync.Mutex
	entries map[int64]*furtherEntry // by value; they outlast a round
}

// furtherEntry is one transaction, which inserts a row and counts it.
type furtherEntry struct {
	database string
	id       int64 // from a sequence
	outcome  outcome
}

const furtherWrites = "commits in further databases"

func newFurtherRows(r *run) *furtherRows {
	return &furtherRows{run: r, entries: map[int64]*furtherEntry{}}
}

func (w *furtherRows) expected() []string  { return []string{furtherWrites} }
func (w *furtherRows) schema() []string    { return nil }
func (w *furtherRows) reset() []string     { return nil }
func (w *furtherRows) clients() int        { return 2 * len(furtherDatabases) }
func (w *furtherRows) gatewayClients() int { return len(furtherDatabases) }

// createFurther makes the databases and their tables.
func (r *run) createFurther() {
	leader := r.Leader()
	for _, name := range furtherDatabases {
		r.Exec(leader, "CREATE DATABASE "+name)
		r.Do("create the tables of "+name, func(ctx context.Context) error {
			return inDatabase(ctx, r.DSN(leader), name, func(conn *pgx.Conn) error {
				_, err := conn.Exec(ctx, `CREATE TABLE entries (id bigserial PRIMARY KEY, value bigint NOT NULL UNIQUE, client int NOT NULL);
					CREATE TABLE counters (client int PRIMARY KEY, entries bigint NOT NULL)`)
				return err
			})
		})
	}
}

// inDatabase calls use with a session in another database than a URL names.
func inDatabase(ctx context.Context, dsn, name string, use func(*pgx.Conn) error) error {
	conn, err := connect(ctx, pgserver.WithDatabase(dsn, name), nil)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	return use(conn)
}

func (w *furtherRows) step(ctx context.Context, c *client) {
	defer c.rest(ctx, 60*time.Millisecond)
	c.database = furtherDatabases[c.id%len(furtherDatabases)]
	value, e := w.run.values.Add(1), &furtherEntry{database: c.database}
	e.outcome = c.transact(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		if err := conn.QueryRow(ctx, "INSERT INTO entries (value, client) VALUES ($1, $2) RETURNING id", value, c.id).Scan(&e.id); err != nil {
			return err
		}
		_, err := conn.Exec(ctx, "INSERT INTO counters AS c VALUES ($1, 1) ON CONFLICT (client) DO UPDATE SET entries = c.entries + 1", c.id)
		return err
	})
	if e.outcome == acknowledged {
		w.run.stamps.worked(furtherWrites)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.entries[value] = e
}

// check does not wait. The first databases are equal, and each region commits there last.
func (w *furtherRows) check(ctx context.Context, r *run, _ *pgx.Conn) (err error) {
	for _, database := range furtherDatabases {
		var first map[int64]int64
		for _, region := range r.Names {
			ids := map[int64]int64{}
			var torn int
			err = errors.Join(err, inDatabase(ctx, r.DSN(region), database, func(conn *pgx.Conn) error {
				var value, id int64
				rows, _ := conn.Query(ctx, "SELECT value, id FROM entries")
				if _, err := pgx.ForEachRow(rows, []any{&value, &id}, func() error { ids[value] = id; return nil }); err != nil {
					return err
				}
				return conn.QueryRow(ctx, `SELECT count(*) FROM counters c FULL JOIN (SELECT client, count(*) FROM entries GROUP BY client) e USING (client)
					WHERE c.entries IS DISTINCT FROM e.count`).Scan(&torn)
			}))
			if torn > 0 {
				r.violate("database %s in %s: the counters of %d clients do not agree with their rows", database, region, torn)
			}
			if first == nil {
				first = ids
				w.judge(database, region, ids)
			} else if !maps.Equal(first, ids) {
				r.violate("database %s has other rows in %s (%d) than in %s (%d)", database, region, len(ids), r.Names[0], len(first))
			}
		}
	}
	return err
}

// judge compares one database's ids, by value, with the record. An unknown outcome is known from then on.
func (w *furtherRows) judge(database, region string, ids map[int64]int64) {
	for value, id := range ids {
		if e := w.entries[value]; e == nil || e.database != database || e.outcome == aborted || e.id != id {
			w.run.violate("database %s in %s has the value %d with the id %d, and its client knows: %+v", database, region, value, id, e)
		}
	}
	for value, e := range w.entries {
		switch _, there := ids[value]; {
		case e.database != database:
		case e.outcome == acknowledged && !there:
			w.run.violate("database %s in %s has lost the acknowledged value %d", database, region, value)
		case e.outcome == unknown && there:
			e.outcome = acknowledged
		case e.outcome == unknown:
			e.outcome = aborted
		}
	}
}
