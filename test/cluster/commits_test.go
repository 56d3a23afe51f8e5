package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
)

// TestCommitsThatDoNotWaitYet: every session of the server shows a setting by which
// COMMIT waits for the sidecar, but none waits, because the checkpointer, which puts
// the setting into force, has not read it. The region must take no writes until a
// commit was seen to wait.
func TestCommitsThatDoNotWaitYet(t *testing.T) {
	t.Parallel() // it mostly waits
	s := newSite(t, "demo", "r1", newServer(t, nil))
	checkpointer, err := queryIn[int](t.Context(), s.server.DSN("app"), "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
	if err != nil {
		t.Fatal(err)
	}
	signal := func(sig syscall.Signal) {
		t.Helper()
		if err := syscall.Kill(checkpointer, sig); err != nil {
			t.Fatal(err)
		}
	}
	signal(syscall.SIGSTOP)
	t.Cleanup(func() { signal(syscall.SIGCONT) }) // or the server does not stop
	s.start()
	s.await("tells that COMMIT does not wait", func(st standing) bool {
		if st.Writable {
			t.Fatal("it takes writes, and COMMIT does not wait")
		}
		return strings.Contains(st.Health, "test that COMMIT waits")
	})
	signal(syscall.SIGCONT)
	s.awaitWritable()
	s.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")

	// A sidecar that comes back has much to read. A COMMIT waits all the while, and is
	// acknowledged then.
	s.kill()
	s.run("SET synchronous_commit = local", "CREATE TABLE much (id int PRIMARY KEY, v text)", "INSERT INTO much SELECT i, repeat('x', 100) FROM generate_series(1, 200000) i")
	waiter := waitInCommit(t, s, "INSERT INTO t VALUES (2)")
	s.start()
	select {
	case err := <-waiter:
		if err != nil {
			t.Errorf("the COMMIT that waited: %v", err)
		}
	case <-time.After(time.Minute):
		t.Error("the COMMIT still waits")
	}
	s.awaitWritable()
	s.rows(1, 2)
}

// waitInCommit runs a statement that must wait for the sidecar, and returns when it
// does. The channel then receives its result.
func waitInCommit(t testing.TB, s *site, statement string) <-chan error {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), s.server.DSN("app"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	ended := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		_, err := conn.Exec(ctx, statement)
		ended <- err
	}()
	eventually.NoError(t, 30*time.Second, "the COMMIT waits", func(ctx context.Context) error {
		waits, err := queryIn[bool](ctx, s.server.DSN("postgres"), fmt.Sprintf("SELECT EXISTS (SELECT FROM pg_stat_activity WHERE pid = %d AND wait_event = 'SyncRep')", conn.PgConn().PID()))
		if err == nil && !waits {
			err = errors.New("it does not")
		}
		return err
	})
	return ended
}

// TestSessionsLostInFlight ends the sidecar's sessions while commits are proposed and
// not chosen, because the other regions do not answer for a while. Its region continues
// in the same term, which contains each commit once, and the clients get success.
func TestSessionsLostInFlight(t *testing.T) {
	t.Parallel() // it mostly waits
	// With only a witness beside it, the region leads as long as it keeps its lease,
	// whatever happens to its server.
	s, witness := newSite(t, "demo", "r1", newServer(t, nil)), newSite(t, "demo", "r2", nil)
	together(s, witness)
	for _, site := range []*site{s, witness} {
		site.config["regions"].([]map[string]string)[1]["kind"] = "witness"
		site.config["consensus"] = map[string]any{"lease_duration": "1m"}
		site.config["durability_regions"] = 0
	}
	delete(witness.config, "postgres")
	witness.start()
	s.start()
	s.awaitWritable()
	s.run("CREATE TABLE t (id int PRIMARY KEY)")

	signal := func(sig syscall.Signal) {
		t.Helper()
		if err := witness.cmd.Process.Signal(sig); err != nil {
			t.Fatal(err)
		}
	}
	signal(syscall.SIGSTOP)
	waiters := []<-chan error{waitInCommit(t, s, "INSERT INTO t VALUES (1)"), waitInCommit(t, s, "INSERT INTO t VALUES (2)")}
	const streams = "SELECT coalesce(min(pid), 0) FROM pg_stat_replication WHERE application_name = 'quorate' AND state = 'streaming'"
	stream := func() int {
		t.Helper()
		pid, err := queryIn[int](t.Context(), s.server.DSN("postgres"), streams)
		if err != nil {
			t.Fatal(err)
		}
		return pid
	}
	old := stream()
	runOn(t, s.server.DSN("postgres"), "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name LIKE 'quorate%'")
	eventually.NoError(t, 30*time.Second, "a new stream", func(context.Context) error {
		if pid := stream(); pid == 0 || pid == old {
			return errors.New("there is none")
		}
		return nil
	})
	time.Sleep(time.Second) // in which it must not propose them again
	signal(syscall.SIGCONT)
	for _, ended := range waiters {
		select {
		case err := <-ended:
			if err != nil {
				t.Errorf("a COMMIT that waited: %v", err)
			}
		case <-s.ended:
			_, why, _ := strings.Cut(s.said(), "panic: ")
			why, _, _ = strings.Cut(why, "\n")
			t.Fatalf("the sidecar ended when its commits were chosen: %s", why)
		}
	}
	s.awaitWritable()
	s.run("INSERT INTO t VALUES (3)")
	s.rows(1, 2, 3)
}

