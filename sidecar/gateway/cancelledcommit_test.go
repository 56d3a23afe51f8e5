package gateway

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqlnotice"
	"quorate/sidecar/gateway/refusal"
	"quorate/test/eventually"
)

// announceID tells the gateway a transaction's id, as the fence does.
const announceID = "DO $$BEGIN RAISE INFO 'r1:1:2:3' USING ERRCODE = '" + sqlnotice.Announcement + "'; END$$"

// A client that cancels a COMMIT while it waits for other regions is not told that it has succeeded.
// If someone else cancels the wait, the gateway waits.
func testCancelledCommit(t *testing.T, all *regions) {
	admin := postgrestest.Connect(t, all.servers["r1"], "app")
	postgrestest.Exec(t, admin, "CREATE TABLE awaited (id int)")
	postgrestest.RequireStandby(t, admin, "nobody")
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
	for _, from := range all.names {
		for _, tc := range []struct {
			name, sql string
			mode      pgx.QueryExecMode
			byAdmin   bool
			want      string
		}{
			{"simple query", "BEGIN; " + announceID + "; INSERT INTO awaited VALUES (1); COMMIT", pgx.QueryExecModeSimpleProtocol, false, refusal.CodeInDoubt},
			// The server sends no warning then.
			{"without warnings", "SET client_min_messages = error; BEGIN; " + announceID + "; INSERT INTO awaited VALUES (1); COMMIT", pgx.QueryExecModeSimpleProtocol, false, refusal.CodeInDoubt},
			{"extended query", "INSERT INTO awaited VALUES (1)", pgx.QueryExecModeExec, false, refusal.CodeConnectionFailure}, // this server tells no id
			{"by another session", "INSERT INTO awaited VALUES (1)", pgx.QueryExecModeExec, true, ""},
		} {
			conn := connect(t, all.dsn(from, "postgres:secret", ""))
			ended := make(chan error, 1)
			go func() {
				_, err := conn.Exec(t.Context(), tc.sql, tc.mode)
				ended <- err
			}()
			eventually.True(t, time.Minute, "the commit waits", func() bool {
				var waits bool
				if err := admin.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')").Scan(&waits); err != nil {
					t.Fatal(err)
				}
				return waits
			})
			if tc.byAdmin {
				postgrestest.Exec(t, admin, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
			} else if err := conn.PgConn().CancelRequest(t.Context()); err != nil {
				t.Fatal(err)
			}
			if err := <-ended; code(err) != tc.want || tc.want == refusal.CodeInDoubt && detail(err) != "r1:1:2:3" {
				t.Errorf("%s from %s: %v %s, want %s", tc.name, from, err, detail(err), tc.want)
			}
		}
	}
}

// A cancel that has ended a statement costs no session: nothing was committed, and later commits are
// the server's to await.
func testCancelledStatement(t *testing.T, all *regions) {
	admin := postgrestest.Connect(t, all.servers["r1"], "app")
	all.set(func() { all.confirmed = func(context.Context) error { return errors.New("nobody should ask") } })
	defer all.set(func() { all.confirmed = nil })
	for _, from := range all.names {
		conn := connect(t, all.dsn(from, "postgres:secret", ""))
		cancelled := make(chan error, 1)
		go func() {
			for sleeps := false; !sleeps; time.Sleep(10 * time.Millisecond) {
				if err := admin.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep')").Scan(&sleeps); err != nil {
					cancelled <- err
					return
				}
			}
			cancelled <- conn.PgConn().CancelRequest(t.Context())
		}()
		_, err := conn.Exec(t.Context(), announceID+"; SELECT pg_sleep(20)", pgx.QueryExecModeSimpleProtocol)
		if err := <-cancelled; err != nil {
			t.Fatal(err)
		}
		if code(err) != "57014" {
			t.Errorf("from %s: %v, want it cancelled", from, err)
		}
		if _, err := conn.Exec(t.Context(), announceID, pgx.QueryExecModeSimpleProtocol); err != nil {
			t.Errorf("from %s, the next transaction: %v", from, err)
		}
	}
}
