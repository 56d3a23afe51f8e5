package pgsession

import (
	"maps"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// No timeout of the server ends these sessions or their transactions: the test tries
// each such setting that the server has.
func TestDisableTimeouts(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	rows, err := admin.Query(t.Context(), `SELECT name FROM pg_settings WHERE name ~ '^(statement|transaction|idle_.*session)_timeout$'`)
	if err != nil {
		t.Fatal(err)
	}
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(names) < 3 {
		t.Fatalf("timeouts: %q, %v", names, err)
	}
	t.Logf("%s: %q", admin.PgConn().ParameterStatus("server_version"), names)
	for _, name := range names {
		postgrestest.Exec(t, admin, "ALTER DATABASE postgres SET "+name+" = '1h'")
	}
	for kind, params := range map[string]map[string]string{"ordinary": {}, "replication": {"replication": "database"}} {
		cfg, err := pgconn.ParseConfig(server.DSN("postgres"))
		if err != nil {
			t.Fatal(err)
		}
		maps.Copy(cfg.RuntimeParams, params)
		DisableTimeouts(cfg)
		conn, err := pgconn.ConnectConfig(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context())
		for _, name := range names {
			results, err := conn.Exec(t.Context(), "SHOW "+name).ReadAll()
			if err != nil {
				t.Fatal(err)
			}
			if have := string(results[0].Rows[0][0]); have != "0" {
				t.Errorf("%s connection: %s is %s", kind, name, have)
			}
		}
	}
}
