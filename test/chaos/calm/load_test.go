package calm

import (
	"bytes"
	"context"
	cryptorand "crypto/rand"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

var schema = []string{
	"CREATE TABLE orders (id bigserial PRIMARY KEY, customer int NOT NULL, paid bool NOT NULL DEFAULT false)",
	"CREATE INDEX ON orders (customer)",
	"CREATE TABLE events (at timestamptz NOT NULL DEFAULT now(), region text NOT NULL)",
	"CREATE TABLE photos (id int PRIMARY KEY, body bytea NOT NULL)",
}

// migrations run in turn, on tables that are in use.
var migrations = []string{
	"ALTER TABLE orders ADD COLUMN note text DEFAULT 'none'",
	"CREATE INDEX CONCURRENTLY events_at ON events (at)",
	"CREATE TABLE refunds (id bigserial PRIMARY KEY, cents int); INSERT INTO refunds (cents) VALUES (100)",
	"ALTER TABLE orders DROP COLUMN note",
	"DROP INDEX CONCURRENTLY events_at",
	"DROP TABLE refunds",
}

const (
	// The photographs make 5 Mbit/s, which is far more than a link carries during a dip.
	photographers = 6
	photoBytes    = 52_000
	photoEvery    = 500 * time.Millisecond
	// photosEach bounds the size of the table, and so the time of a dump.
	photosEach = 4

	writeEvery = 200 * time.Millisecond
	dumpEvery  = 12 * time.Second

	smallRows, largeRows, keylessRows = "small rows", "large rows", "rows without a key"
)

// load is the application. Its clients keep their sessions for the whole run.
type load struct {
	*run
	routines
	nightly routines // dumps and migrations
}

func (r *run) startLoad() *load {
	l := &load{run: r}
	for _, region := range r.Names {
		gateway := r.GatewayAt(region, "gateway", "")
		l.client(smallRows, gateway, region, writeEvery, func(ctx context.Context, conn *pgx.Conn) error {
			return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
				var id int64
				err := tx.QueryRow(ctx, "INSERT INTO orders (customer) VALUES ($1) RETURNING id", rand.IntN(1000)).Scan(&id)
				if err == nil {
					_, err = tx.Exec(ctx, "UPDATE orders SET paid = true WHERE id = $1", id)
				}
				return err
			})
		})
		l.client(keylessRows, gateway, region, writeEvery, func(ctx context.Context, conn *pgx.Conn) error {
			_, err := conn.Exec(ctx, "INSERT INTO events (region) VALUES ($1)", region)
			return err
		})
	}
	for i := range photographers {
		// Most are beside the leader, so that their photographs cross each link only once.
		region := r.leader
		if i == 0 {
			region = r.Others(r.leader)[0]
		}
		photo := make([]byte, photoBytes)
		l.client(largeRows, r.GatewayAt(region, "gateway", ""), region, photoEvery, func(ctx context.Context, conn *pgx.Conn) error {
			cryptorand.Read(photo)
			_, err := conn.Exec(ctx, "INSERT INTO photos VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET body = excluded.body", i*photosEach+rand.IntN(photosEach), photo)
			return err
		})
	}
	for _, region := range r.Others(r.leader) {
		l.client("reads", r.GatewayAt(region, "gateway_read", ""), region, time.Second, func(ctx context.Context, conn *pgx.Conn) error {
			_, err := conn.Exec(ctx, "SELECT count(*) FROM orders WHERE customer = $1", rand.IntN(1000))
			return err
		})
	}
	turn := 0
	l.nightly.every(dumpEvery, func() {
		l.migrateAndDump(migrations[turn%len(migrations)], r.Others(r.leader)[turn%2])
		turn++
	})
	return l
}

func (l *load) stop() {
	l.nightly.stop()
	l.routines.stop()
}

// client repeats a step in one session. After an error it opens another, so that the run can find more.
func (l *load) client(what, dsn, region string, every time.Duration, step func(context.Context, *pgx.Conn) error) {
	var conn *pgx.Conn
	l.every(every, func() {
		ctx, cancel := context.WithTimeout(context.Background(), hangsAfter)
		defer cancel()
		var err error
		if conn == nil || conn.IsClosed() {
			conn, err = pgx.Connect(ctx, dsn)
		}
		if err == nil {
			err = step(ctx, conn)
		}
		l.record(what, region, err)
	})
}

// record counts a step of a client, or reports its error.
func (r *run) record(what, region string, err error) {
	if err != nil {
		r.find(clientError, "%s in %s: %v", what, region, err)
		return
	}
	r.count(what)
}

// execute runs a statement in a session of its own.
func execute(dsn, sql string) error {
	ctx, cancel := context.WithTimeout(context.Background(), hangsAfter)
	defer cancel()
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if _, err := conn.Exec(ctx, sql); err != nil {
		return fmt.Errorf("%s: %w", sql, err)
	}
	return nil
}

func (l *load) migrateAndDump(migration, follower string) {
	l.migrating.Lock()
	defer l.migrating.Unlock()
	l.note("%s", migration)
	l.record("migrations", l.leader, execute(l.GatewayAt(l.leader, "gateway", ""), migration))
	l.note("pg_dump in %s", follower)
	l.record("dumps", follower, l.dump(follower, func() {}))
}

// awaitApplied returns when a region has all that was committed before.
func (r *run) awaitApplied(region string) error {
	return execute(r.GatewayAt(region, "gateway_read", "linearizable"), "SELECT FROM orders LIMIT 1")
}

// dump runs pg_dump in a region, once that has applied the migrations so far. It calls midway while pg_dump is copying rows
// and waits for its reader, or as soon as it has failed.
func (r *run) dump(region string, midway func()) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*hangsAfter)
	defer cancel()
	var complaints bytes.Buffer
	cmd := exec.CommandContext(ctx, "pg_dump", "-d", r.GatewayAt(region, "gateway_read", ""))
	cmd.Stderr = &complaints
	var script io.Reader
	err := r.awaitApplied(region)
	if err == nil {
		script, err = cmd.StdoutPipe()
	}
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		midway()
		return err
	}
	_, _ = io.CopyN(io.Discard, script, 2*photoBytes) // Wait tells why the script has ended early
	midway()
	_, _ = io.Copy(io.Discard, script)
	if err := cmd.Wait(); err != nil {
		return fmt.Errorf("pg_dump: %w: %s", err, bytes.TrimSpace(complaints.Bytes()))
	}
	return nil
}

// checkRows compares the tables with what the clients were told, and fails if a part of the load has not run.
func (l *load) checkRows(t *testing.T) {
	var orders, events int
	if err := l.Connect(l.leader).QueryRow(t.Context(), "SELECT (SELECT count(*) FROM orders WHERE paid), (SELECT count(*) FROM events)").Scan(&orders, &events); err != nil {
		t.Fatal(err)
	}
	if orders != l.counted(smallRows) || events != l.counted(keylessRows) {
		t.Errorf("there are %d orders and %d events, but %d and %d were acknowledged", orders, events, l.counted(smallRows), l.counted(keylessRows))
	}
	for _, what := range []string{smallRows, keylessRows, largeRows, "reads", "migrations", "dumps", "probes"} {
		if l.counted(what) == 0 {
			t.Errorf("the run had no %s", what)
		}
	}
}
