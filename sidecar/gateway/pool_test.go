package gateway

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/localserver"
	"quorate/sidecar/gateway/refusal"
	"quorate/test/eventually"
	"quorate/test/skip"
)

type watchedPool struct{ *localserver.Pool }

// await waits until clients have left so many sessions.
func (s watchedPool) await(t *testing.T, count int) {
	t.Helper()
	s.awaitLast(t, count, "")
}

// awaitLast is the same if the last of them was left by a client that asked for something.
func (s watchedPool) awaitLast(t *testing.T, count int, asked string) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		kept := s.Kept()
		n := len(kept)
		if n == count && (asked == "" || strings.Contains(kept[n-1], asked)) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d spare sessions, want %d; the last one for %q", n, count, asked)
		}
	}
}

func pid(t *testing.T, conn *pgx.Conn) (pid int) {
	t.Helper()
	if err := conn.QueryRow(t.Context(), "SELECT pg_backend_pid()").Scan(&pid); err != nil {
		t.Fatal(err)
	}
	return pid
}

func leave(t *testing.T, conn *pgx.Conn) {
	t.Helper()
	if err := conn.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestReuseSessions(t *testing.T) {
	t.Parallel()
	all := start(t, func(c *Config) { c.Region.Gateway.ReuseSessions = time.Hour })
	g := all.gateways["r1"]
	backendPool := watchedPool{g.pool}
	plain := "postgres://client:secret@" + g.cfg.Region.Listen.Postgres + "/app?sslmode=disable"
	read := "postgres://client:secret@" + g.cfg.Region.Listen.PostgresRead + "/app?sslmode=disable"
	encrypted := all.dsn("r1", "client:secret", "")
	// leftOver returns the process of a session that a client has left for others.
	leftOver := func(t *testing.T) int {
		t.Helper()
		conn := connect(t, plain)
		process := pid(t, conn)
		leave(t, conn)
		backendPool.await(t, 1)
		return process
	}

	for name, dsn := range map[string]string{"plain": plain, "encrypted": encrypted, "read": read} {
		t.Run(name+" session is as new", func(t *testing.T) {
			conn := connect(t, dsn)
			first := pid(t, conn)
			postgrestest.Exec(t, conn, "CREATE TEMP TABLE left_over ()", "SET work_mem = '1MB'", "SET ROLE boss",
				"PREPARE left_over AS SELECT 1", "LISTEN left_over", "SELECT pg_advisory_lock(1)", "DECLARE left_over CURSOR WITH HOLD FOR SELECT 1")
			leave(t, conn)
			backendPool.await(t, 1)
			conn = connect(t, dsn)
			if second := pid(t, conn); second != first {
				t.Fatalf("process %d serves the second client, %d served the first", second, first)
			}
			var left []string
			err := conn.QueryRow(t.Context(), `SELECT array_remove(ARRAY[
				(SELECT 'table' FROM pg_class WHERE relname = 'left_over'),
				(SELECT 'work_mem' WHERE current_setting('work_mem') = '1MB'),
				(SELECT 'role' WHERE current_user <> 'client'),
				(SELECT 'prepared' FROM pg_prepared_statements WHERE name = 'left_over'),
				(SELECT 'listen' FROM pg_listening_channels()),
				(SELECT 'lock' FROM pg_locks WHERE locktype = 'advisory'),
				(SELECT 'cursor' FROM pg_cursors WHERE name = 'left_over')], NULL)`).Scan(&left)
			if err != nil || len(left) > 0 {
				t.Fatalf("the first client has left %v, error %v", left, err)
			}
			if status := conn.PgConn().ParameterStatus("server_version"); status == "" {
				t.Error("the second client was not told of the server's settings")
			}
			leave(t, conn)
			backendPool.await(t, 1)
			backendPool.Clear()
		})
	}

	t.Run("another client", func(t *testing.T) {
		first := leftOver(t)
		for _, dsn := range []string{plain + "&application_name=other", plain + "&options=-cwork_mem%3D1MB", all.dsn("r1", "made:secret", "")} {
			conn := connect(t, dsn)
			if pid(t, conn) == first {
				t.Errorf("%s got the session of another client", dsn)
			}
			leave(t, conn)
		}
		if _, err := pgx.Connect(t.Context(), "postgres://client:wrong@"+g.cfg.Region.Listen.Postgres+"/app?sslmode=disable"); code(err) != refusal.CodePassword {
			t.Errorf("a wrong password gives %v", err)
		}
		backendPool.await(t, 4)
		backendPool.Clear()
	})

	for _, last := range []string{"BEGIN", "SET app.tenant = 'a'", "SELECT set_config('app.tenant', 'a', true)"} {
		t.Run("left after "+last, func(t *testing.T) {
			conn := connect(t, plain)
			first := pid(t, conn)
			postgrestest.Exec(t, conn, last)
			leave(t, conn)
			if conn := connect(t, plain); pid(t, conn) == first {
				t.Error("the next client got the session")
			} else {
				leave(t, conn)
			}
			backendPool.await(t, 1)
			backendPool.Clear()
		})
	}

	t.Run("another role", func(t *testing.T) {
		admin := postgrestest.Connect(t, all.servers["r1"], "app")
		for _, change := range []string{"ALTER ROLE client RENAME TO away; ALTER ROLE made RENAME TO client", "ALTER ROLE client SET work_mem = '2MB'",
			"ALTER DATABASE app SET work_mem = '3MB'", "REVOKE CONNECT ON DATABASE app FROM PUBLIC; GRANT CONNECT ON DATABASE app TO client"} {
			first := leftOver(t)
			postgrestest.Exec(t, admin, change)
			conn := connect(t, plain)
			second := pid(t, conn)
			if (second == first) != strings.HasPrefix(change, "REVOKE") {
				t.Errorf("%s: process %d serves the second client, %d served the first", change, second, first)
			}
			backendPool.Clear() // of the first session, which stays there if it no longer fits
			leave(t, conn)
			backendPool.await(t, 1)
			backendPool.Clear()
		}
		leftOver(t)
		postgrestest.Exec(t, admin, "ALTER ROLE client NOLOGIN")
		if _, err := pgx.Connect(t.Context(), plain); code(err) != refusal.CodeNotAuthorized {
			t.Errorf("a role that may not log in gets %v", err)
		}
		postgrestest.Exec(t, admin, "GRANT CONNECT ON DATABASE app TO PUBLIC", "ALTER ROLE client RENAME TO made", "ALTER ROLE away RENAME TO client")
		backendPool.Clear()
	})

	t.Run("many kinds", func(t *testing.T) {
		kind := func(i int) string { return fmt.Sprintf("kind%d.", i) }
		for i := range localserver.PooledMax + 3 {
			leave(t, connect(t, plain+"&application_name="+kind(i)))
			backendPool.awaitLast(t, min(i+1, localserver.PooledMax), kind(i))
		}
		conn := connect(t, plain+"&application_name="+kind(localserver.PooledMax+2))
		backendPool.await(t, localserver.PooledMax-1)
		leave(t, conn)
		backendPool.await(t, localserver.PooledMax)
		backendPool.Clear()
	})

	t.Run("ended by the server", func(t *testing.T) {
		first := leftOver(t)
		admin := postgrestest.Connect(t, all.servers["r1"], "app")
		postgrestest.Exec(t, admin, "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = 'client'")
		if conn := connect(t, plain); pid(t, conn) == first {
			t.Error("the next client got it")
		} else {
			leave(t, conn)
		}
		backendPool.await(t, 1)
		backendPool.Clear()
	})

	t.Run("give way", func(t *testing.T) { // the role may have one session
		at := "postgres://single:secret@" + g.cfg.Region.Listen.Postgres + "/app?sslmode=disable"
		leave(t, connect(t, at))
		backendPool.await(t, 1)
		leave(t, connect(t, at+"&application_name=other"))
		backendPool.await(t, 1)
		backendPool.Clear()
	})
}

func TestReusedSessionsExpire(t *testing.T) {
	t.Parallel()
	all := start(t, func(c *Config) { c.Region.Gateway.ReuseSessions = 200 * time.Millisecond })
	leave(t, connect(t, all.dsn("r1", "client:secret", "")))
	watchedPool{all.gateways["r1"].pool}.await(t, 0)
	admin := postgrestest.Connect(t, all.servers["r1"], "app")
	eventually.True(t, time.Minute, "the server's session ends", func() bool {
		var names []string
		if err := admin.QueryRow(t.Context(), "SELECT coalesce(array_agg(usename), '{}') FROM pg_stat_activity WHERE usename = 'client'").Scan(&names); err != nil {
			t.Fatal(err)
		}
		return !slices.Contains(names, "client")
	})
}

// TestReuseIsNotNoticed compares what a client finds after another one with what a new session gives it.
func TestReuseIsNotNoticed(t *testing.T) {
	skip.Unless(t, skip.Long)
	t.Parallel()
	all := start(t, func(c *Config) { c.Region.Gateway.ReuseSessions = time.Hour })
	pool := watchedPool{all.gateways["r1"].pool}
	admin := postgrestest.Connect(t, all.servers["r1"], "app")
	postgrestest.Exec(t, admin, "CREATE FUNCTION enter(t text) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.tenant', t, true)$$",
		"CREATE FUNCTION fixed() RETURNS int LANGUAGE sql SET app.mode = 'on' AS 'SELECT 1'",
		"CREATE FUNCTION put(n text) RETURNS text LANGUAGE sql AS $$SELECT set_config('app.' || n, 'a', true)$$")
	dsn := all.dsn("r1", "client:secret", "")
	// visit runs a statement, and returns when the session is kept or has ended.
	visit := func(t *testing.T, dsn, statement string) {
		t.Helper()
		pool.Clear()
		conn := connect(t, dsn)
		process := pid(t, conn)
		postgrestest.Exec(t, conn, statement)
		leave(t, conn)
		for deadline, runs := time.Now().Add(time.Minute), true; runs; time.Sleep(time.Millisecond) {
			err := admin.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = $1)", process).Scan(&runs)
			if err != nil || time.Now().After(deadline) {
				t.Fatalf("the session is neither kept nor ended, error %v", err)
			}
			runs = runs && len(pool.Kept()) == 0
		}
	}

	for statement, setting := range map[string]string{"SELECT enter('a')": "app.tenant", "SELECT fixed()": "app.mode", "SELECT put('any')": "app.any", "RESET app.other": "app.other"} {
		t.Run(statement, func(t *testing.T) {
			visit(t, dsn, statement)
			var missing bool
			next := connect(t, dsn)
			defer next.PgConn().Conn().Close() // without a goodbye, or the session would reach the pool during the next case
			if err := next.QueryRow(t.Context(), "SELECT current_setting($1, true) IS NULL", setting).Scan(&missing); err != nil || !missing {
				t.Errorf("the next client has %s, error %v", setting, err)
			}
		})
	}
	t.Run("routines that were not called", func(t *testing.T) {
		visit(t, dsn, "SELECT current_setting('app.tenant', true)")
		pool.await(t, 1)
	})
	for option, right := range map[string]string{"role%3Dguest": "guest", "log_statement%3Dnone": "SET ON PARAMETER log_statement"} {
		t.Run("revoked "+right, func(t *testing.T) {
			postgrestest.Exec(t, admin, "DROP ROLE IF EXISTS guest", "CREATE ROLE guest", "GRANT "+right+" TO client")
			visit(t, dsn+"options=-c"+option, "SELECT 1")
			pool.await(t, 1)
			postgrestest.Exec(t, admin, "REVOKE "+right+" FROM client")
			if _, err := pgx.Connect(t.Context(), dsn+"options=-c"+option); code(err) != "42501" {
				t.Errorf("the next client gets %v", err)
			}
		})
	}
	t.Run("another database can be dropped", func(t *testing.T) {
		postgrestest.Exec(t, admin, "CREATE DATABASE short_lived")
		visit(t, strings.Replace(dsn, "/app?", "/short_lived?", 1), "SELECT 1")
		postgrestest.Exec(t, admin, "DROP DATABASE short_lived")
	})
}
