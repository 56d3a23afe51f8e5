package prefetch

import (
	"context"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/pgsession"
	"quorate/test/eventually"
)

func TestSlowReads(t *testing.T) {
	for _, tc := range []struct {
		name  string
		reads reads
		slow  bool
	}{
		{"all in the buffers", reads{}, false},
		{"all from the kernel's cache", reads{Pages: 200, Millis: 1}, false},
		{"one read from a quick disk", reads{Pages: 1, Millis: 0.1}, false},
		{"a read for each row", reads{Pages: 32, Millis: 4}, true},
		{"the same before PostgreSQL 17", reads{Pages: 32, MillisBefore17: 4}, true},
	} {
		if tc.reads.slow(rowsMax) != tc.slow {
			t.Errorf("%s: slow is %v", tc.name, !tc.slow)
		}
	}
}

func TestBudgetIsDividedEvenly(t *testing.T) {
	var b budget
	first, second := new(Reader), new(Reader)
	count := func(once func(*Reader, int) bool, r *Reader) (n int) {
		for once(r, sessionsMax) {
			n++
		}
		return n
	}
	if all, none := count(b.take, first), count(b.take, second); all != sessionsMax || none != 0 {
		t.Fatalf("%d and %d sessions", all, none)
	}
	if ended, begun := count(b.giveBackSurplus, first), count(b.take, second); ended != sessionsMax/2 || begun != sessionsMax/2 {
		t.Errorf("%d sessions have made way for %d", ended, begun)
	}
}

func TestTrialLastsOneBatch(t *testing.T) {
	r := NewReader(nil)
	before := r.Wanted()
	r.Suspect()
	during := r.Wanted()
	r.Settle()
	if before || !during || r.Wanted() {
		t.Errorf("wanted before a trial: %v, during it: %v, after it: %v", before, during, r.Wanted())
	}
}

func connecting(dsn string) Connect {
	return func(ctx context.Context, settings map[string]string) (*pgx.Conn, error) {
		cfg, err := pgx.ParseConfig(dsn)
		if err != nil {
			return nil, err
		}
		return pgsession.Connect(ctx, cfg, pgsession.Options{Name: "prefetch", Settings: settings})
	}
}

func TestSessions(t *testing.T) {
	const connections = 15 // of which 3 are reserved, and 9 may be in use
	server := postgrestest.Start(t, map[string]string{"max_connections": strconv.Itoa(connections), "autovacuum": "off"})
	conn := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, conn, "CREATE TABLE t AS SELECT generate_series(1, 10000) AS id")
	if err := server.Stop(t.Context(), syscall.SIGINT); err != nil { // which empties its buffers
		t.Fatal(err)
	}
	if _, err := server.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	conn = postgrestest.Connect(t, server, "postgres")
	connect := connecting(server.DSN("postgres"))
	count := func(where string) (n int) {
		if err := conn.QueryRow(t.Context(), "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'prefetch' AND "+where).Scan(&n); err != nil {
			t.Fatal(err)
		}
		return n
	}

	var s *session
	eventually.NoError(t, time.Minute, "a session", func(context.Context) (err error) { s, err = open(connect); return err })
	if got := s.run(query{sql: "SELECT count(*) FROM public.t"}, true); got.Pages < 40 || got.Millis+got.MillisBefore17 <= 0 {
		t.Errorf("the reads of a cold table are %+v", got)
	}
	s.close()

	r := NewReader(connect)
	defer r.Close()
	r.slowUntil = time.Now().Add(time.Hour)
	const sleeps = "SELECT pg_sleep(0.05) FROM public.t LIMIT 1"
	eventually.True(t, time.Minute, "several sessions, which leave room for clients", func() bool {
		r.Read(sleeps, rowsMax*sessionsMax, func(int, int) [][]byte { return nil })
		n := count("query LIKE '%pg_sleep%'")
		if n > 8 {
			t.Fatalf("%d sessions read", n)
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.refusedUntil = time.Time{}
		return n > 2
	})
	r.Settle()
	postgrestest.Exec(t, conn, "BEGIN", "LOCK t NOWAIT", "COMMIT")
	eventually.True(t, time.Minute, "the end of the idle sessions", func() bool { return count("true") == 0 })
}
