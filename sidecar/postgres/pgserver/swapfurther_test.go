package pgserver

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/replication/entry"
	"quorate/sidecar/host/config"
	"quorate/snapshot"
)

// A seeding is interrupted when the old slots are gone, and the next one finds that two further databases
// have exchanged their names, that one was dropped, and that a local one has the name of a new one.
func TestSwapFurther(t *testing.T) {
	ctx := t.Context()
	server := postgrestest.Start(t, map[string]string{"max_replication_slots": "8"}) // its origins would concern other tests
	admin := postgrestest.Connect(t, server, "postgres")
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("app"), ApplicationName: "quorate"}, SeedDir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// create makes a database whose comment tells it from others of its name.
	create := func(name, comment, slot string) (conn *pgx.Conn, oid uint32) {
		postgrestest.Exec(t, admin, "CREATE DATABASE "+quoted(name), "COMMENT ON DATABASE "+quoted(name)+" IS '"+comment+"'")
		conn = postgrestest.Connect(t, server, name)
		if slot != "" {
			postgrestest.Exec(t, conn, "SELECT pg_create_logical_replication_slot('"+slot+"', 'pgoutput')")
		}
		must(conn.QueryRow(ctx, "SELECT oid FROM pg_database WHERE datname = current_database()").Scan(&oid))
		return conn, oid
	}
	incarnation := func(instance, name string, further ...string) {
		comment := instance
		instance += "000000000000000"
		first, _ := create(name, comment, instance)
		postgrestest.Exec(t, first, "CREATE SCHEMA quorate; CREATE TABLE quorate.database (id text, oid oid, name name, released bool DEFAULT false)")
		must(SetOrigin(ctx, first, instance, 1))
		for i, later := range further {
			d, now := catalog.Database{ID: entry.Database(i + 1), Name: later}, later
			if name == db.seedName() {
				now = db.FurtherSeed(d.ID).DatabaseName()
			}
			_, d.OID = create(now, comment+"/"+later, d.Slot(instance))
			must(catalog.RecordDatabase(ctx, first, instance, d))
		}
	}
	expect := func(when, query, want string) {
		t.Helper()
		var got string
		must(admin.QueryRow(ctx, "SELECT coalesce(string_agg(v, ' ' ORDER BY v COLLATE \"C\"), '') FROM ("+query+") q (v)").Scan(&got))
		if got != want {
			t.Errorf("%s: %s gives\n%s, want\n%s", when, query, got, want)
		}
	}
	const databases = `SELECT regexp_replace(datname, '_\d+$', '') || '=' || shobj_description(oid, 'pg_database') || CASE WHEN datallowconn THEN '' ELSE '(closed)' END
		FROM pg_database WHERE oid >= 16384`

	incarnation("quorate_a", "app", "one", "two", "dropped")
	create("taken", "local", "quorate_a000000000000000_d0000000000000009")
	postgrestest.Exec(t, admin, "ALTER DATABASE dropped IS_TEMPLATE true")
	incarnation("quorate_b", db.seedName(), "one")
	if err := db.CheckSeed(ctx, []snapshot.FurtherDatabase{{Name: "one"}}); err == nil || !strings.Contains(err.Error(), "max_replication_slots to at least 9") {
		t.Errorf("without room for the slots: %v", err)
	}
	if db.CheckSeed(ctx, []snapshot.FurtherDatabase{{Name: "app"}}) == nil {
		t.Error("a further database may have the name of the first")
	}
	must(db.DropOwnSlots(ctx))
	must(db.Tidy(ctx, 0))
	expect("after the interruption", databases, "app=quorate_a dropped=quorate_a/dropped one=quorate_a/one taken=local two=quorate_a/two")

	incarnation("quorate_c", db.seedName(), "two", "one", "taken")
	must(db.Swap(ctx))
	const inService = "app=quorate_c one=quorate_c/one quorate_stray=local taken=quorate_c/taken two=quorate_c/two"
	expect("after the swap", databases+" AND datallowconn", inService)
	expect("after the swap", "SELECT left(slot_name, 9) FROM pg_replication_slots", "quorate_c quorate_c quorate_c quorate_c")
	must(db.Tidy(ctx, 0))
	expect("in the end", databases, inService)
	expect("in the end", "SELECT left(roname, 9) FROM pg_replication_origin", "quorate_c quorate_c quorate_c quorate_c")
}
