package rewind

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/capture"
	"quorate/replication/entry"
	"quorate/replication/replay"
)

// shared is the server of the tests of the package, databases counts those in it.
var (
	shared = postgrestest.Shared{Settings: map[string]string{
		"max_replication_slots": "100", "max_wal_senders": "10", "shared_buffers": "256MB", "max_wal_size": "8GB", "checkpoint_timeout": "1h",
	}}
	databases int
)

func TestMain(m *testing.M) { postgrestest.Run(m, &shared) }

// world consists of a healthy region, whose commits are the log, and one that was cut
// off and has commits of its own. Both are databases of one server.
type world struct {
	t       testing.TB
	server  *postgres.Server
	healthy *pgx.Conn
	region  *pgx.Conn
	names   [2]string // of the databases, and of their replication slots
	origin  string
	session *replay.Session
	slot    uint64        // of the log, as far as it was read
	peeked  time.Duration // duration of reading the commits to undo
}

func newWorld(t testing.TB) *world {
	t.Helper()
	s := shared.Server(t)
	databases++
	w := &world{t: t, server: s, names: [2]string{fmt.Sprintf("healthy%d", databases), fmt.Sprintf("region%d", databases)}, origin: fmt.Sprintf("quorate_%016x", databases)}
	admin, err := pgx.Connect(context.Background(), s.DSN("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, admin, "CREATE DATABASE "+w.names[0], "CREATE DATABASE "+w.names[1])
	admin.Close(context.Background())
	w.healthy, w.region = postgrestest.Connect(t, s, w.names[0]), postgrestest.Connect(t, s, w.names[1])
	for i, conn := range []*pgx.Conn{w.healthy, w.region} {
		postgrestest.Exec(t, conn, "CREATE PUBLICATION quorate FOR ALL TABLES", "CREATE SCHEMA quorate", "CREATE TABLE quorate.repair (lsn pg_lsn)",
			fmt.Sprintf("SELECT pg_create_logical_replication_slot('%s', 'pgoutput')", w.names[i]))
		t.Cleanup(func() {
			if _, err := conn.Exec(context.Background(), "SELECT pg_drop_replication_slot($1)", w.names[i]); err != nil {
				t.Errorf("drop replication slot: %v", err)
			}
		})
	}
	if w.session, err = replay.Connect(context.Background(), replay.Config{
		ConnString: s.DSN(w.names[1]), Origin: w.origin,
		States: map[string]func(context.Context, *pgx.Conn, []byte) error{"roles": func(context.Context, *pgx.Conn, []byte) error { return nil }},
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.session.Close)
	return w
}

// both runs statements at both ends and forgets that they did.
func (w *world) both(statements ...string) {
	w.t.Helper()
	postgrestest.Exec(w.t, w.healthy, statements...)
	postgrestest.Exec(w.t, w.region, statements...)
	for i, conn := range []*pgx.Conn{w.healthy, w.region} {
		postgrestest.Exec(w.t, conn, fmt.Sprintf("SELECT pg_replication_slot_advance('%s', pg_current_wal_lsn())", w.names[i]))
	}
}

func (w *world) peek(conn *pgx.Conn, name string, after entry.LSN) *Collector {
	w.t.Helper()
	c := &Collector{Judge: upTo(after), BytesMax: 1 << 30, Known: func(entry.Header) bool { return true }}
	if err := peek(conn, name, c); err != nil {
		w.t.Fatal(err)
	}
	return c
}

// upTo judges the commits up to a position, all of one log.
func upTo(end entry.LSN) func(capture.Begin) (string, bool) {
	return func(b capture.Begin) (string, bool) { return "", b.CommitLSN < end }
}

func peek(conn *pgx.Conn, name string, c *Collector) error {
	return capture.Peek(context.Background(), conn, capture.Config{ReplicationSlot: name, Publication: "quorate", Handler: c}, c.Replayed)
}

func peekInto(w *world, c *Collector) error { return peek(w.region, w.names[1], c) }

// log returns the healthy region's commits since the last call, in the next slots.
func (w *world) log() []replay.Transaction {
	w.t.Helper()
	var out []replay.Transaction
	for _, c := range w.peek(w.healthy, w.names[0], 0).Commits {
		w.slot++
		tx := c.Transaction()
		tx.Slot = w.slot
		out = append(out, tx)
	}
	postgrestest.Exec(w.t, w.healthy, fmt.Sprintf("SELECT pg_replication_slot_advance('%s', pg_current_wal_lsn())", w.names[0]))
	return out
}

// repair undoes the region's own commits, and replays the log to its end.
func (w *world) repair(after entry.LSN) (replay.Repaired, *Collector, error) {
	w.t.Helper()
	return w.repairWith(w.log(), after, func(q replay.RowsQuery) {})
}

func (w *world) repairWith(log []replay.Transaction, after entry.LSN, asked func(q replay.RowsQuery)) (replay.Repaired, *Collector, error) {
	w.t.Helper()
	ctx := context.Background()
	begun := time.Now()
	c := w.peek(w.region, w.names[1], after)
	w.peeked += time.Since(begun)
	holder := postgrestest.Connect(w.t, w.server, w.names[0])
	defer holder.Close(ctx)
	postgrestest.Exec(w.t, holder, "BEGIN ISOLATION LEVEL REPEATABLE READ")
	var snapshot string
	if err := holder.QueryRow(ctx, "SELECT pg_export_snapshot()").Scan(&snapshot); err != nil {
		w.t.Fatal(err)
	}
	reader, err := replay.ConnectRows(ctx, w.server.DSN(w.names[0]), snapshot)
	if err != nil {
		w.t.Fatal(err)
	}
	defer reader.Close()
	r := replay.Repair{
		Slot: w.slot, RowsMax: 1_000_000,
		Log: func(yield func(*replay.Transaction) error) error {
			for i := range log {
				if err := yield(&log[i]); err != nil {
					return err
				}
			}
			return nil
		},
		Rows: func(ctx context.Context, q replay.RowsQuery, to io.Writer) (int64, error) {
			asked(q)
			return reader.Copy(ctx, q, to)
		},
		Record: func(ctx context.Context, conn *pgx.Conn) error {
			_, err := conn.Exec(ctx, "INSERT INTO quorate.repair VALUES ($1::text::pg_lsn)", c.Commits[len(c.Commits)-1].Header.EndLSN.String())
			return err
		},
	}
	for i := range c.Commits {
		r.Undo = append(r.Undo, c.Commits[i].Transaction())
	}
	done, err := w.session.Repair(ctx, r)
	return done, c, err
}

// same fails the test unless both regions hold the same rows.
func (w *world) same() {
	w.t.Helper()
	var tables []string
	rows, err := w.healthy.Query(context.Background(), "SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'p') AND relnamespace = 'public'::regnamespace ORDER BY 1")
	if err == nil {
		tables, err = pgx.CollectRows(rows, pgx.RowTo[string])
	}
	if err != nil {
		w.t.Fatal(err)
	}
	for _, table := range tables {
		want, got := contents(w.t, w.healthy, table), contents(w.t, w.region, table)
		if want != got {
			w.t.Errorf("table %s holds\n%s\nwant\n%s", table, shorten(got), shorten(want))
		}
	}
}

func contents(t testing.TB, conn *pgx.Conn, table string) string {
	t.Helper()
	rows, err := conn.Query(context.Background(), `SELECT whole_::text FROM `+table+` whole_ ORDER BY whole_::text COLLATE "C"`)
	if err != nil {
		t.Fatal(err)
	}
	out, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(out, "\n")
}

func shorten(s string) string {
	if len(s) > 3000 {
		s = s[:3000] + "…"
	}
	return s
}

func isUnfit(err error) bool {
	var unfit *replay.UnfitError
	return errors.As(err, &unfit)
}

func read(t testing.TB, dir, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
