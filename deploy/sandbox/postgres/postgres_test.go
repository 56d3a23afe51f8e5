package postgres_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
)

func TestKillLeavesNothingAndStartRecovers(t *testing.T) {
	s := postgrestest.Start(t, nil)
	conn := postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, conn, "CREATE TABLE t(a int)", "INSERT INTO t VALUES (1)")
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := s.Kill(ctx); err != nil {
		t.Fatal(err)
	}
	if pid, ok := s.Running(); ok {
		t.Fatalf("pid %d still runs", pid)
	}
	if _, err := s.Start(ctx); err != nil {
		t.Fatal(err)
	}
	var n int
	if err := postgrestest.Connect(t, s, "postgres").QueryRow(ctx, "SELECT count(*) FROM t").Scan(&n); err != nil || n != 1 {
		t.Fatalf("after the crash: %d rows, %v; want 1", n, err)
	}
}

// ALTER SYSTEM changes the sandbox's defaults for good, and not what the caller has set.
func TestAlterSystemHolds(t *testing.T) {
	s := postgrestest.Start(t, map[string]string{"max_wal_senders": "7"})
	read := func() (got string) {
		t.Helper()
		const values = "SELECT concat_ws(' ', current_setting('max_connections'), current_setting('max_wal_senders'), current_setting('wal_level'), current_setting('log_line_prefix'))"
		if err := postgrestest.Connect(t, s, "postgres").QueryRow(t.Context(), values).Scan(&got); err != nil {
			t.Fatal(err)
		}
		return got
	}
	if got, want := read(), "200 7 logical %m [%p] %a "; got != want {
		t.Errorf("at first: %q, want %q", got, want)
	}
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "ALTER SYSTEM SET max_connections = 50", "ALTER SYSTEM SET max_wal_senders = 9")
	for range 2 {
		if err := s.Kill(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if got, want := read(), "50 7 logical %m [%p] %a "; got != want {
		t.Errorf("after a restart: %q, want %q", got, want)
	}
}

// A server that says that it recovers is waited for, however long it may be silent; one that
// ends meanwhile is not.
func TestStartWaitsForRecovery(t *testing.T) {
	// As a restore from an archive it asks for several files, which takes a while each.
	s := postgrestest.Start(t, map[string]string{"restore_command": "sleep 1; false", "hot_standby": "off"})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	recover := func() error {
		if err := s.Kill(ctx); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(s.DataDir(), "recovery.signal"), nil, 0o644); err != nil {
			t.Fatal(err)
		}
		_, err := s.Start(ctx)
		return err
	}
	s.AnswerWithin = 1500 * time.Millisecond
	said := ""
	s.Recovering = func(says string) { said = says }
	begun := time.Now()
	if err := recover(); err != nil || !strings.Contains(said, "the database system is") {
		t.Errorf("%v; it said %q", err, said)
	}
	if took := time.Since(begun); took < s.AnswerWithin {
		t.Errorf("it recovered in %v: nothing was tested", took)
	}

	s.Recovering = func(string) {
		if pid, ok := s.Running(); ok {
			_ = syscall.Kill(pid, syscall.SIGQUIT)
		}
	}
	if err := recover(); err == nil || !strings.Contains(err.Error(), "ended at start") {
		t.Errorf("a server that ended: %v", err)
	}
}

// The rollback removes the table's files before its own record is on disk. PostgreSQL's first recovery fails at that.
func TestStartAfterTheRollbackOfAnUnloggedTable(t *testing.T) {
	s := postgrestest.Start(t, map[string]string{"wal_writer_delay": "10s", "wal_writer_flush_after": "1GB", "autovacuum": "off"})
	creator, other := postgrestest.Connect(t, s, "postgres"), postgrestest.Connect(t, s, "postgres")
	postgrestest.Exec(t, creator, "BEGIN", "SAVEPOINT s", "CREATE UNLOGGED TABLE undone ()")
	postgrestest.Exec(t, other, "SET synchronous_commit = on", "CREATE TABLE flushed ()")
	postgrestest.Exec(t, creator, "ROLLBACK TO s")
	if err := s.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	postgrestest.Exec(t, postgrestest.Connect(t, s, "postgres"), "TABLE flushed")
	if log, err := os.ReadFile(s.LogFile()); err != nil || !strings.Contains(string(log), "File exists") {
		t.Logf("this server has recovered at its first start (%v)", err)
	}
}

// Servers have different system identifiers, even if they were created as copies.
func TestEachServerHasItsOwnIdentifier(t *testing.T) {
	seen := map[int64]bool{}
	for range 3 {
		var id int64
		conn := postgrestest.Connect(t, postgrestest.Start(t, nil), "postgres")
		if err := conn.QueryRow(t.Context(), "SELECT system_identifier FROM pg_control_system()").Scan(&id); err != nil {
			t.Fatal(err)
		}
		if id <= 0 || seen[id] {
			t.Errorf("system identifier %d: want one of its own", id)
		}
		seen[id] = true
	}
}
