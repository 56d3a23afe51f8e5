package catalog_test

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

func TestClients(t *testing.T) {
	t.Parallel()
	s := postgrestest.Start(t, nil)
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "CREATE ROLE clerk LOGIN", "CREATE ROLE other LOGIN",
		"CREATE ROLE watcher LOGIN IN ROLE pg_read_all_stats, pg_read_all_settings, pg_read_all_data")
	own := sidecar(t, s)
	if err := catalog.Install(ctx(t), own, catalog.Options{ClusterID: "c", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	keys, err := catalog.ReadKeys(ctx(t), own)
	if err != nil {
		t.Fatal(err)
	}
	secret := catalog.ClientSetting(keys.Current)
	connect := func(role string, parameters map[string]string) *pgx.Conn {
		cfg, err := pgx.ParseConfig(s.DSN("postgres"))
		if err != nil {
			t.Fatal(err)
		}
		cfg.User, cfg.RuntimeParams, cfg.DefaultQueryExecMode = role, parameters, pgx.QueryExecModeExec
		conn, err := pgx.ConnectConfig(ctx(t), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close(ctx(t)) })
		return conn
	}
	expect := func(conn *pgx.Conn, sql, want string, args ...any) {
		t.Helper()
		if got := query[string](t, conn, sql, args...); got != want {
			t.Errorf("%s: got %q, want %q", sql, got, want)
		}
	}
	const address = "SELECT coalesce(host(quorate.client_addr()), 'unknown')"
	clerk := connect("clerk", map[string]string{secret: "192.0.2.7", "quorate.unmutes": "on"})
	other := connect("other", map[string]string{"quorate.client_addr": "192.0.2.8"})
	watcher := connect("watcher", map[string]string{secret: "2001:db8::7"})
	expect(other, address, "127.0.0.1")
	expect(watcher, address, "2001:db8::7")
	expect(connect("clerk", map[string]string{"quorate.unmutes": "on"}), address, "unknown")
	for _, statement := range []string{"SELECT", "RESET ALL", "DISCARD ALL", "SET quorate.unmutes = ''"} {
		postgrestest.Exec(t, clerk, statement)
		expect(clerk, address, "192.0.2.7")
	}
	// The name is a secret only while PostgreSQL lists no custom settings, and no role but a superuser reads the key.
	expect(watcher, "SELECT count(*)::text FROM pg_settings WHERE name = $1", "0", secret)
	expect(watcher, "SELECT count(*)::text FROM quorate.identity", "0")

	pid, direct := clerk.PgConn().PID(), other.PgConn().PID()
	publish := func(c catalog.Client) {
		t.Helper()
		if running, err := catalog.PublishClients(ctx(t), own, []catalog.Client{c, {Process: 1, Opened: time.Now()}}); err != nil || !slices.Contains(running, pid) {
			t.Fatalf("running: %v (%v)", running, err)
		}
	}
	const row = "SELECT concat_ws(' ', usename, host(client_addr), ssl::text, gateway) FROM quorate.clients WHERE pid = $1"
	client := catalog.Client{Process: pid, Opened: time.Now(), Address: netip.MustParseAddr("192.0.2.7"), Port: 4711, TLS: new(true), Gateway: "r2"}
	publish(client)
	expect(own, "SELECT count(*)::text FROM quorate.client", "1")
	expect(clerk, row, "clerk 192.0.2.7 true r2", pid)
	expect(watcher, row, "clerk 192.0.2.7 true r2", pid)
	expect(other, row, "clerk", pid)
	expect(other, "SELECT count(*)::text FROM quorate.clients WHERE client_addr = '192.0.2.7' OR gateway = 'r2'", "0")
	expect(other, row, "other 127.0.0.1 false", direct)
	refused(t, other, "42501", "SELECT FROM quorate.client")

	publish(catalog.Client{Process: pid, Opened: time.Now()}) // through a gateway of an earlier release
	expect(watcher, row, "clerk", pid)
	client.Process, client.Opened = direct, time.Now().Add(-time.Hour) // an earlier backend had this pid
	publish(client)
	expect(watcher, row, "other 127.0.0.1 false", direct)
}
