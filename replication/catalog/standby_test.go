package catalog_test

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

// The functions about recovery and the WAL change together, and only for a gateway's reader in a region that does not lead.
func TestReadersOfFollowersSeeAStandby(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	own, admin := sidecar(t, s), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, admin, "CREATE ROLE plain LOGIN", "CREATE ROLE monitor LOGIN IN ROLE pg_monitor", "CREATE ROLE copier LOGIN REPLICATION", "CREATE SCHEMA eu",
		"CREATE VIEW stored AS SELECT pg_current_wal_lsn()", "GRANT SELECT ON stored TO PUBLIC")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}))
	connect := func(parameters string) *pgx.Conn {
		conn, err := pgx.Connect(ctx(t), s.DSN("postgres")+"?"+parameters)
		must(err)
		t.Cleanup(func() { conn.Close(ctx(t)) })
		return conn
	}
	sees := func(who string, conn *pgx.Conn, standby bool) {
		t.Helper()
		if got := query[bool](t, conn, "SELECT pg_is_in_recovery()"); got != standby {
			t.Fatalf("%s: in recovery: %v", who, got)
		}
		for _, sql := range []string{"SELECT pg_current_wal_lsn()", "SELECT pg_current_wal_insert_lsn()", "SELECT pg_current_wal_flush_lsn()", "TABLE stored"} {
			if standby {
				refused(t, conn, "55000", sql)
			} else {
				postgrestest.Exec(t, conn, sql)
			}
		}
		if !standby {
			refused(t, conn, "55000", "SELECT pg_is_wal_replay_paused()")
		} else if !query[bool](t, conn, "SELECT NOT pg_is_wal_replay_paused() AND pg_get_wal_replay_pause_state() = 'not paused' AND pg_last_wal_receive_lsn() IS NULL") {
			t.Errorf("%s: replay is paused, or has a position", who)
		}
	}
	const reads = "quorate.unmutes=on&user="
	reader, monitor, superuser := connect(reads+"plain"), connect(reads+"monitor"), connect(reads+"postgres")

	must(catalog.Publish(ctx(t), own, catalog.State{Shard: "main", Region: "r1", Leader: "r2", Applied: 8, LagSeconds: 5}))
	sees("a reader", reader, true)
	sees("a monitor", monitor, true)
	sees("a superuser", superuser, true)
	sees("a direct connection", connect("user=plain"), false)
	sees("a writer", connect(reads+"plain&quorate.awaits=on"), false)
	sees("a role for slots", connect(reads+"copier"), false)
	postgrestest.Exec(t, admin, "SELECT pg_create_logical_replication_slot('copy', 'pgoutput')")
	sees("a superuser beside a slot", superuser, false)
	sees("a reader beside a slot", reader, true)
	refused(t, reader, "55000", "SELECT pg_last_wal_replay_lsn()")
	if !query[bool](t, monitor, "SELECT pg_last_wal_replay_lsn() IS NULL") {
		t.Error("a monitor gets a position of replay")
	}

	const replayed = "SELECT pg_last_xact_replay_timestamp()"
	refused(t, reader, "55000", replayed)
	first := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	row := func(slot uint64) catalog.LogRow {
		return catalog.LogRow{Slot: slot, Transaction: slot, Region: "r2", Time: first.Add(time.Duration(slot) * time.Second)}
	}
	must(catalog.AppendLog(ctx(t), own, catalog.LogBatch{Shard: "main", Rows: []catalog.LogRow{row(7), row(8)}}))
	must(catalog.AppendLog(ctx(t), own, catalog.LogBatch{Shard: "main", Rows: []catalog.LogRow{row(9)}}))
	if got := query[time.Time](t, reader, replayed); !got.Equal(row(8).Time) {
		t.Errorf("the last replayed transaction is of %v, want %v", got, row(8).Time)
	}

	// Neither a fence that is being closed nor a parallel worker changes the answers.
	postgrestest.Exec(t, own, "BEGIN", "LOCK quorate.open")
	postgrestest.Exec(t, reader, "SET lock_timeout = 1", "SET "+query[string](t, reader, "SELECT name FROM pg_settings WHERE name IN ('force_parallel_mode', 'debug_parallel_query')")+" = on")
	sees("a parallel reader", reader, true)
	postgrestest.Exec(t, reader, replayed, "RESET ALL")
	postgrestest.Exec(t, own, "ROLLBACK")

	must(catalog.PlaceShards(ctx(t), own, []catalog.Placed{{Name: "eu", Number: 2, Schemas: []string{"eu"}, Leader: "r1", Apart: true, Decided: 10}}))
	must(catalog.Publish(ctx(t), own, catalog.State{Shard: "eu", Region: "r1", Leader: "r1"}))
	sees("a reader of main", reader, true)
	sees("a reader of the shard that the region leads", connect(reads+"plain&quorate.shard=eu"), false)
	must(catalog.Publish(ctx(t), own, catalog.State{Shard: "main", Region: "r1", Leader: "r1"}))
	sees("a reader of the leader", reader, false)
}
