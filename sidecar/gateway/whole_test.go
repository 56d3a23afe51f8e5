package gateway

import (
	"cmp"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
)

// A session moves whole, or ends with 57P01.
func testMovesWhole(t *testing.T, all *regions) {
	t.Run("custom settings", func(t *testing.T) { testCustomSettings(t, all) })
	t.Run("names in parameters", func(t *testing.T) { testBoundNames(t, all) })
	t.Run("deferred statements", func(t *testing.T) { testDeferredStatements(t, all) })
	t.Run("defaults", func(t *testing.T) { testMovedDefaults(t, all) })
	simple := pgx.QueryExecModeSimpleProtocol

	t.Run("a setter that is not named", func(t *testing.T) {
		all.elect("r1")
		all.exec(t, "CREATE TABLE entered (k text)", "GRANT ALL ON entered TO client",
			"CREATE FUNCTION enter() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM set_config(NEW.k, 'b', false); RETURN NEW; END$$",
			"CREATE TRIGGER enter BEFORE INSERT ON entered FOR EACH ROW EXECUTE FUNCTION enter()")
		defer all.exec(t, "DROP TABLE entered", "DROP FUNCTION enter")
		conn := connect(t, all.dsn("r2", "client:secret", ""))
		postgrestest.Exec(t, conn, "INSERT INTO entered VALUES ('app.hidden')")
		all.transfer(t, "r1", "r2", false)
		if _, err := conn.Exec(t.Context(), "SELECT 1"); code(err) != refusal.CodeAdminShutdown || !strings.Contains(detail(err), "routine enter") {
			t.Errorf("the session ends with %v: %s", err, detail(err))
		}
	})

	t.Run("what is no table or plain function", func(t *testing.T) {
		all.elect("r1")
		all.exec(t, "CREATE AGGREGATE assign(text, bool) (SFUNC = set_config, STYPE = text, INITCOND = 'app.hidden')")
		defer all.exec(t, "DROP AGGREGATE assign(text, bool)")
		conns := map[string]*pgx.Conn{}
		for why, sql := range map[string]string{"routine assign": "SELECT assign('b', false)", "temporary": `CREATE COLLATION pg_temp.c FROM "C"`} {
			conns[why] = connect(t, all.dsn("r2", "client:secret", ""))
			postgrestest.Exec(t, conns[why], sql)
		}
		all.transfer(t, "r1", "r2", false)
		for why, conn := range conns {
			if _, err := conn.Exec(t.Context(), "SELECT 1"); code(err) != refusal.CodeAdminShutdown || !strings.Contains(detail(err), why) {
				t.Errorf("%s: the session ends with %v: %s", why, err, detail(err))
			}
		}
	})

	t.Run("what has nothing to lose", func(t *testing.T) {
		all.elect("r1")
		conn := connect(t, all.dsn("r2", "client:secret", "replication=false"))
		postgrestest.Exec(t, conn, "SET standard_conforming_strings = off; SET escape_string_warning = off", "PREPARE one AS SELECT 1; PREPARE two AS SELECT 2")
		if _, err := conn.PgConn().Prepare(t.Context(), "large", "SELECT 3"+strings.Repeat(" ", 2<<20), nil); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.PgConn().Prepare(t.Context(), "", "SELECT 4", nil); err != nil {
			t.Fatal(err)
		}
		all.transfer(t, "r1", "r2", true)
		all.transfer(t, "r1", "r2", false)
		for _, is := range [][2]string{{"", "4"}, {"large", "3"}, {"two", "2"}, {"one", "1"}} {
			if r := conn.PgConn().ExecPrepared(t.Context(), is[0], nil, nil, nil).Read(); r.Err != nil || string(r.Rows[0][0]) != is[1] {
				t.Errorf("statement %q gives %q: %v %s", is[0], r.Rows, r.Err, detail(r.Err))
			}
		}
		if got := port(t, conn); got != all.servers["r2"].Port {
			t.Errorf("the session is at port %d", got)
		}
	})

	t.Run("what has changed since the log-in", func(t *testing.T) {
		all.exec(t, "CREATE TABLE priced (price int)", "GRANT ALL ON priced TO trusted")
		defer all.exec(t, "ALTER ROLE trusted RESET ALL")
		for change, why := range map[string]string{"ALTER ROLE trusted SET search_path = other, public": "defaults", "ALTER ROLE trusted SET app.fresh = 'a'": "defaults", "ALTER TABLE priced ALTER price TYPE real": "prepared"} {
			all.elect("r1")
			conn := connect(t, all.dsn("r2", "trusted:secret", ""))
			if _, err := conn.Prepare(t.Context(), "price", "TABLE priced"); err != nil {
				t.Fatal(err)
			}
			all.exec(t, change)
			all.transfer(t, "r1", "r2", false)
			if _, err := conn.Exec(t.Context(), "price"); code(err) != refusal.CodeAdminShutdown || !strings.Contains(detail(err), why) {
				t.Errorf("after %s the session ends with %v: %s", change, err, detail(err))
			}
		}
		all.elect("r1")
		conn := connect(t, all.dsn("r2", "trusted:secret", "")) // it has these defaults
		all.transfer(t, "r1", "r2", false)
		_ = port(t, conn)
	})

	t.Run("its role's name has gone to another", func(t *testing.T) {
		all.elect("r1")
		all.exec(t, "CREATE ROLE north ROLE client", "CREATE ROLE south ROLE client")
		defer all.exec(t, "DROP ROLE north, former")
		conn := connect(t, all.dsn("r2", "client:secret", ""))
		postgrestest.Exec(t, conn, "SET ROLE north")
		all.exec(t, "ALTER ROLE north RENAME TO former", "ALTER ROLE south RENAME TO north")
		all.transfer(t, "r1", "r2", false)
		if _, err := conn.Exec(t.Context(), "SELECT 1"); code(err) != refusal.CodeAdminShutdown || !strings.Contains(detail(err), "renamed") {
			t.Errorf("the session ends with %v: %s", err, detail(err))
		}
	})

	t.Run("a setting of a library, twice", func(t *testing.T) {
		all.elect("r1")
		all.exec(t, "CREATE EXTENSION pg_trgm")
		defer all.exec(t, "DROP EXTENSION pg_trgm")
		conn := connect(t, all.dsn("r2", "client:secret", ""))
		postgrestest.Exec(t, conn, "SELECT set_limit(0.5)")
		all.transfer(t, "r1", "r2", false)
		_ = port(t, conn)
		all.transfer(t, "r2", "r1", false)
		var limit float32
		if err := conn.QueryRow(t.Context(), "SELECT show_limit()").Scan(&limit); err != nil || limit != 0.5 {
			t.Errorf("it is %v: %v %s", limit, err, detail(err))
		}
	})

	t.Run("transaction_timeout", func(t *testing.T) {
		postgrestest.Since(t, all.servers["r1"], 17)
		all.elect("r1")
		conn := connect(t, all.dsn("r2", "client:secret", ""))
		postgrestest.Exec(t, conn, "SET transaction_timeout = '42s'")
		all.transfer(t, "r1", "r2", false)
		var got string
		if err := conn.QueryRow(t.Context(), "SHOW transaction_timeout").Scan(&got); err != nil || got != "42s" {
			t.Errorf("it is %q: %v", got, err)
		}
	})

	// Their locks exclude nobody in the other region, and they would miss its notifications.
	t.Run("open transactions", func(t *testing.T) {
		all.elect("r1")
		all.exec(t, "CREATE TABLE locked ()", "GRANT ALL ON locked TO client")
		open := map[string]*pgx.Conn{}
		for i, sql := range []string{"BEGIN; SELECT pg_advisory_lock(5)", "BEGIN; SELECT pg_advisory_xact_lock(6)", "BEGIN; LOCK locked", "LISTEN news; COMMIT; BEGIN"} {
			open[sql] = connect(t, all.dsn(all.names[i%2], "client:secret", ""))
			postgrestest.Exec(t, open[sql], sql)
		}
		all.transfer(t, "r1", "r2", true)
		for _, conn := range open {
			postgrestest.Exec(t, conn, "SELECT 1")
		}
		all.transfer(t, "r1", "r2", false)
		for sql, conn := range open {
			if _, err := conn.Exec(t.Context(), "COMMIT", simple); code(err) != refusal.CodeAdminShutdown {
				t.Errorf("%s, and COMMIT when another region leads: %v", sql, err)
			}
		}
	})

	t.Run("a transfer in a hurry", func(t *testing.T) { testFrozen(t, all) })

	t.Run("a listener that arrives late", func(t *testing.T) {
		all.elect("r1")
		old, next := postgrestest.Connect(t, all.servers["r1"], "app"), postgrestest.Connect(t, all.servers["r2"], "app")
		postgrestest.Exec(t, old, "CREATE TABLE later ()", "GRANT ALL ON later TO client")
		conn := connect(t, all.dsn("r2", "client:secret", ""))
		postgrestest.Exec(t, conn, "LISTEN news", "PREPARE p AS TABLE later")
		_, release := all.gateways["r1"].local.Hold(t.Context(), routing.MainShard, "r2")
		postgrestest.Exec(t, next, "CREATE TABLE later ()", "GRANT ALL ON later TO client", "NOTIFY news")
		all.elect("r2")
		release(false)
		if _, err := conn.Exec(t.Context(), "SELECT 1", simple); code(err) != refusal.CodeAdminShutdown || !strings.Contains(detail(err), "notifications") {
			t.Errorf("the session ends with %v: %s", err, detail(err))
		}
	})
}

