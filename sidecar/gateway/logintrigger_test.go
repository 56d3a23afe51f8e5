package gateway

import (
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/skip"
)

// A reused session would skip the trigger, and DISCARD ALL would undo what that has set.
func TestNoReuseUnderLoginTrigger(t *testing.T) {
	skip.Unless(t, skip.Long)
	all := start(t, func(c *Config) { c.Region.Gateway.ReuseSessions = time.Hour })
	postgrestest.Since(t, all.servers["r1"], 17)
	dsn, pool := all.dsn("r1", "client:secret", ""), watchedPool{all.gateways["r1"].pool}
	leave(t, connect(t, dsn))
	pool.await(t, 1) // from before the trigger
	postgrestest.Exec(t, postgrestest.Connect(t, all.servers["r1"], "app"),
		"CREATE FUNCTION narrow() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN SET lock_timeout = '7s'; END $$",
		"CREATE EVENT TRIGGER narrow ON login EXECUTE FUNCTION narrow()")
	for login := range 5 {
		conn := connect(t, dsn)
		var timeout string
		if err := conn.QueryRow(t.Context(), "SHOW lock_timeout").Scan(&timeout); err != nil || timeout != "7s" {
			t.Errorf("login %d has lock_timeout %q, want the trigger's: %v", login, timeout, err)
		}
		leave(t, conn)
	}
	pool.await(t, 1)
}
