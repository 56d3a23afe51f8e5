package preflight_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/preflight"
	"quorate/test/eventually"
)

// A further database is checked like the first: before the adoption, and once it has its replication slot.
func TestFurtherDatabases(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, map[string]string{"max_replication_slots": "6"})
	own := sidecar(t, s)
	want := func(o preflight.CheckOptions, further []string, fatal ...string) {
		t.Helper()
		o.Scratch = catalog.Scratch{"test_*"}
		info, problems, err := preflight.Check(ctx(t), own, o)
		must(t, err)
		problems = slices.DeleteFunc(problems, func(p preflight.Problem) bool { return !p.Fatal })
		if !slices.Equal(info.Further, further) || !slices.EqualFunc(problems, fatal, func(p preflight.Problem, text string) bool { return strings.Contains(p.String(), text) }) {
			t.Errorf("%+v: further databases %q with %q, want %q with %q", o, info.Further, problems, further, fatal)
		}
	}
	postgrestest.Exec(t, own, "CREATE DATABASE shop", "CREATE DATABASE test_shop")
	shop := postgrestest.Connect(t, s, "shop")
	postgrestest.Exec(t, shop, "CREATE TABLE t ()")
	adopts := preflight.CheckOptions{Adopts: true}
	want(preflight.CheckOptions{}, nil, "database shop on this server holds tables")
	want(adopts, []string{"shop"})
	changes, err := preflight.Adoption(ctx(t), own, "shop")
	if err != nil || len(changes) != 1 || !strings.HasPrefix(changes[0].Text, "database shop: tables without a primary key") {
		t.Errorf("what the adoption changes: %q, %v", changes, err)
	}

	postgrestest.Exec(t, own, "CREATE DATABASE old ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0", "CREATE DATABASE wiki")
	tooLow := []string{"4 databases to replicate, and max_replication_slots = 6 limits it to 3"}
	var originsApart bool // from version 18 on
	must(t, own.QueryRow(ctx(t), "SELECT current_setting('max_active_replication_origins', true) IS NOT NULL").Scan(&originsApart))
	if originsApart {
		tooLow = append(tooLow, "4 databases to replicate, and max_active_replication_origins = 6 limits it to 3")
	}
	want(adopts, []string{"old", "shop", "wiki"}, append(tooLow, "database old: it has encoding SQL_ASCII")...)

	postgrestest.Exec(t, own, "SELECT pg_create_logical_replication_slot('quorate_0000000000000001', 'pgoutput')")
	postgrestest.Exec(t, shop, "SELECT pg_create_logical_replication_slot('quorate_0000000000000001_d0000000000000002', 'pgoutput')")
	running := preflight.CheckOptions{ReplicationSlot: "quorate_0000000000000001", Guarded: true, ServerOnly: true}
	want(adopts, []string{"shop"})
	want(running, []string{"shop"})
	postgrestest.Exec(t, shop, "CREATE SUBSCRIPTION s CONNECTION 'dbname=x' PUBLICATION p WITH (connect = false)")
	want(running, []string{"shop"}, "subscription s writes to database shop")

	postgrestest.Exec(t, own, "ALTER SYSTEM SET max_slot_wal_keep_size = 0", "SELECT pg_reload_conf()")
	eventually.True(t, time.Minute, "the slot is invalidated", func() bool {
		postgrestest.Exec(t, own, "SELECT pg_logical_emit_message(true, 'x', '')", "SELECT pg_switch_wal()", "CHECKPOINT")
		_, problems, err := preflight.Check(ctx(t), own, running)
		must(t, err)
		return slices.ContainsFunc(problems, func(p preflight.Problem) bool {
			return p.Fatal && p.Text == "replication slot quorate_0000000000000001_d0000000000000002 was invalidated"
		})
	})
}
