// Package statistics repeats the leader's ANALYZE in the other regions. Autovacuum gathers no
// statistics for a partitioned table, nor for a new index on an expression, so without this a new
// leader would plan worse than the old one.
//
// The log has only the names of the tables. Replay queues them, and each region takes its own
// sample: see objects/statistics.sql of package catalog.
//
// Invariants:
//
//   - A table is analyzed when the region has the rows that the leader had.
//   - Like autovacuum, an ANALYZE gives way to any session that waits for its lock. It is repeated
//     later, so it never holds up replay.
package statistics

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/replication/pgsession"
	"quorate/tick"
)

const (
	// lookEvery is the interval between checks, in a database with few tables.
	lookEvery = time.Second
	// watchEvery is the interval at which a running ANALYZE is checked for sessions that it blocks.
	watchEvery = 100 * time.Millisecond
)

// Worker sends the tables that clients have analyzed in this region, and analyzes those that
// replay has queued.
type Worker struct {
	Connect func(context.Context) (*pgx.Conn, error) // to the replicated database, as a superuser
	Lender  pgsession.Lender                         // for all but ANALYZE itself; may be nil
	Logger  *slog.Logger
	Due     func() bool // whether the database can have changed since the last check; nil: always
}

// Run works until ctx ends or its connection fails. With a Lender it has a session only while it analyzes.
func (w Worker) Run(ctx context.Context) error {
	// The lock timeout exceeds the usual deadlock_timeout, after which autovacuum gives way.
	session := pgsession.OnDemand{Connect: w.Connect, SetUp: "SET default_transaction_read_only = off; SET synchronous_commit = local; SET lock_timeout = '5s'"}
	defer session.Close()
	for {
		var rest time.Duration // beyond lookEvery
		if w.Due == nil || w.Due() {
			var err error
			if rest, err = w.round(ctx, &session); err != nil && !gaveWay(err) {
				return err
			}
		}
		session.CloseIfUnused(pgsession.RestAfter)
		if tick.Sleep(ctx, rest+tick.Until(lookEvery)) != nil {
			return nil
		}
	}
}

// round sends and analyzes what is due. It returns how much longer than lookEvery to pause, because sending was costly.
func (w Worker) round(ctx context.Context, session *pgsession.OnDemand) (rest time.Duration, _ error) {
	var queued bool
	err := session.Borrow(ctx, w.Lender, func(conn *pgx.Conn) error {
		began := time.Now()
		err := Send(ctx, conn, 0)
		if rest = min(100*time.Since(began), 10*lookEvery).Truncate(lookEvery); err != nil {
			return err
		}
		return conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM quorate.analyze_queue)").Scan(&queued)
	})
	if !queued {
		return rest, err
	}
	conn, err := session.Conn(ctx)
	if err != nil {
		return rest, err
	}
	return rest, w.drain(ctx, conn)
}

// Send puts the tables that were analyzed here into the logs that this region leads. A positive
// within bounds the work for each log.
func Send(ctx context.Context, conn *pgx.Conn, within time.Duration) error {
	for more := true; more; { // once for each log
		b := &pgx.Batch{} // one transaction
		b.Queue("SELECT pg_catalog.set_config('statement_timeout', $1, true)", strconv.FormatInt(within.Milliseconds(), 10))
		b.Queue("SELECT quorate.send_analyzed()").QueryRow(func(row pgx.Row) error { return row.Scan(&more) })
		if err := conn.SendBatch(ctx, b).Close(); err != nil {
			return fmt.Errorf("send the tables that were analyzed: %w", err)
		}
	}
	return nil
}

