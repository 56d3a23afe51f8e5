package replay

import (
	"context"
	"slices"
	"testing"
	"time"

	"quorate/test/eventually"
)

const pieceBytes = 256 << 10

// runAhead has a Running apply a transaction in pieces of a size. The result commits it.
func runAhead(t *testing.T, s *Session, whole Transaction, size int) Transaction {
	tx := inFragments(whole, size)
	tx.Begun = s.RunAhead(t.Context(), func() bool { return true })
	for piece := range slices.Chunk(whole.Payload.Body, size) {
		tx.Begun.Add(func() ([]byte, error) { return piece, nil })
		tx.Begun.KeepPace(t.Context())
	}
	return tx
}

func TestPiecesScanNoMoreThanACommit(t *testing.T) {
	const rows = 200_000
	p := newPair(t)
	scans := map[string]int{}
	for _, table := range []string{"at_commit", "in_pieces"} {
		p.both("CREATE TABLE "+table+" WITH (autovacuum_enabled = false) AS SELECT generate_series(1, 200000) AS id", "ALTER TABLE "+table+" REPLICA IDENTITY FULL")
		p.do("UPDATE " + table + " SET id = -id")
		size := func() int { return one[int](t, p.target, "SELECT pg_relation_size($1)", table) }
		s, whole, before := p.connect(), p.transactions()[0], size()
		tx := inFragments(whole, pieceBytes)
		if table == "in_pieces" {
			if tx = runAhead(t, s, whole, pieceBytes); size() < before*7/4 {
				t.Errorf("the table has grown from %d to %d bytes, so much of the work is left for the commit", before, size())
			}
		}
		p.apply(s, []Transaction{tx})
		if tx.Begun.Failed() {
			t.Error("the pieces were applied again at the commit")
		}
		s.Close()
		eventually.True(t, time.Minute, "the statistics of "+table, func() bool {
			return one[int](t, p.target, "SELECT n_tup_upd FROM pg_stat_user_tables WHERE relname = $1", table) >= rows
		})
		scans[table] = one[int](t, p.target, "SELECT seq_tup_read FROM pg_stat_user_tables WHERE relname = $1", table) / rows
		p.same(table)
	}
	if t.Log("scans:", scans); scans["in_pieces"] > scans["at_commit"] || scans["at_commit"] == 0 {
		t.Error("want no more scans in pieces than at the commit")
	}
}

// Rows that wait for further pieces are not lost when another transaction makes the session forget its tables.
func TestOpenRunOutlastsSchemaChange(t *testing.T) {
	p := newPair(t)
	p.both("CREATE TABLE t AS SELECT generate_series(1, 100) AS id", "ALTER TABLE t REPLICA IDENTITY FULL", "CREATE TABLE keyed (id int PRIMARY KEY)")
	p.do("BEGIN; UPDATE t SET id = id + 1000; INSERT INTO keyed SELECT generate_series(1, 100); UPDATE t SET id = -id; DELETE FROM t WHERE id % 3 = 0; COMMIT")
	s, whole := p.connect(), p.transactions()[0]
	tx := inFragments(whole, 500)
	tx.Begun = s.RunAhead(context.Background(), func() bool { return true })
	for i, piece := range slices.Collect(slices.Chunk(whole.Payload.Body, 500)) {
		if i%5 == 4 {
			s.running.schema.Add(1)
		}
		tx.Begun.Add(func() ([]byte, error) { return piece, nil })
		tx.Begun.KeepPace(t.Context())
	}
	if p.apply(s, []Transaction{tx}); tx.Begun.Failed() {
		t.Error("the pieces were applied again at the commit")
	}
	p.same("t", "keyed")
}
