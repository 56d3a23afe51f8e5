package wal

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// The session that inspects running transactions outlasts a stream, and each stream has a Reader of its own.
func TestSecondReaderOfASession(t *testing.T) {
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	for n := 1; n <= 2; n++ {
		reader, err := NewReader(t.Context(), conn.PgConn())
		if err == nil {
			err = reader.SeekEnd(t.Context())
		}
		if err != nil {
			t.Fatalf("reader %d: %v", n, err)
		}
		postgrestest.Exec(t, conn, "CREATE TABLE t ()", "DROP TABLE t")
		var seen trace
		if err := reader.Read(t.Context(), 1<<20, &seen); err != nil || seen.records == 0 {
			t.Errorf("reader %d has read %d records: %v", n, seen.records, err)
		}
	}
}
