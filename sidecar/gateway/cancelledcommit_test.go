package gateway

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/sqlnotice"
	"quorate/sidecar/gateway/refusal"
	"quorate/test/eventually"
)

// announceID tells the gateway a transaction's id, as the fence does.
const announceID = "DO $$BEGIN RAISE INFO 'r1:1:2:3' USING ERRCODE = '" + sqlnotice.Announcement + "'; END$$"

// A client that cancels a COMMIT while it waits for other regions is not told that it has succeeded, unless a majority has it
// a moment later. If someone else cancels the wait, the gateway waits.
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
	for confirms, want := range map[error]string{nil: "[C BEGIN C DO C INSERT 0 1 C COMMIT Z I]", errors.New("cut off"): "[C BEGIN C DO C INSERT 0 1 FATAL 08007 Z I]"} {
		all.set(func() { all.confirmed = func(context.Context) error { return confirms } })
		client := newCancellingClient(t, all.gateways["r2"], all.dsn("r2", "postgres:secret", ""))
		client.send(&pgproto3.Query{String: "BEGIN; " + announceID + "; INSERT INTO awaited VALUES (1); COMMIT"})
		awaitRow(t, admin, "SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
		client.cancel()
		if got := client.untilReady(); got != want {
			t.Errorf("a cancelled COMMIT gets %s, want %s", got, want)
		}
	}
}

// cancellingClient waits for ReadyForQuery after a cancel, as asyncpg does.
type cancellingClient struct {
	*rawClient
	cancel func()
}

func newCancellingClient(t *testing.T, g *Gateway, dsn string) cancellingClient {
	conn := connect(t, dsn)
	key, socket := keyOf(conn), postgrestest.Socket(t, conn)
	t.Cleanup(func() { socket.Close() })
	return cancellingClient{&rawClient{t: t, conn: socket, Frontend: pgproto3.NewFrontend(socket, socket)}, func() { g.cancel(t.Context(), key) }}
}

// untilReady is answer, which also reads what follows a FATAL error.
func (c cancellingClient) untilReady() string {
	got, ended := c.answer()
	if last := len(got) - 1; ended && last >= 0 && strings.HasPrefix(got[last], "FATAL") {
		rest, _ := c.answer()
		got = append(append(got[:last], got[last][:len("FATAL 08007")]), rest...)
	}
	return fmt.Sprint(got)
}

// A cancelled request is answered to its end also if its session ends with the leader.
func testCancelledAtFailover(t *testing.T, s *keptScene) {
	client := newCancellingClient(t, s.gateways[s.follower()], s.dsn(s.follower(), "client:secret", "quorate.keep_session=safe"))
	reached := s.link.arm(-1)
	client.send(&pgproto3.Query{String: "INSERT INTO written VALUES (1)"})
	<-reached
	client.cancel()
	s.failOver(false)
	if got := client.untilReady(); got != "[E 57014 Z I]" {
		t.Errorf("a cancelled statement gets %s", got)
	}
	s.awaitRecovered()
	client.send(&pgproto3.Query{String: "BEGIN"})
	client.answer()
	reached = s.link.arm(-1)
	client.send(&pgproto3.Query{String: "SELECT 1"})
	<-reached
	client.cancel()
	s.failOver(false)
	if got := client.untilReady(); got != "[FATAL 08006 Z I]" {
		t.Errorf("a cancelled statement of a lost transaction gets %s", got)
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
