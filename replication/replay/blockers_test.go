package replay

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

// A reader that is slow to exit gets one signal, however often replay finds it.
func TestOneSignalAReader(t *testing.T) {
	p := newPair(t)
	p.both("CREATE TABLE t (id int PRIMARY KEY)")
	p.do("TRUNCATE t")
	reader := postgrestest.Connect(t, p.server, p.destDB)
	postgrestest.Exec(t, reader, "COPY (SELECT WHERE false) TO PROGRAM 'mkfifo reader_fifo'", "BEGIN", "TABLE t")
	// PostgreSQL opens a file without a look at its signals.
	done := make(chan error, 2)
	go func() {
		_, _ = reader.Exec(context.Background(), "SELECT pg_read_binary_file('reader_fifo')")
		done <- nil
	}()
	pid := reader.PgConn().PID()
	eventually.True(t, time.Minute, "the reader to sleep in its statement", func() bool {
		if !one[bool](t, p.target, "SELECT query LIKE '%pg_read_binary_file%' AND wait_event IS NULL FROM pg_stat_activity WHERE pid = $1", pid) {
			return false
		}
		stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		return strings.Contains(string(stat), ") S ")
	})
	before := postgrestest.Wakeups(t, pid)
	s, batch := p.connect(), p.transactions()
	s.SetPromoting(true)
	go func() { done <- s.Apply(t.Context(), batch) }()
	eventually.True(t, time.Minute, "the first signal, and a second attempt", func() bool { return s.Stats().Terminated > 0 && s.Stats().Retries > 0 })
	if n := postgrestest.Wakeups(t, pid) - before; n != 1 || s.Stats().Terminated != 1 {
		t.Errorf("the reader was woken %d times, and %d sessions were terminated; want 1", n, s.Stats().Terminated)
	}
	postgrestest.Exec(t, p.target, "COPY (SELECT WHERE false) TO PROGRAM 'timeout 60 tee reader_fifo && rm reader_fifo'")
	for range 2 {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

func TestStandsStill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Session
		want := func(still bool, when string) {
			t.Helper()
			if s.StandsStill() != still {
				t.Errorf("%s: StandsStill is %v", when, !still)
			}
		}
		end := s.beginStep()
		want(false, "at the beginning of a command")
		time.Sleep(standstillAfter)
		want(true, "in a long command")
		end()
		want(false, "after the command")
		s.blocker.Store(&Blocker{Since: time.Now(), seen: time.Now()})
		want(false, "behind a short lock")
		time.Sleep(standstillAfter)
		want(true, "behind a long lock")
	})
}

func TestSpent(t *testing.T) {
	var s spent
	at := time.Now()
	for range 300 {
		at = at.Add(100 * time.Millisecond)
		s.add("slow", 70*time.Millisecond, at)
		s.add("other", 20*time.Millisecond, at)
	}
	if table, part := s.most(at); table != "slow" || part < 0.6 || part > 0.75 {
		t.Errorf("%s %.2f", table, part)
	}
	if _, part := s.most(at.Add(time.Minute)); part > 0.01 {
		t.Errorf("a minute later %.2f", part)
	}
	for i := range 10 * spentOnTables {
		s.add(fmt.Sprint(i), time.Millisecond, at)
	}
	if len(s.tables) > spentOnTables {
		t.Errorf("%d tables are remembered", len(s.tables))
	}
}

func TestDiskPart(t *testing.T) {
	var s spent
	at := time.Now()
	if s.look(true, watchElse, at); s.diskPart(at) >= 0.5 {
		t.Errorf("after one look %.2f", s.diskPart(at))
	}
	for i := range 40 {
		at = at.Add(watchElse)
		s.look(i%4 != 0, watchElse, at)
	}
	if part, later := s.diskPart(at), s.diskPart(at.Add(time.Minute)); part < 0.7 || part > 0.8 || later > 0.05 {
		t.Errorf("%.2f, and a minute later %.2f", part, later)
	}
}

func TestSlowest(t *testing.T) {
	t.Run("a superuser's table", func(t *testing.T) { wantSlowest(t) })
	t.Run("a table that is written with its owner's rights", func(t *testing.T) {
		wantSlowest(t, `CREATE ROLE slow_owner`, `ALTER TABLE slow OWNER TO slow_owner`,
			`CREATE SCHEMA quorate; CREATE FUNCTION quorate.end_confinement() RETURNS void LANGUAGE sql AS ''`,
			`CREATE FUNCTION quorate.confine(oid, text, text, int8) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $3; END'`)
	})
}

// wantSlowest replays a slow table and a quick one, after further statements in the replica.
func wantSlowest(t *testing.T, inReplica ...string) {
	p := newPair(t)
	p.both(`CREATE FUNCTION idle(id int) RETURNS int LANGUAGE plpgsql IMMUTABLE AS 'BEGIN PERFORM pg_sleep(0.3); RETURN id; END'`,
		`CREATE TABLE slow (id int, note text)`, `ALTER TABLE slow REPLICA IDENTITY FULL`, `CREATE INDEX ON slow (idle(id))`, `CREATE TABLE quick (id int PRIMARY KEY)`)
	p.do(`INSERT INTO quick VALUES (1)`, `INSERT INTO slow VALUES (1), (2)`, `UPDATE slow SET id = 3 WHERE id = 2`)
	postgrestest.Exec(t, p.target, inReplica...)
	s := p.connect()
	p.apply(s, p.transactions())
	if table, part := s.Slowest(); table != "public.slow" || part <= 0 {
		t.Errorf("%q %.3f", table, part)
	}
}
