package catalog_test

import (
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/eventually"
)

// A background worker that writes is terminated like a client, whatever backend type
// its author gave it. Every server can be made to run one that applies a subscription;
// from PostgreSQL 17 on this worker has a type of its own.
func TestBackgroundWorkersAreEnded(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own := sidecar(t, s)
	postgrestest.Exec(t, own, "CREATE DATABASE source", "CREATE TABLE t (a int PRIMARY KEY)",
		"CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(60); RETURN NULL; END'",
		"CREATE TRIGGER linger AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION linger()", "ALTER TABLE t ENABLE ALWAYS TRIGGER linger")
	source := postgrestest.Connect(t, s, "source")
	postgrestest.Exec(t, source, "CREATE TABLE t (a int PRIMARY KEY)", "CREATE PUBLICATION p FOR TABLE t", "SELECT pg_create_logical_replication_slot('s', 'pgoutput')")
	postgrestest.Exec(t, own, "CREATE SUBSCRIPTION s CONNECTION '"+s.DSN("source")+"' PUBLICATION p WITH (create_slot = false, copy_data = false)")
	postgrestest.Exec(t, source, "INSERT INTO t VALUES (1)")
	const writes = `SELECT count(*) FROM pg_stat_activity WHERE datname = 'postgres' AND backend_xid IS NOT NULL AND wait_event = 'PgSleep'`
	eventually.True(t, time.Minute, "the worker writes", func() bool { return query[int](t, own, writes) != 0 })
	t.Logf("it is a %s", query[string](t, own, "SELECT backend_type FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
	if n, err := catalog.TerminateWriters(ctx(t), own); n == 0 || err != nil {
		t.Errorf("%d workers were ended, %v", n, err)
	}
}
