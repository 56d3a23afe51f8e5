package pgserver

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/preflight"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver/purpose"
)

// A reload stops a region in service only if an acknowledgement could then be false. Each of these settings keeps a new region out.
func TestEffectsOfSettingsOnARunningServer(t *testing.T) {
	server := postgrestest.Start(t, nil)
	db, err := New(Config{Postgres: config.Postgres{DSN: server.DSN("postgres"), ApplicationName: "quorate"}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	conn, err := db.Connect(t.Context(), purpose.Watchdog)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	check := func(inService bool) (worst preflight.Effect, refused bool) {
		problems, err := db.Problems(t.Context(), conn, preflight.CheckOptions{ReplicationSlot: "quorate_x", InService: inService})
		if err != nil {
			t.Fatal(err)
		}
		for _, p := range problems {
			worst, refused = max(worst, p.Effect()), refused || p.Fatal
		}
		return worst, refused
	}
	if worst, refused := check(false); worst != preflight.Advises || refused {
		t.Fatalf("a fit server has effect %d, and is refused: %v", worst, refused)
	}
	for set, want := range map[string]preflight.Effect{
		"max_slot_wal_keep_size = '1GB'":            preflight.Endangers,
		"idle_replication_slot_timeout = '1d'":      preflight.Endangers,
		"output_plugin_libraries = 'test_decoding'": preflight.Looms,
		"fsync = off":                           preflight.Stops,
		"full_page_writes = off":                preflight.Stops,
		"event_triggers = off":                  preflight.Stops,
		"synchronous_standby_names = 'another'": preflight.Stops,
	} {
		if _, err := conn.Exec(t.Context(), "ALTER SYSTEM SET "+set); err != nil {
			if IsCode(err, "42704") {
				continue // a later version's
			}
			t.Fatal(err)
		}
		reload(t, conn)
		if worst, refused := check(true); worst != want || refused != (want >= preflight.Looms) {
			t.Errorf("%s: in service it has effect %d, want %d, and a connection is refused: %v", set, worst, want, refused)
		}
		if _, refused := check(false); !refused {
			t.Errorf("%s: a new region may begin", set)
		}
		postgrestest.Exec(t, conn, "ALTER SYSTEM RESET ALL")
		reload(t, conn)
	}
}

// reload returns when the session has read the configuration files again.
func reload(t *testing.T, conn *pgx.Conn) {
	t.Helper()
	var before time.Time
	if err := conn.QueryRow(t.Context(), "SELECT pg_conf_load_time() FROM pg_reload_conf()").Scan(&before); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for loaded := false; !loaded; time.Sleep(time.Millisecond) {
		if err := conn.QueryRow(ctx, "SELECT pg_conf_load_time() > $1", before).Scan(&loaded); err != nil {
			t.Fatal(err)
		}
	}
}
