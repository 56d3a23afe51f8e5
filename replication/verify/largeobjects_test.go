package verify

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

func TestLargeObjects(t *testing.T) {
	p := newTwo(t)
	for _, conn := range []*pgx.Conn{p.here, p.there} {
		postgrestest.Exec(t, conn, "SELECT pg_quorate_builtins.quorate_lo_from_bytea(n, repeat('page', 2000)::bytea) FROM generate_series(1, 3) n")
	}
	check := func(want ...bool) {
		t.Helper()
		p.walk(p.table("large_objects"))
		p.walk(p.table("pg_largeobject"))
		if got := equals(p.compared()); !slices.Equal(got, want) {
			t.Fatalf("list and pages are equal: %v, want %v", got, want)
		}
	}
	check(true, true)
	postgrestest.Exec(t, p.there, "SELECT pg_quorate_builtins.quorate_lo_put(2, 7999, 'other')")
	check(true, false)
	p.repair(p.table("pg_largeobject"), nil)
	check(true, true)
	postgrestest.Exec(t, p.there, "GRANT SELECT ON LARGE OBJECT 3 TO PUBLIC")
	check(false, true)
}
