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
)

// The server leaves it to the gateway to await a COMMIT. The client hears of it afterwards, with all
// that came with it, or that the outcome is unknown.
func testAwaitedCommit(t *testing.T, all *regions) {
	const leave = "DO $$BEGIN RAISE INFO 'on' USING ERRCODE = '" + sqlnotice.LeftWaiting + "'; END$$"
	waits := make(chan chan error)
	all.set(func() {
		all.confirmed = func(ctx context.Context) error {
			answer := make(chan error)
			select {
			case waits <- answer:
			case <-ctx.Done():
				return ctx.Err()
			}
			select {
			case err := <-answer:
				return err
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	})
	defer all.set(func() { all.confirmed = nil })
	alone := func(sql string) func(*pgx.Conn) error {
		return func(conn *pgx.Conn) error {
			_, err := conn.Exec(t.Context(), sql, pgx.QueryExecModeSimpleProtocol)
			return err
		}
	}
	pipelined := func(conn *pgx.Conn) error {
		b := &pgx.Batch{}
		for _, sql := range []string{"BEGIN", announceID, leave, "SAVEPOINT s", "ROLLBACK TO s", "COMMIT", "SELECT 1"} {
			b.Queue(sql)
		}
		return conn.SendBatch(t.Context(), b).Close()
	}
	for _, from := range all.names {
		for _, tc := range []struct {
			name   string
			commit func(*pgx.Conn) error
		}{
			{"COMMIT", alone("BEGIN; " + announceID + "; " + leave + "; COMMIT; SELECT 1")},
			{"one string without COMMIT", alone(announceID + "; " + leave)},
			{"pipeline", pipelined},
		} {
			for _, end := range []struct {
				by     string
				answer error
				want   string
			}{{"confirmation", nil, ""}, {"lost term", errors.New("lost"), refusal.CodeInDoubt}, {"cancel request", nil, refusal.CodeInDoubt}} {
				conn := connect(t, all.dsn(from, "postgres:secret", ""))
				ended := make(chan error, 1)
				go func() { ended <- tc.commit(conn) }()
				answer := <-waits
				select {
				case err := <-ended:
					t.Errorf("%s from %s was answered before it was confirmed: %v", tc.name, from, err)
					continue
				case <-time.After(20 * time.Millisecond):
				}
				if end.by == "cancel request" {
					if err := conn.PgConn().CancelRequest(t.Context()); err != nil {
						t.Fatal(err)
					}
				} else {
					answer <- end.answer
				}
				err := <-ended
				if code(err) != end.want || end.want == "" && err != nil || end.want != "" && detail(err) != "r1:1:2:3" {
					t.Errorf("%s from %s, ended by %s: %v %s", tc.name, from, end.by, err, detail(err))
				}
				if end.want == "" { // the session goes on
					if err := alone("SELECT 1")(conn); err != nil {
						t.Errorf("%s from %s, afterwards: %v", tc.name, from, err)
					}
				}
			}
		}
	}
}

// A command on roles is not announced, so the server does not turn warnings on for it. If another session
// cancels its wait, the client hears of success only with a majority.
func testMutedCancel(t *testing.T, all *regions) {
	admin := postgrestest.Connect(t, all.servers["r1"], "app")
	postgrestest.Exec(t, admin, "CREATE PROCEDURE hire(name text) LANGUAGE plpgsql AS $$BEGIN EXECUTE format('CREATE ROLE %I', name); END$$")
	postgrestest.RequireStandby(t, admin, "nobody")
	defer postgrestest.Exec(t, admin, "ALTER SYSTEM RESET synchronous_standby_names", "SELECT pg_reload_conf()", "SET synchronous_commit = local", "DROP PROCEDURE hire")
	all.set(func() { all.confirmed = func(context.Context) error { return errors.New("cut off") } })
	defer all.set(func() { all.confirmed = nil })
	for i, tc := range []struct {
		sql  string
		mode pgx.QueryExecMode
	}{
		{"CREATE ROLE muted", pgx.QueryExecModeSimpleProtocol},
		{"ALTER ROLE muted PASSWORD 'x'", pgx.QueryExecModeExec},
		{"BEGIN; GRANT boss TO muted; SELECT 1; COMMIT", pgx.QueryExecModeSimpleProtocol},
		{"DROP ROLE muted; SELECT 1", pgx.QueryExecModeSimpleProtocol},
		{"DO $$BEGIN CREATE ROLE muted; END$$", pgx.QueryExecModeExec},
		{"CALL hire('hired')", pgx.QueryExecModeSimpleProtocol},
		{"REVOKE TEMPORARY ON DATABASE app FROM muted", pgx.QueryExecModeSimpleProtocol},
	} {
		conn := connect(t, all.dsn(all.names[i%2], "postgres:secret", "client_min_messages=error"))
		ended := make(chan error, 1)
		go func() {
			_, err := conn.Exec(t.Context(), tc.sql, tc.mode)
			ended <- err
		}()
		awaitRow(t, admin, "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
		postgrestest.Exec(t, admin, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
		if err := <-ended; code(err) != refusal.CodeConnectionFailure {
			t.Errorf("%s: %v", tc.sql, err)
		}
	}
}

// awaitRow returns when a query has a row.
func awaitRow(t *testing.T, conn *pgx.Conn, sql string) {
	t.Helper()
	for began, found := time.Now(), false; !found; time.Sleep(5 * time.Millisecond) {
		if err := conn.QueryRow(t.Context(), "SELECT EXISTS ("+sql+")").Scan(&found); err != nil || time.Since(began) > time.Minute {
			t.Fatalf("no row of %s: %v", sql, err)
		}
	}
}

// The server reports success without a word of its wait. The gateway waits if, and only if, the sidecar of the
// server's region knows that no majority has the transaction.
func testUnconfirmedCommit(t *testing.T, all *regions) {
	defer all.set(func() { all.confirmed, all.unconfirmed = nil, 0 })
	for xid, want := range map[uint64]string{3: refusal.CodeInDoubt, 4: ""} { // announceID has 3
		all.set(func() {
			all.confirmed, all.unconfirmed = func(context.Context) error { return errors.New("cut off") }, xid
		})
		for _, from := range all.names {
			for _, sql := range []string{announceID, "BEGIN; " + announceID + "; COMMIT AND CHAIN"} {
				conn := connect(t, all.dsn(from, "postgres:secret", ""))
				if _, err := conn.Exec(t.Context(), sql); code(err) != want || want == "" && err != nil {
					t.Errorf("%s from %s, with %d unconfirmed: %v", sql, from, xid, err)
				}
				conn.Close(t.Context())
			}
		}
	}
}
