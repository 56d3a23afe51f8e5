package gateway

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/test/eventually"
)

// However briefly a region waits, it serves no open transaction once it may hand over, although no
// gateway knows of another leader yet.
func testFrozen(t *testing.T, all *regions) {
	for _, from := range all.names {
		all.elect("r1")
		admin := postgrestest.Connect(t, all.servers["r1"], "app")
		postgrestest.Exec(t, admin, "SELECT pg_advisory_lock(7)")
		answers := map[string]chan error{}
		run := func(conn *pgx.Conn, sql string) {
			answer := make(chan error, 1)
			answers[sql] = answer
			go func() {
				_, err := conn.Exec(t.Context(), sql, pgx.QueryExecModeSimpleProtocol)
				answer <- err
			}()
		}
		open := func() *pgx.Conn { return connect(t, all.dsn(from, "client:secret", "")) }
		const harmless = "SELECT pg_advisory_xact_lock_shared(7)" // its lock is gone when the client hears of it
		for _, sql := range []string{"BEGIN; SELECT pg_advisory_xact_lock_shared(7)", "SELECT pg_advisory_lock_shared(7)", harmless} {
			run(open(), sql)
		}
		awaitRow(t, admin, "SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted HAVING count(*) = 3")
		idle := open()
		postgrestest.Exec(t, idle, "BEGIN; SELECT pg_advisory_xact_lock(8)")

		short, cancel := context.WithTimeout(t.Context(), time.Second)
		_, release := all.gateways["r1"].local.Hold(short, routing.MainShard, "r2")
		cancel()
		run(idle, "SELECT 'still mine'")
		postgrestest.Exec(t, admin, "SELECT pg_advisory_unlock(7)")
		eventually.True(t, time.Minute, "the harmless answer", func() bool { return len(answers[harmless]) > 0 })
		time.Sleep(300 * time.Millisecond) // in which the other answers would arrive
		all.elect("r2")
		release(false)
		for sql, answer := range answers {
			if err := <-answer; sql == harmless && err != nil || sql != harmless && code(err) != refusal.CodeAdminShutdown {
				t.Errorf("%s from %s: %v", sql, from, err)
			}
		}
		if t.Failed() {
			return // a session that went on still has the lock
		}
	}
}
