package wal

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// At every place in a page, a record with one message counts, and one with three subtransactions does not.
func TestMayInvalidate(t *testing.T) {
	for _, page := range []uint64{1 << 10, 8 << 10, 64 << 10} {
		w := &Reader{page: page, segment: 16 << 20}
		for begin := w.segment + pageHeaderLong; begin < w.segment+page; begin += 8 {
			end := func(length uint64) uint64 { // as the server names it: not past the next page's header
				at := w.after(begin, (length+7)&^7)
				if at%page == pageHeader {
					return at - pageHeader
				}
				return at
			}
			if !MayInvalidate(begin, end(invalidatingCommitBytes), page) || !MayInvalidate(begin, end(bareCommitBytes), 0) {
				t.Fatalf("a record with a message, or of an unknown layout, at %X does not count with pages of %d bytes", begin, page)
			}
			if MayInvalidate(begin, end(bareCommitBytes+4+3*4), page) {
				t.Fatalf("a record with three subtransactions at %X counts with pages of %d bytes", begin, page)
			}
		}
	}
}

// The probe accepts the commit of a real change of a catalog, and not one that is long only by its subtransactions.
func TestProbeInvalidating(t *testing.T) {
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	postgrestest.Exec(t, conn, "CREATE TABLE t (n int)")
	w, err := NewReader(t.Context(), conn.PgConn())
	if err != nil {
		t.Fatal(err)
	}
	const subtransactions = 4
	for statement, invalidates := range map[string]bool{"COMMENT ON TABLE t IS 'changed'": true, "INSERT INTO t VALUES (1)": false} {
		var from uint64
		var xid uint32
		postgrestest.Exec(t, conn, "BEGIN")
		if err := conn.QueryRow(t.Context(), "SELECT (pg_current_wal_insert_lsn() - '0/0')::int8, pg_current_xact_id()::xid").Scan(&from, &xid); err != nil {
			t.Fatal(err)
		}
		for range subtransactions {
			postgrestest.Exec(t, conn, "SAVEPOINT s", statement, "RELEASE s")
		}
		postgrestest.Exec(t, conn, "COMMIT")
		if err := w.ProbeInvalidating(t.Context(), from, xid, subtransactions); (err == nil) != invalidates {
			t.Errorf("%s: %v", statement, err)
		}
	}
}
