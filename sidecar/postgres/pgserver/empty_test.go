package pgserver

import (
	"testing"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A database with nothing but a large object has data, from which a new cluster must begin.
func TestLargeObjectsAreData(t *testing.T) {
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	for _, want := range []bool{true, false} {
		if empty, err := new(Server).Empty(t.Context(), conn); err != nil || empty != want {
			t.Fatalf("empty: %v, %v; want %v", empty, err, want)
		}
		postgrestest.Exec(t, conn, "SELECT lo_create(0)")
	}
}
