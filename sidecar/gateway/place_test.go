package gateway

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
)

// testShards has shard eu led by r2 while r1 leads main.
func testShards(t *testing.T, all *regions) {
	all.elect("r1")
	all.exec(t, "CREATE SCHEMA europe", "GRANT USAGE ON SCHEMA europe TO client, trusted", "CREATE SCHEMA hidden",
		"ALTER ROLE trusted SET search_path = europe", "ALTER ROLE single SET quorate.shard = eu", "ALTER ROLE expired VALID UNTIL 'infinity'", "ALTER ROLE expired SET quorate.shard = asia")
	europe := "options=-csearch_path%3Deurope"
	at := func(t *testing.T, conn *pgx.Conn, region string) {
		t.Helper()
		if got := port(t, conn); got != all.servers[region].Port {
			t.Errorf("the session is at port %d and not in %s", got, region)
		}
	}
	// The shard moves as package shard has it do.
	transfer := func(t *testing.T, from, to, leader string) {
		t.Helper()
		_, release := all.gateways[from].local.Hold(t.Context(), "eu", to)
		time.Sleep(20 * time.Millisecond)
		all.place("eu", "europe", leader)
		release(from == to)
	}

	// Some sessions begin before there is a shard.
	var old, others []*pgx.Conn
	for _, from := range all.names {
		old = append(old, connect(t, all.dsn(from, "client:secret", europe)), connect(t, all.dsn(from, "trusted:secret", "")))
		others = append(others, connect(t, all.dsn(from, "client:secret", "")), connect(t, all.dsn(from, "client:secret", "search_path=hidden")))
	}
	all.place("eu", "europe", "")
	busy, err := others[0].Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := others[1].Exec(t.Context(), "CREATE TEMP TABLE stays ()"); err != nil { // it could not move
		t.Fatal(err)
	}
	transfer(t, "r1", "r2", "r2")
	for _, conn := range old {
		at(t, conn, "r2")
	}
	if err := busy.Commit(t.Context()); err != nil {
		t.Error(err)
	}
	for _, conn := range others {
		at(t, conn, "r1")
	}

	// Role single may have one connection, and a backend exits a moment after its client has gone.
	awaitSingleGone := func(t *testing.T) {
		t.Helper()
		awaitRow(t, postgrestest.Connect(t, all.servers["r2"], "app"), "SELECT WHERE NOT EXISTS (SELECT FROM pg_stat_activity WHERE usename = 'single')")
	}
	t.Run("routes", func(t *testing.T) {
		for _, from := range all.names {
			awaitSingleGone(t)
			for _, tc := range []struct{ role, options, region string }{
				{"client:secret", "", "r1"},
				{"client:secret", "options=-cquorate.shard%3Deu", "r2"},
				{"client:secret", "quorate.shard=eu", "r2"},
				{"client:secret", "quorate.shard=main&search_path=europe", "r1"},
				{"client:secret", europe, "r2"},
				{"client:secret", "search_path=missing,EUROPE", "r2"},
				{"client:secret", "search_path=hidden,europe", "r2"}, // not for this role
				{"postgres:secret", "search_path=hidden,europe", "r1"},
				{"client:secret", "search_path=public,europe", "r1"},
				{"trusted:secret", "", "r2"}, // by the role's search_path
				{"trusted:secret", "search_path=public", "r1"},
				{"single:secret", "", "r2"}, // by the role's quorate.shard
			} {
				conn, err := pgx.Connect(t.Context(), all.dsn(from, tc.role, tc.options))
				if err != nil {
					t.Errorf("%s %s from %s: %v", tc.role, tc.options, from, err)
					continue
				}
				if got := port(t, conn); got != all.servers[tc.region].Port {
					t.Errorf("%s %s from %s reaches port %d", tc.role, tc.options, from, got)
				}
				conn.Close(t.Context())
			}
			other := strings.Replace(all.dsn(from, "client:secret", "search_path=europe"), "/app?", "/postgres?", 1)
			if got := port(t, connect(t, other)); got != all.servers["r1"].Port {
				t.Errorf("a session with another database from %s reaches port %d", from, got)
			}
			for _, role := range []string{"client:secret", "expired:secret", "client:wrong"} {
				_, err := pgx.Connect(t.Context(), all.dsn(from, role, map[bool]string{true: "quorate.shard=asia"}[role != "expired:secret"]))
				want := refusal.CodeInvalidValue
				if role == "client:wrong" {
					want = refusal.CodePassword // a stranger does not learn which shards there are
				}
				if code(err) != want || want == refusal.CodeInvalidValue && !strings.Contains(err.Error(), `no shard "asia"`) {
					t.Errorf("%s with an unknown shard: %v", role, err)
				}
			}
		}
	})
	t.Run("one log-in by a role's settings", func(t *testing.T) {
		main := postgrestest.Connect(t, all.servers["r1"], "app")
		postgrestest.Exec(t, main, "ALTER ROLE trusted NOLOGIN", "ALTER ROLE single NOLOGIN") // at the server of main's leader only
		for _, from := range all.names {
			awaitSingleGone(t)
			for _, role := range []string{"trusted:secret", "single:secret"} {
				conn := connect(t, all.dsn(from, role, ""))
				at(t, conn, "r2")
				conn.Close(t.Context())
			}
			if _, err := pgx.Connect(t.Context(), all.dsn(from, "trusted:secret", "search_path=public")); code(err) != refusal.CodeNotAuthorized {
				t.Errorf("a session for main from %s: %v", from, err)
			}
		}
		postgrestest.Exec(t, main, "ALTER ROLE trusted LOGIN", "ALTER ROLE single LOGIN")
	})
	t.Run("moves", func(t *testing.T) {
		transfer(t, "r2", "r1", "r1")
		for _, conn := range append(old, others...) {
			at(t, conn, "r1")
		}
		// Where one region leads both, the clients only wait.
		transfer(t, "r1", "r1", "")
		for _, conn := range append(old, others...) {
			at(t, conn, "r1")
		}
		// Folded, the shard moves with main.
		all.transfer(t, "r1", "r2", false)
		for i, conn := range append(old, others...) {
			if i == len(old)+1 { // has a temporary table
				if _, err := conn.Exec(t.Context(), "SELECT 1"); code(err) != refusal.CodeAdminShutdown {
					t.Errorf("a session that cannot move: %v", err)
				}
				continue
			}
			at(t, conn, "r2")
		}
		transfer(t, "r2", "r1", "r1")
		for _, conn := range old {
			at(t, conn, "r1")
		}
		at(t, others[0], "r2")
	})
	t.Run("cancels", func(t *testing.T) {
		if err := all.cancelSleep(t, old[0], func() { _ = old[0].PgConn().CancelRequest(context.Background()) }); code(err) != "57014" {
			t.Errorf("the statement ends with %v", err)
		}
	})
	t.Run("leader is lost", func(t *testing.T) {
		all.place("eu", "europe", "r2")
		for _, conn := range old {
			var err error
			for end := time.Now().Add(10 * time.Second); err == nil && time.Now().Before(end); { // the gateway learns it a moment later
				_, err = conn.Exec(t.Context(), "SELECT 1")
			}
			if code(err) != refusal.CodeAdminShutdown {
				t.Errorf("a session of the shard ends with %v", err)
			}
		}
		at(t, others[0], "r2")
		at(t, connect(t, all.dsn("r1", "client:secret", europe)), "r2")
	})
}
