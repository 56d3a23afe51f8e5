package gateway

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

// A client that cancels a COMMIT while it waits for other regions is not told that it has succeeded.
// If someone else cancels the wait, the gateway waits.
func testCancelledCommit(t *testing.T, all *regions) {
	admin := postgrestest.Connect(t, all.servers["r1"], "app")
	postgrestest.Exec(t, admin, "CREATE TABLE awaited (id int)", "ALTER SYSTEM SET synchronous_standby_names = 'nobody'", "SELECT pg_reload_conf()")
	defer postgrestest.Exec(t, admin, "ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()")
	all.set(func() {
		all.confirmed = func(ctx context.Context) error {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-time.After(2 * cancelledWait):
				return nil
			}
		}
	})
	defer all.set(func() { all.confirmed = nil })
	const announce = "DO $$BEGIN RAISE INFO 'r1:1:2:3' USING ERRCODE = '" + announcement + "'; END$$"
	for _, from := range all.names {
		for _, tc := range []struct {
			name, sql string
			mode      pgx.QueryExecMode
			byAdmin   bool
			want      string
		}{
			{"simple query", "BEGIN; " + announce + "; INSERT INTO awaited VALUES (1); COMMIT", pgx.QueryExecModeSimpleProtocol, false, codeInDoubt},
			// The server sends no warning then.
			{"without warnings", "SET client_min_messages = error; BEGIN; " + announce + "; INSERT INTO awaited VALUES (1); COMMIT", pgx.QueryExecModeSimpleProtocol, false, codeInDoubt},
			{"extended query", "INSERT INTO awaited VALUES (1)", pgx.QueryExecModeExec, false, codeConnectionFailure}, // this server tells no id
			{"by another session", "INSERT INTO awaited VALUES (1)", pgx.QueryExecModeExec, true, ""},
		} {
			conn := connect(t, all.dsn(from, "postgres:secret", ""))
			ended := make(chan error, 1)
			go func() {
				_, err := conn.Exec(t.Context(), tc.sql, tc.mode)
				ended <- err
			}()
			for waits := false; !waits; time.Sleep(10 * time.Millisecond) {
				if err := admin.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')").Scan(&waits); err != nil {
					t.Fatal(err)
				}
			}
			if tc.byAdmin {
				postgrestest.Exec(t, admin, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
			} else if err := conn.PgConn().CancelRequest(t.Context()); err != nil {
				t.Fatal(err)
			}
			if err := <-ended; code(err) != tc.want || tc.want == codeInDoubt && detail(err) != "r1:1:2:3" {
				t.Errorf("%s from %s: %v %s, want %s", tc.name, from, err, detail(err), tc.want)
			}
		}
	}
}
