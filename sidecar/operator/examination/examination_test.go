package examination

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
	"quorate/sidecar/status/diagnosis"
	"quorate/sidecar/status/diagnosis/diagnosispb"
	"quorate/sidecar/status/outage"
)

func TestDisk(t *testing.T) {
	const gib = 1 << 30
	for name, tc := range map[string]struct {
		free, size, more int64
		want             string
	}{
		"room":                 {50 * gib, 100 * gib, 4 * gib, ""},
		"what grows has grown": {50 * gib, 100 * gib, -gib, ""},
		"less than is needed":  {6 * gib, 100 * gib, 7 * gib, "warning the disk of the log, in /log, has 6.0 GiB free, and it may grow by 7.0 GiB"},
		"nearly full":          {4 * gib, 100 * gib, gib, "error the disk of the log, in /log, is nearly full: 4.0 GiB of 100.0 GiB are free"},
	} {
		e := &examination{&diagnosispb.Report{Region: "r1"}}
		e.space("the log", "/log", tc.free, tc.size, tc.more, "it may grow by %s")
		got := ""
		for _, f := range e.Findings {
			got += f.GetSeverity() + " " + f.GetProblem()
		}
		if got != tc.want {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
	e := &examination{&diagnosispb.Report{Region: "r1"}}
	e.disk("the log", t.TempDir()+"/none", 1, "it may grow by %s")
	if len(e.Findings) != 1 || !strings.Contains(e.Findings[0].GetProblem(), "is unknown: no such file") {
		t.Errorf("a directory that is gone: %v", e.Findings)
	}
}

func TestRepeatedProblemKeepsItsCode(t *testing.T) {
	e := &examination{&diagnosispb.Report{Region: "r1"}}
	e.add("error", "disk", "the disk is full", "df")
	e.add("error", "postgres", "connect to PostgreSQL as doctor: refused", "systemctl start postgresql")
	for _, problem := range [][2]string{
		{"out_of_service", "connect to PostgreSQL for replay: refused"},
		{"log_full", "no votes: the disk is full"},
		{"seeding_failed", "no copy: the disk is full"},
	} {
		e.addHealth(&diagnosispb.Finding{Check: "health", Code: problem[0], Problem: problem[1]}, false)
	}
	var got []string
	for _, f := range e.Findings {
		got = append(got, f.GetCheck()+" "+f.GetCode())
	}
	if want := "disk log_full, postgres out_of_service, health seeding_failed"; strings.Join(got, ", ") != want {
		t.Errorf("got %q, want %s", got, want)
	}
}

func TestServerThatIsDownIsOneFinding(t *testing.T) {
	const inHealth = "PostgreSQL in r1 is not running; its sidecar still votes (nothing listens at 127.0.0.1:5432)"
	e := &examination{&diagnosispb.Report{Region: "r1"}}
	e.add("error", "postgres", "PostgreSQL in r1 is not running (nothing listens at 127.0.0.1:5432)", outage.StartServer)
	e.addHealth(&diagnosispb.Finding{Check: "health", Code: "out_of_service", Problem: inHealth, Fix: outage.StartServer}, false)
	if len(e.Findings) != 1 || e.Findings[0].GetProblem() != inHealth || e.Findings[0].GetCode() != "out_of_service" {
		t.Errorf("got %v", e.Findings)
	}
}

func TestRepeatedFindingGetsTheSection(t *testing.T) {
	const section = "#the-server-is-not-fit"
	e := &examination{&diagnosispb.Report{Region: "r1"}}
	e.add("error", "settings", "fsync is off", "ALTER SYSTEM SET fsync = on")
	e.addHealth(&diagnosispb.Finding{Check: "health", Code: "out_of_service", Section: section, Problem: "fsync is off: turn it on"}, true)
	if len(e.Findings) != 1 || e.Findings[0].GetSection() != section {
		t.Errorf("got %v", e.Findings)
	}
}

func TestFrozenServerIsOneFinding(t *testing.T) {
	const login = "PostgreSQL in r1 does not answer a login in time"
	starting := &diagnosispb.Finding{Check: "health", Code: "waiting", Problem: "this region is starting, and has waited 18s for its sessions with the first database"}
	e := &examination{&diagnosispb.Report{Region: "r1"}}
	e.add("error", "postgres", login, "top")
	e.addHealth(&diagnosispb.Finding{Check: "health", Code: "out_of_service", Problem: outage.ServerSilent + ": watch the server: no sign of life"}, false)
	e.addHealth(starting, false)
	if len(e.Findings) != 1 || e.Findings[0].GetProblem() != login || e.Findings[0].GetCode() != "out_of_service" {
		t.Errorf("got %v", e.Findings)
	}
	if e.addHealth(starting, true); len(e.Findings) != 2 {
		t.Errorf("beside a server that answers, the wait of the start is not told: %v", e.Findings)
	}
}

func TestArchivingFails(t *testing.T) {
	conn := postgrestest.Connect(t, postgrestest.Start(t, map[string]string{"archive_mode": "on"}), "postgres")
	finds := func(want int) {
		t.Helper()
		for until := time.Now().Add(30 * time.Second); ; time.Sleep(100 * time.Millisecond) {
			e := &examination{&diagnosispb.Report{Region: "r1"}}
			if err := e.archiving(t.Context(), conn); err != nil {
				t.Fatal(err)
			}
			if len(e.Findings) == want {
				return
			}
			if time.Now().After(until) {
				t.Fatalf("found %v, want %d", e.Findings, want)
			}
		}
	}
	finds(0)
	postgrestest.Exec(t, conn, "ALTER SYSTEM SET archive_command = 'false'", "SELECT pg_reload_conf()", "CREATE TABLE t ()", "SELECT pg_switch_wal()")
	finds(1)
	postgrestest.Exec(t, conn, "ALTER SYSTEM SET archive_command = 'true'", "SELECT pg_reload_conf()",
		"CREATE TABLE wakes_the_archiver ()", "SELECT pg_switch_wal()")
	finds(0)
}

func TestReconnection(t *testing.T) {
	if got := reconnection(errors.New("connection refused")); !strings.Contains(got, "correct the port") {
		t.Errorf("a server that was moved to another port: the fix is %q", got)
	}
	for want, err := range map[string]error{
		"correct postgres.dsn":        fmt.Errorf("connect: %w", &pgconn.PgError{Code: "28P01"}),
		"SELECT usename":              &pgconn.PgError{Code: "53300"},
		"CREATE ROLE":                 &pgconn.PgError{Code: "28000", Message: `role "quorate" does not exist`},
		"systemctl status postgresql": errors.New("connection refused"),
	} {
		if got := reconnection(err); !strings.HasPrefix(got, want) {
			t.Errorf("%v: the fix is %q", err, got)
		}
	}
}

// silentServer returns a server that accepts connections, and answers nothing.
func silentServer(t *testing.T) *pgserver.Server {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	db, err := pgserver.New(pgserver.Config{Postgres: config.Postgres{DSN: "postgres://postgres@" + listener.Addr().String() + "/app?sslmode=disable"}})
	if err != nil {
		t.Fatal(err)
	}
	return db
}

// A server that takes no connection in time may be down or have too much work. The sidecar's
// own sessions tell which.
func TestExamineBusyServer(t *testing.T) {
	db := silentServer(t)
	for well, want := range map[bool]string{true: "warning PostgreSQL is busy", false: "error PostgreSQL in r1 does not answer a login"} {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		e := &examination{&diagnosispb.Report{Region: "r1"}}
		e.server(ctx, db, e.serverChecks(db, "", time.Second), time.Second, func() bool { return well })
		cancel()
		if len(e.Findings) != 1 || !strings.HasPrefix(e.Findings[0].GetSeverity()+" "+e.Findings[0].GetProblem(), want) {
			t.Errorf("with sessions that go on: %v: %v", well, e.Findings)
		}
	}
}

// A server that has just frozen is waited for only until the sidecar has noticed that too.
func TestExamineServerThatHasJustFrozen(t *testing.T) {
	t.Parallel()
	db, e := silentServer(t), &examination{&diagnosispb.Report{Region: "r1"}}
	noticed := time.Now().Add(time.Second)
	e.server(t.Context(), db, e.serverChecks(db, "", diagnosis.ExamineWithin), diagnosis.ExamineWithin, func() bool { return time.Now().Before(noticed) })
	if len(e.Findings) != 1 || !strings.Contains(e.Findings[0].GetProblem(), "does not answer a login") || time.Since(noticed) > diagnosis.ExamineWithin/2 {
		t.Errorf("%v after the sidecar had noticed it: %v", time.Since(noticed), e.Findings)
	}
}

// A check that cannot look is no failure of the server, and the checks after it say nothing of the driver.
func TestChecksThatCannotLook(t *testing.T) {
	t.Parallel()
	conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
	db, err := pgserver.New(pgserver.Config{Postgres: config.Postgres{DSN: conn.Config().ConnString()}})
	if err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, conn, "SELECT pg_advisory_lock(1)")
	for _, tc := range []struct {
		statement string
		timeIsUp  bool
		want      string
	}{
		{"SELECT pg_sleep(600)", true, `^warning first\nwarning PostgreSQL is busy, .* within 30s: second; third\n$`},
		{"SELECT pg_sleep(3.5)", false, `^warning first\nwarning third\n$`},
		{"SELECT pg_advisory_lock(1)", false, `^warning first\nwarning a check has waited 3s for a lock, .*: second; third\n$`},
		{"SELECT 1/0", false, `^warning first\nwarning second could not be examined: .*division by zero.*\nwarning third\n$`},
		{"SELECT pg_terminate_backend(pg_backend_pid())", false, `^warning first\nerror the session with PostgreSQL was lost .*: second; third\n$`},
	} {
		e := &examination{&diagnosispb.Report{Region: "r1"}}
		finds := func(subject string) serverCheck {
			return serverCheck{subject, func(ctx context.Context, conn *pgx.Conn) error {
				e.add("warning", "test", subject, "")
				return conn.Ping(ctx)
			}}
		}
		ctx, cancel := context.WithCancel(t.Context())
		second := serverCheck{"second", func(ctx context.Context, conn *pgx.Conn) error {
			if tc.timeIsUp {
				cancel()
			}
			_, err := conn.Exec(ctx, tc.statement)
			return err
		}}
		e.server(ctx, db, []serverCheck{finds("first"), second, finds("third")}, diagnosis.ExamineWithin, func() bool { return true })
		cancel()
		got := ""
		for _, f := range e.Findings {
			got += f.GetSeverity() + " " + f.GetProblem() + "\n"
		}
		if !regexp.MustCompile(tc.want).MatchString(got) {
			t.Errorf("%s: got\n%s", tc.statement, got)
		}
	}
}

// A server whose first start has failed half way runs, and lacks the database.
func TestFixForAMissingDatabase(t *testing.T) {
	if fix := reconnection(fmt.Errorf("connect: %w", &pgconn.PgError{Code: "3D000"})); !strings.Contains(fix, "CREATE DATABASE") {
		t.Error(fix)
	}
}