// stopsWithoutQuorum: when PostgreSQL is stopped, it waits until its standby has
// confirmed all WAL, and without a quorum no sidecar can. PostgreSQL must stop all the
// same.
func stopsWithoutQuorum(t *testing.T, s, other *site) {
	other.kill()
	waiter := waitInCommit(t, s, "INSERT INTO t VALUES (3)")
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if err := s.server.Stop(ctx, syscall.SIGINT); err != nil {
		t.Fatalf("the server does not stop while there is no quorum: %v", err)
	}
	if err := <-waiter; err == nil {
		t.Error("a COMMIT was acknowledged without a quorum, as its server stopped")
	}
	if _, err := s.server.Start(ctx); err != nil {
		t.Fatal(err)
	}
	other.start()
	awaitSame(t, s, other)
}

// backend returns the process that serves the sidecar's connection for a purpose; 0: there is
// none.
func (s *site) backend(purpose string) int {
	s.t.Helper()
	pid, err := queryIn[int](s.t.Context(), s.server.DSN("postgres"), fmt.Sprintf("SELECT coalesce(max(pid), 0) FROM pg_stat_activity WHERE application_name = 'quorate %s'", purpose))
	if err != nil {
		s.t.Fatal(err)
	}
	return pid
}

// TestServerTooBusyToAnswer: where clients commit, a query of the sidecar that gets no
// answer for a few seconds is no reason to end its session, and with it theirs. On a
// server that does nothing else either it is.
func TestServerTooBusyToAnswer(t *testing.T) {
	t.Parallel() // it mostly waits
	s := newSite(t, "demo", "r1", newServer(t, nil))
	s.start()
	s.awaitWritable()
	s.run("CREATE TABLE t (id serial PRIMARY KEY)")
	control, watchdog := s.backend("control"), s.backend("watchdog")
	if control == 0 || watchdog == 0 {
		t.Fatal("the sidecar's connections have other names")
	}
	if err := syscall.Kill(watchdog, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Kill(watchdog, syscall.SIGCONT) }) // or the server does not stop
	for begun := time.Now(); time.Since(begun) < 5*time.Second; time.Sleep(50 * time.Millisecond) {
		s.run("INSERT INTO t DEFAULT VALUES")
	}
	if now := s.backend("control"); now != control {
		t.Fatalf("the sidecar began another session while clients committed: %d, was %d", now, control)
	}
	eventually.NoError(t, 30*time.Second, "the sidecar ends its session", func(context.Context) error {
		if s.backend("control") == control {
			return errors.New("it has not")
		}
		return nil
	})
}

// TestServerBusyWithoutCommits: reports, maintenance and other processes leave a server no
// time to answer as well. Here the query of the sidecar waits for a session that is at work
// and commits nothing for a while.
func TestServerBusyWithoutCommits(t *testing.T) {
	t.Parallel() // it mostly waits
	s := newSite(t, "demo", "r1", newServer(t, nil))
	s.start()
	s.awaitWritable()
	before := s.backend("control")
	if before == 0 {
		t.Fatal("the sidecar's connection has another name")
	}
	conn := postgrestest.Connect(t, s.server, "app")
	if _, err := conn.Exec(t.Context(), "BEGIN; LOCK TABLE pg_publication; SET LOCAL statement_timeout = '5s'"); err != nil {
		t.Fatal(err)
	}
	_, err := conn.Exec(t.Context(), "SELECT count(*) FROM generate_series(1, 1000000) a, generate_series(1, 1000000) b")
	if sqlState(err) != "57014" {
		t.Fatalf("the report ended with %v, not by its timeout", err)
	}
	if _, err := conn.Exec(t.Context(), "ROLLBACK"); err != nil {
		t.Fatal(err)
	}
	if after := s.backend("control"); after != before {
		t.Errorf("the sidecar began another session while the server was busy: %d, was %d", after, before)
	}
}
