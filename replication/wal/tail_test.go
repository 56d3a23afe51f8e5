package wal

import (
	"math"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// trace is a Visitor that adds up all records that it is shown.
type trace struct{ records, bytes uint64 }

func (*trace) Wants(Record) uint64 { return HeaderBytes }

func (t *trace) Visit(r Record) error {
	t.records, t.bytes = t.records+1, t.bytes+r.Length()
	return nil
}

func TestTail(t *testing.T) {
	s := postgrestest.Start(t, map[string]string{"autovacuum": "off", "shared_preload_libraries": "pg_stat_statements"})
	writer := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, writer, "CREATE EXTENSION pg_stat_statements", "CREATE TABLE t (v text)", "CREATE UNLOGGED TABLE u (v int)", "CREATE SEQUENCE s")
	number := func(conn *pgx.Conn, sql string) (n uint64) {
		t.Helper()
		if err := conn.QueryRow(t.Context(), sql).Scan(&n); err != nil {
			t.Fatal(err)
		}
		return n
	}
	flush := func() (end uint64) {
		if _, err := Flush(t.Context(), writer.PgConn()); err != nil {
			t.Fatal(err)
		}
		return number(writer, "SELECT (pg_current_wal_flush_lsn() - '0/0')::int8")
	}
	var tail Tail
	var readers [3]*Reader // the last one does not share
	var traces [3]trace
	start := flush()
	for i := range readers {
		var err error
		if readers[i], err = NewReader(t.Context(), postgrestest.Connect(t, s, "postgres").PgConn()); err != nil {
			t.Fatal(err)
		}
		readers[i].Seek(start)
	}
	read := func(i int, need Need) {
		if err := readers[i].ReadFor(t.Context(), need, math.MaxUint64, &traces[i]); err != nil {
			t.Error(err)
		}
	}
	var arrival uint64

	t.Run("one query serves both", func(t *testing.T) {
		for range 20 {
			postgrestest.Exec(t, writer, "INSERT INTO t VALUES ('x')")
			arrival++
			read(0, Need{Tail: &tail, Arrival: arrival})
			read(1, Need{Tail: &tail, Arrival: arrival})
		}
		if n := number(writer, "SELECT sum(calls)::int8 FROM pg_stat_statements WHERE query LIKE 'SELECT lsn,%'"); n != 20 || traces[0] != traces[1] {
			t.Errorf("%d queries for 20 batches, which gave %v and %v", n, traces[0], traces[1])
		}
	})

	t.Run("no record is missed or repeated", func(t *testing.T) {
		r := rand.New(rand.NewPCG(1, 2))
		writes := []string{"SELECT", "SELECT", "INSERT INTO t VALUES ('x')", "SELECT nextval('s')", "INSERT INTO t SELECT repeat('x', 100) FROM generate_series(1, 200)"}
		for round := range 400 {
			postgrestest.Exec(t, writer, writes[r.IntN(len(writes))])
			switch round % 100 {
			case 40:
				postgrestest.Exec(t, writer, "SELECT pg_switch_wal()")
			case 70:
				postgrestest.Exec(t, writer, "SELECT pg_logical_emit_message(true, 'large', repeat('x', 5 << 20))")
			}
			end, now := flush(), r.IntN(4) == 0
			if !now {
				arrival++
			}
			var reading sync.WaitGroup
			for i := range 2 {
				if r.IntN(4) == 0 {
					continue // it falls behind
				}
				reading.Go(func() {
					if read(i, Need{&tail, arrival, now}); readers[i].at < end {
						t.Errorf("round %d: reader %d has stopped at %X, before %X", round, i, readers[i].at, end)
					}
				})
				if r.IntN(2) == 0 {
					reading.Wait()
				}
			}
			reading.Wait()
		}
		// The server may write a record of its own between two reads.
		for range 3 {
			for i := range readers {
				read(i, Need{})
			}
			if traces[0] == traces[2] && traces[1] == traces[2] {
				return
			}
		}
		t.Errorf("the readers have seen %v", traces)
	})

	t.Run("changes", func(t *testing.T) {
		other := postgrestest.Connect(t, s, "postgres")
		postgrestest.Exec(t, other, "BEGIN", "CREATE TABLE late ()")
		for _, c := range []struct {
			conn             *pgx.Conn
			sql              string
			changes, catalog bool
		}{
			{writer, "INSERT INTO t VALUES ('x')", true, false},
			{writer, "INSERT INTO u VALUES (1)", false, false},
			{writer, "BEGIN; SELECT pg_current_xact_id(); ROLLBACK", false, false},
			{other, "COMMIT", true, true},
			{writer, "BEGIN; SELECT nextval('s') FROM generate_series(1, 40); ROLLBACK", true, false},
			{writer, "SELECT setval('s', 1)", true, false},
			{writer, "ANALYZE t", true, true},
			{writer, "CREATE ROLE r", true, true},
			{writer, "EXPLAIN ANALYZE CREATE TABLE unreported AS SELECT 1", true, true},
		} {
			postgrestest.Exec(t, writer, "INSERT INTO u VALUES (1)") // or its plan may prune a catalog later
			flush()
			read(0, Need{Tail: &tail, Now: true})
			before, invalidated := tail.Changes(), tail.Invalidated()
			postgrestest.Exec(t, c.conn, c.sql)
			// A commit without other records is flushed a little later.
			for end := number(writer, "SELECT (pg_current_wal_insert_lsn() - '0/0')::int8"); readers[0].at < end && !t.Failed(); time.Sleep(10 * time.Millisecond) {
				read(0, Need{Tail: &tail, Now: true})
			}
			if got := tail.Changes() > before; got != c.changes {
				t.Errorf("%s counts as a change: %t", c.sql, got)
			}
			if end := tail.Invalidated(); (end > invalidated) != c.catalog || end > readers[0].at {
				t.Errorf("after %s the last change of a catalog ends at %X instead of %X, and the WAL at %X", c.sql, end, invalidated, readers[0].at)
			}
		}
	})
}