// drain analyzes the tables that are queued. Parents come first, because their ANALYZE includes
// the partitions. A table stays in the queue if its ANALYZE had to give way.
func (w Worker) drain(ctx context.Context, conn *pgx.Conn) error {
	rows, err := conn.Query(ctx, `SELECT q.relation, array_agg(q.ctid)::text, now() FROM quorate.analyze_queue q
		GROUP BY 1 ORDER BY (SELECT count(*) FROM pg_catalog.pg_partition_ancestors(q.relation)), 1`)
	if err != nil {
		return fmt.Errorf("read the queue for ANALYZE: %w", err)
	}
	type queued struct {
		Relation uint32
		Rows     string // replay may add more meanwhile
		Seen     time.Time
	}
	queue, err := pgx.CollectRows(rows, pgx.RowToStructByPos[queued])
	if err != nil {
		return fmt.Errorf("read the queue for ANALYZE: %w", err)
	}
	for _, q := range queue {
		// Functions in indexes may use names without a schema, as the sessions that write do.
		var table, path string
		err := conn.QueryRow(ctx, `SELECT pg_catalog.format('%s.%I', c.relnamespace::regnamespace, c.relname), pg_catalog.format('pg_catalog, %s, public', c.relnamespace::regnamespace)
			FROM pg_catalog.pg_class c WHERE c.oid = $1 AND (pg_catalog.pg_stat_get_last_analyze_time(c.oid) > $2) IS NOT TRUE`, q.Relation, q.Seen).Scan(&table, &path)
		if err == nil {
			err = w.analyze(ctx, conn, table, path)
		}
		switch pg, refused := errors.AsType[*pgconn.PgError](err); {
		case gaveWay(err):
			continue
		case refused && !conn.IsClosed():
			w.Logger.Warn("ANALYZE failed: run it in this region by hand", "table", table, "sqlstate", pg.Code) // the message may have values of rows
		case err != nil && !errors.Is(err, pgx.ErrNoRows):
			return fmt.Errorf("analyze %s: %w", table, err)
		}
		_, err = conn.Exec(ctx, `WITH done AS (DELETE FROM quorate.analyze_queue WHERE relation = $1 AND ctid = ANY ($2::text::tid[]))
			SELECT quorate.note_analyzed(ARRAY[$1::oid], ARRAY[pg_catalog.pg_stat_get_last_analyze_time($1)])`, q.Relation, q.Rows)
		if err != nil {
			return fmt.Errorf("take %s from the queue for ANALYZE: %w", table, err)
		}
	}
	return nil
}

// analyze runs ANALYZE, and cancels it if another session waits for it.
func (w Worker) analyze(ctx context.Context, conn *pgx.Conn, table, path string) error {
	pid := conn.PgConn().PID()
	running, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan struct{})
	watched := make(chan error, 1)
	go func() {
		err := w.watch(ctx, pid, done)
		if err != nil {
			stop() // it must not run unwatched
		}
		watched <- err
	}()
	batch := &pgconn.Batch{}
	batch.ExecParams("SELECT pg_catalog.set_config('search_path', $1, true)", [][]byte{[]byte(path)}, nil, nil, nil)
	batch.ExecParams("ANALYZE "+table, nil, nil, nil, nil)
	err := pgx.BeginFunc(running, conn, func(pgx.Tx) error { return conn.PgConn().ExecBatch(running, batch).Close() })
	close(done)
	return errors.Join(<-watched, err)
}

// watch cancels the statement of a process whenever it blocks another, until done is closed. It
// connects only for a statement that takes a while.
func (w Worker) watch(ctx context.Context, pid uint32, done <-chan struct{}) error {
	var conn *pgx.Conn
	for {
		select {
		case <-done:
			return nil
		case <-time.After(watchEvery):
		}
		if conn == nil {
			var err error
			if conn, err = w.Connect(ctx); err != nil {
				return err
			}
			defer pgsession.Close(conn)
		}
		_, err := conn.Exec(ctx, `SELECT pg_catalog.pg_cancel_backend($1) WHERE EXISTS (
			SELECT FROM pg_catalog.pg_stat_activity a WHERE a.wait_event_type = 'Lock' AND $1 = ANY (pg_catalog.pg_blocking_pids(a.pid)))`, int32(pid))
		if err != nil {
			return fmt.Errorf("look for sessions that ANALYZE blocks: %w", err)
		}
	}
}

// gaveWay reports whether a statement was cancelled, or could not get a lock.
func gaveWay(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (pg.Code == "57014" || pg.Code == "55P03" || pg.Code == "40P01")
}
