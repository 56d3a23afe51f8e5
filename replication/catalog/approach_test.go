package catalog_test

import (
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// TestApproach puts the fence on tables that clients write to. Nobody has to wait for a
// transaction that stays open, and Install waits for those who have passed.
func TestApproach(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own, long, client := sidecar(t, s), postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE TABLE busy (id int)", "CREATE TABLE idle (id int)", "SET lock_timeout = '5s'")
	postgrestest.Exec(t, long, "BEGIN", "INSERT INTO busy VALUES (1)")
	approach := func(want int) {
		t.Helper()
		if left, err := catalog.Approach(ctx(t), own); err != nil || left != want {
			t.Fatalf("%d tables are left, want %d; %v", left, want, err)
		}
	}
	for range 2 {
		approach(1)
		postgrestest.Exec(t, client, "INSERT INTO busy VALUES (2)", "INSERT INTO idle VALUES (2)")
	}
	postgrestest.Exec(t, long, "COMMIT")
	approach(0)

	install := func() error {
		return catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax})
	}
	postgrestest.Exec(t, own, "SET lock_timeout = '100ms'")
	postgrestest.Exec(t, long, "BEGIN", "INSERT INTO idle VALUES (3)")
	if err := install(); !catalog.IsLocked(err) {
		t.Fatalf("beside a transaction that has written, Install returned %v", err)
	}
	postgrestest.Exec(t, client, "INSERT INTO idle VALUES (4)")
	postgrestest.Exec(t, long, "COMMIT")
	if err := install(); err != nil {
		t.Fatal(err)
	}
	refused(t, client, "25006", "INSERT INTO idle VALUES (5)")
	approach(0) // what follows Install has failed
	postgrestest.Exec(t, client, "INSERT INTO idle VALUES (6)")
	if err := install(); err != nil {
		t.Fatal(err)
	}
	refused(t, client, "25006", "INSERT INTO idle VALUES (7)")
}

// TestApproachCancelsAutovacuum: a vacuum that would take hours does not keep its table from being fenced.
func TestApproachCancelsAutovacuum(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"autovacuum": "on", "autovacuum_naptime": "1s"})
	client := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, client, "CREATE TABLE slow (pad text) WITH (autovacuum_vacuum_cost_limit = 1, autovacuum_vacuum_cost_delay = 100)",
		"INSERT INTO slow SELECT repeat('x', 1000) FROM generate_series(1, 20000)", "SELECT pg_stat_force_next_flush()")
	waiting := ctx(t)
	for !query[bool](t, client, "SELECT EXISTS (SELECT FROM pg_stat_progress_vacuum WHERE relid = 'slow'::regclass)") {
		if waiting.Err() != nil {
			t.Fatal("autovacuum does not begin")
		}
		time.Sleep(20 * time.Millisecond)
	}
	// A worker on a busy machine may need longer to end than one attempt waits.
	for own, left := sidecar(t, s), 1; left > 0; {
		var err error
		if left, err = catalog.Approach(waiting, own); err != nil {
			t.Fatal(err)
		}
	}
}