// Each way to spell a name meets each way to make a setting, directly and within other code.
func testCustomSettings(t *testing.T, all *regions) {
	const rounds, sessions = 4, 10
	random := rand.New(rand.NewPCG(1, 2))
	pick := func(of ...string) string { return of[random.IntN(len(of))] }
	quote := func(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }
	type way struct {
		conn      *pgx.Conn
		name, how string
		known     bool // the name stands in some text, so the session must move
	}
	for round := range rounds {
		all.elect("r1")
		all.exec(t, "CREATE SCHEMA setters", "GRANT USAGE ON SCHEMA setters TO client")
		var ways []way
		for i := range sessions {
			a, b := pick("app", "session", "local", "locale"), fmt.Sprintf("k%d_%d", round, i)
			w := way{name: a + "." + b, known: true}
			sql := "SET " + pick("", "SESSION ", "/* c */ ") + pick(w.name, `"`+w.name+`"`, `"`+a+`" . "`+b+`"`, strings.ToUpper(w.name)) + pick(" = ", " TO ") + "'b'"
			call := pick("set_config", `"pg_catalog"."set_config" `) + "(" + pick(quote(w.name), "$n$"+w.name+"$n$", "E'"+a+`\056`+b+"'", quote(a)+"\n"+quote("."+b)) + ", 'b', false)"
			if random.IntN(4) == 0 {
				w.known = false
				call = "set_config(" + quote(a) + " || " + quote("."+b) + ", 'b', false)"
				sql = ""
			}
			body := pick("PERFORM "+call, "EXECUTE "+quote("SELECT "+call))
			if sql != "" {
				body = pick(body, sql, "EXECUTE "+quote(sql))
			} else {
				body = pick(body, "EXECUTE format('SET %s.%s = b', "+quote(a)+", "+quote(b)+")")
			}
			f := "setters.f" + b
			switch kind := random.IntN(6); {
			case kind == 5 && w.known: // a default with an unknown name would end all sessions
				all.exec(t, "CREATE DOMAIN "+f+"_domain AS text DEFAULT "+call, "CREATE TABLE "+f+" (v "+f+"_domain)", "GRANT INSERT ON "+f+" TO client")
				w.how = "INSERT INTO " + f + " DEFAULT VALUES"
			case kind == 0:
				w.how = pick(cmp.Or(sql, "SELECT "+call), "SELECT "+call)
			case kind == 1:
				w.how = "DO $do$BEGIN " + body + "; END$do$"
			case kind == 2:
				all.exec(t, "CREATE FUNCTION "+f+"() RETURNS text RETURN "+call)
				w.how = "SELECT " + f + "()"
			case kind == 3:
				all.exec(t, "CREATE PROCEDURE "+f+"() LANGUAGE plpgsql AS $p$BEGIN "+body+"; END$p$")
				w.how = "CALL " + f + "()"
			default:
				all.exec(t, "CREATE FUNCTION "+f+"() RETURNS void LANGUAGE plpgsql AS $p$BEGIN "+body+"; END$p$",
					"CREATE FUNCTION "+f+"_outer() RETURNS void LANGUAGE sql AS 'SELECT "+f+"()'")
				w.how = "SELECT " + f + "_outer()"
			}
			w.conn = connect(t, all.dsn(all.names[i%2], "client:secret", ""))
			postgrestest.Exec(t, w.conn, w.how)
			w.how += " -- " + body + " -- " + call
			ways = append(ways, w)
		}
		all.transfer(t, "r1", "r2", false)
		for _, w := range ways {
			var value string
			var at int
			err := w.conn.QueryRow(t.Context(), "SELECT coalesce(current_setting($1, true), 'lost'), inet_server_port()", w.name).Scan(&value, &at)
			if moved := err == nil && value == "b" && at == all.servers["r2"].Port; !moved && (w.known || code(err) != refusal.CodeAdminShutdown) {
				t.Errorf("%s: %s is %q: %v %s", w.how, w.name, value, err, detail(err))
			}
			w.conn.Close(t.Context())
		}
		all.exec(t, "DROP SCHEMA setters CASCADE")
	}
}

// libpq waits for TLS's closing message after a request to cancel.
func testCancelEndsTLS(t *testing.T, all *regions) {
	raw, err := net.Dial("tcp", all.gateways["r1"].cfg.Region.Listen.Postgres)
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	_ = raw.SetDeadline(time.Now().Add(time.Minute))
	seen := &endSeen{Conn: raw}
	conn := tls.Client(seen, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{alpn}})
	request, err := (&pgproto3.CancelRequest{ProcessID: 1, SecretKey: binary.BigEndian.AppendUint32(nil, 2)}).Encode(nil)
	if err == nil {
		_, err = conn.Write(request)
	}
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	if err != io.EOF || seen.end {
		t.Errorf("read %v; the socket ended before TLS did: %v", err, seen.end)
	}
}

// endSeen notes whether a connection was read to its end.
type endSeen struct {
	net.Conn
	end bool
}

func (c *endSeen) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.end = c.end || err != nil
	return n, err
}
