package chaos

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/test/cluster"
	"quorate/test/flakys3"
)

var (
	restores   = flag.Int("chaos.restores", 1, "restore to so many random moments at the end")
	imageEvery = flag.Duration("chaos.images", 24*time.Hour, "the interval between images of the backup")
)

// moments are commits at which all rows of a shard are known. The client locks the shard's tables
// against writers, so that what it reads on the leader is the state at its own slot. The run ends
// with a restore to one of them.
type moments struct {
	run   *run
	order []string // of the locks

	mu    sync.Mutex
	taken []moment
}

type moment struct {
	shard   *run
	id      string
	content map[string]string
}

func (w *moments) schema() []string {
	return []string{`CREATE TABLE moment (value bigint PRIMARY KEY)`}
}
func (w *moments) clients() int    { return 1 }
func (w *moments) reset() []string { return nil }

func (w *moments) check(context.Context, *run, *pgx.Conn) error { return nil }

// step holds up the other clients seldom, and not while they try to get past a fault.
func (w *moments) step(ctx context.Context, c *client) {
	sleep(ctx, 2*time.Second+time.Duration(c.rng.Int64N(int64(2*time.Second))))
	for ctx.Err() == nil && time.Since(w.run.lastAcknowledged()) > 100*time.Millisecond {
		sleep(ctx, 50*time.Millisecond)
	}
	w.take(ctx, c)
}

func (w *moments) take(ctx context.Context, c *client) {
	m := moment{shard: w.run}
	result := c.transactAt(ctx, readCommitted, func(ctx context.Context, conn *pgx.Conn) error {
		err := conn.QueryRow(ctx, `INSERT INTO moment VALUES ($1) RETURNING quorate.transaction_id()`, w.run.values.Add(1)).Scan(&m.id)
		if err == nil {
			err = w.lock(ctx, conn)
		}
		if err == nil {
			m.content, err = contentOf(ctx, conn, w.run.schema())
		}
		return err
	})
	if result == acknowledged {
		w.mu.Lock()
		w.taken = append(w.taken, m)
		w.mu.Unlock()
		w.run.count("moments", 1)
	}
}

// lock looks for a deadlock before a writer would, which also ends autovacuum in its way. The table
// that has caused one comes first the next time, until the order is that of the writers.
func (w *moments) lock(ctx context.Context, conn *pgx.Conn) (err error) {
	if len(w.order) == 0 {
		if w.order, err = tablesOf(ctx, conn, w.run.schema()); err != nil {
			return err
		}
	}
	const within = 700 * time.Millisecond
	w.run.locking.Store(true)
	defer w.run.locking.Store(false)
	defer time.AfterFunc(within, func() { w.run.locking.Store(false) }).Stop() // the server may be paused
	sql := fmt.Sprint("SET LOCAL deadlock_timeout = 100; SET LOCAL lock_timeout = ", within.Milliseconds())
	for _, table := range w.order {
		sql += "; LOCK TABLE " + table + " IN SHARE MODE"
	}
	results, err := conn.PgConn().Exec(ctx, sql).ReadAll()
	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || pg.Code != "55P03" && pg.Code != "40P01" {
		return err
	}
	got := len(slices.DeleteFunc(results, func(r *pgconn.Result) bool { return r.CommandTag.String() != "LOCK TABLE" }))
	w.run.note("no moment, for want of a lock on %s: %s", w.order[got], pg.Message)
	w.run.count("moments without their locks", 1)
	if pg.Code == "40P01" {
		w.order = slices.Concat(w.order[got:got+1], w.order[:got], w.order[got+1:])
	}
	return errRollBack
}

func tablesOf(ctx context.Context, conn *pgx.Conn, schema string) ([]string, error) {
	rows, _ := conn.Query(ctx, `SELECT format('%I.%I', $1::text, relname) FROM pg_class
		WHERE relnamespace = $1::text::regnamespace AND relkind = 'r' AND relpersistence = 'p' ORDER BY oid`, schema)
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// contentOf returns the number of rows and their hash for each table of a schema.
func contentOf(ctx context.Context, conn *pgx.Conn, schema string) (map[string]string, error) {
	tables, err := tablesOf(ctx, conn, schema)
	if err != nil || len(tables) == 0 {
		return nil, err
	}
	var each []string
	for _, table := range tables {
		each = append(each, `SELECT '`+table+`', count(*) || ' rows ' || coalesce(sum(hashtextextended((t.*)::text, 0)), 0) FROM ONLY `+table+` t`)
	}
	rows, _ := conn.Query(ctx, strings.Join(each, " UNION ALL "))
	content := make(map[string]string)
	var table, digest string
	_, err = pgx.ForEachRow(rows, []any{&table, &digest}, func() error {
		content[table] = digest
		return nil
	})
	return content, err
}

// flakyStore returns a backup store at which one request in ten fails, also during the restores. All
// these failures pass, so that no restore may fail.
func flakyStore(t *testing.T, seed uint64) string {
	server, rng := flakys3.Start(t), rand.New(rand.NewPCG(seed, 1))
	server.StallFor = time.Second
	server.Fail(func(*http.Request) flakys3.Fault {
		if rng.IntN(10) > 0 {
			return flakys3.None
		}
		return 1 + flakys3.Fault(rng.IntN(int(flakys3.Stall)))
	})
	return server.Location()
}

// restoreMoments restores random moments of the run from the store alone, and compares them.
func (r *run) restoreMoments(rng *rand.Rand) {
	// Faults may have let none come about.
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	var all []moment
	for _, s := range r.shards {
		w := workloadOf[*moments](s)
		for c := (&client{run: w.run, rng: rng, region: r.Names[0]}); len(w.taken) == 0 && ctx.Err() == nil; c.drop() {
			w.take(ctx, c)
		}
		all = append(all, w.taken...)
	}
	if len(all) == 0 {
		r.violate("no moment to restore could be committed")
		return
	}
	r.Backup(false)
	spare := cluster.Spare(r.t)
	for n, i := range rng.Perm(len(all))[:min(len(all), *restores)] {
		m, dsn := all[i], spare.DSN(fmt.Sprint("moment", n))
		out, err := r.Restore(dsn, r.restoreFlags("--slot", m.id)...)
		r.note("%s", out)
		if err == nil {
			err = m.compare(r.t.Context(), dsn)
		}
		if err != nil {
			r.violate("the restore to a commit of %s: %v (%s)", m.shard.shard, err, m.id)
		}
		r.count("restores", 1)
	}
}

func (m moment) compare(ctx context.Context, dsn string) error {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if m.shard.features.has(withUpkeep) {
		if err := (upkeep{}).check(ctx, m.shard, conn); err != nil {
			return err
		}
	}
	if m.shard.features.hasTenants() {
		if err := workloadOf[*tenants](m.shard.shards[0]).allHaveParents(ctx, conn); err != nil {
			return err
		}
	}
	got, err := contentOf(ctx, conn, m.shard.schema())
	if err != nil {
		return err
	}
	for _, table := range slices.Sorted(maps.Keys(m.content)) {
		if got[table] != m.content[table] {
			return fmt.Errorf("%s has %s, and had %s", table, got[table], m.content[table])
		}
	}
	return nil
}
