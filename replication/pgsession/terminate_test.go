package pgsession

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

func TestTerminate(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "SET application_name = 'quorate control'", "CREATE TABLE t (n int)", "CREATE ROLE clerk LOGIN SUPERUSER")
	var log bytes.Buffer
	LogEndedTo(slog.New(slog.NewTextHandler(&log, nil)))
	defer LogEndedTo(nil)
	open := func(role, application string, statements ...string) *pgx.Conn {
		t.Helper()
		cfg := admin.Config()
		cfg.User, cfg.RuntimeParams["application_name"] = role, application
		conn, err := pgx.ConnectConfig(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { Close(conn) })
		postgrestest.Exec(t, conn, statements...)
		return conn
	}
	named := func(pattern string) Termination {
		return Termination{Reason: ForFence, Of: "SELECT pid FROM pg_stat_get_activity(NULL) WHERE application_name ~ $1", Args: []string{pattern}}
	}

	t.Run("clients are logged and counted", func(t *testing.T) {
		open("clerk", "report")
		open(admin.Config().User, "quorate report")
		writer, spared := open("clerk", "report writer", "BEGIN", "INSERT INTO t VALUES (1)"), open("clerk", "report spared")
		var interrupted []string
		defer SetInterrupter(nil)
		SetInterrupter(func() func([]string) {
			if Ended(writer.PgConn()) {
				t.Error("the writer was ended before Interrupt")
			}
			return func(sessions []string) { interrupted = sessions }
		})
		all, before := named("report"), ForFence.Ended()
		all.Spare, all.Wait = "t.application_name = 'report spared'", time.Minute
		found, err := Terminate(t.Context(), admin.PgConn(), all)
		if err != nil || len(found) != 4 || len(found.Terminated()) != 3 || ForFence.Ended() != before+2 {
			t.Fatalf("found %+v and counted %d, want 4 sessions, 3 of them terminated and 2 counted: %v", found, ForFence.Ended()-before, err)
		}
		if len(interrupted) != 1 || !strings.HasPrefix(interrupted[0], fmt.Sprint(writer.PgConn().PID(), " ")) {
			t.Errorf("Interrupt was told of %q, want only the writer", interrupted)
		}
		postgrestest.Exec(t, spared, "SELECT")
		want := fmt.Sprintf(`reason=fence pid=%d role=clerk database=postgres application="report writer"`, writer.PgConn().PID())
		if !strings.Contains(log.String(), want) || strings.Count(log.String(), "\n") != 2 {
			t.Errorf("want two lines, one of them with %s:\n%s", want, &log)
		}
	})

	t.Run("concurrent callers send one signal", func(t *testing.T) {
		// PostgreSQL opens a file without a look at its signals, so this session outlives them.
		slow := open("clerk", "slow", "COPY (SELECT WHERE false) TO PROGRAM 'mkfifo slow_fifo'")
		var reading, callers sync.WaitGroup
		reading.Go(func() { _, _ = slow.Exec(context.Background(), "SELECT pg_read_binary_file('slow_fifo')") })
		eventually.True(t, time.Minute, "the session to sleep in its statement", func() (asleep bool) {
			err := admin.QueryRow(t.Context(), `SELECT state = 'active' AND pg_read_file('/proc/' || pid || '/stat', 0, 1000) ~ '[)] S '
				FROM pg_stat_activity WHERE application_name = 'slow'`).Scan(&asleep)
			return err == nil && asleep
		})
		sent := make([]int, 4)
		for i := range sent {
			conn := open(admin.Config().User, "quorate caller")
			callers.Go(func() {
				found, err := Terminate(t.Context(), conn.PgConn(), named("slow"))
				if sent[i] = len(found.Terminated()); err != nil || len(found) != 1 {
					t.Errorf("found %+v, want the session: %v", found, err)
				}
			})
		}
		callers.Wait()
		if slices.Sort(sent); !slices.Equal(sent, []int{0, 0, 0, 1}) {
			t.Errorf("the callers have sent %v signals, want one in all", sent)
		}
		postgrestest.Exec(t, admin, "COPY (SELECT WHERE false) TO PROGRAM 'timeout 60 tee slow_fifo'")
		reading.Wait()
	})

	t.Run("a locked catalog of roles delays nothing", func(t *testing.T) {
		log.Reset()
		open("clerk", "victim")
		locker := open("clerk", "locker", "BEGIN", "LOCK pg_authid")
		found, err := Terminate(t.Context(), admin.PgConn(), named("victim"))
		if err != nil || len(found.Terminated()) != 1 || !strings.Contains(log.String(), `role="OID `) {
			t.Errorf("found %+v, want the session, and its role's OID in the log: %v\n%s", found, err, &log)
		}
		postgrestest.Exec(t, locker, "ROLLBACK")
		postgrestest.Exec(t, admin, "SELECT")
	})
}
