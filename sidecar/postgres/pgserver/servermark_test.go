package pgserver

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/pgsession"
	"quorate/test/eventually"
)

func TestAnotherServerIsRecognised(t *testing.T) {
	was := Mark{Incarnation: 1, System: "7", Timeline: "00000001", Publication: "16400 t t t t t f"}
	for _, tc := range []struct {
		name   string
		change func(*Mark)
		want   string
	}{
		{"the same", func(*Mark) {}, ""},
		{"another incarnation, of which nothing is known", func(m *Mark) { *m = Mark{Incarnation: 2} }, ""},
		{"another server", func(m *Mark) { m.System = "8" }, "different server"},
		{"restored", func(m *Mark) { m.Timeline = "00000002" }, "restored or promoted"},
		{"publication changed", func(m *Mark) { m.Publication = "16400 t t f f t f" }, "publication quorate was changed"},
		{"publication dropped", func(m *Mark) { m.Publication = "" }, "publication quorate was changed or dropped"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			now := was
			tc.change(&now)
			if err := was.Differs(now); err == nil != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
				t.Errorf("%v, want %q", err, tc.want)
			}
		})
	}
}

// Recovery from the crash of a backend repeats a recent CREATE DATABASE, which makes the directory newer.
func TestCrashRecoveryIsNoExchange(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"restart_after_crash": "on"})
	// The time of a file is given in seconds.
	nextSecond := func() { time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(1100 * time.Millisecond))) }
	read := func() (d Directory) {
		t.Helper()
		eventually.NoError(t, time.Minute, "a session in the database", func(ctx context.Context) error {
			conn, err := pgx.Connect(ctx, server.DSN("app"))
			if err != nil {
				return err
			}
			defer pgsession.Close(conn)
			d, err = ReadDirectory(ctx, conn)
			return err
		})
		return d
	}
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE app OID = 20000")
	first := read()
	if now := read(); !first.Same(now) || first.Remade(now) {
		t.Errorf("the directory %+v has become %+v", first, now)
	}

	nextSecond()
	postgrestest.Exec(t, admin, "DROP DATABASE app", "CREATE DATABASE app OID = 20000")
	second := read()
	if first.Same(second) || !first.Remade(second) {
		t.Errorf("an exchange does not show: the directory was %+v, and is %+v", first, second)
	}

	nextSecond()
	witness := postgrestest.Connect(t, server, "postgres")
	if err := syscall.Kill(int(admin.PgConn().PID()), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	eventually.NoError(t, time.Minute, "the end of all sessions", func(context.Context) error {
		if !pgsession.Ended(witness.PgConn()) {
			return errors.New("one goes on")
		}
		return nil
	})
	recovered := read()
	if recovered.Created == second.Created {
		t.Fatal("recovery has not made the directory again, so this test shows nothing")
	}
	if second.Remade(recovered) {
		t.Errorf("recovery counts as an exchange: the directory was %+v, and is %+v", second, recovered)
	}
	if second.Same(recovered) {
		t.Error("the directory counts as the same, although an exchange before the crash would look like this")
	}
}
