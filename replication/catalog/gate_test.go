package catalog_test

import (
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A sidecar that has just started may settle a shard as apart, while main's leader in the same
// region already takes its writes.
func TestOwnLogLeavesMainsGateOpen(t *testing.T) {
	t.Parallel()
	s, own := installed(t)
	client := postgrestest.Connect(t, s, "postgres")
	open(t, own, 1)
	postgrestest.Exec(t, client, "CREATE SCHEMA eu", "CREATE TABLE eu.orders (id int PRIMARY KEY)")
	closeFor := func(log string) {
		t.Helper()
		g := gate(eu)
		g.Log = log
		if err := g.Close(ctx(t), own, 1, 1, time.Millisecond); err != nil {
			t.Fatal(err)
		}
	}
	want := func(when, log string) {
		t.Helper()
		if got := query[string](t, own, "SELECT coalesce(quorate.gate('eu'), '')"); got != log {
			t.Errorf("%s: the gate is open for %q, want %q", when, got, log)
		}
	}
	closeFor("main") // replay has not made the shard yet
	place(t, own, eu)
	openGate(t, own, eu, 1, 0)
	postgrestest.Exec(t, client, "BEGIN", "INSERT INTO eu.orders VALUES (1)")
	closeFor("eu")
	postgrestest.Exec(t, client, "COMMIT")
	want("closed by its own log", "main")
	closeFor("main")
	want("closed by main's log", "")
	for _, log := range []string{"eu", "main"} {
		openGate(t, own, apart(eu), 1, 0)
		closeFor(log)
		want("open for its own log, and closed by that of "+log, "")
	}
}
