package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
)

// gatewaySession has the start-up settings that a gateway gives to a session that it keeps.
const gatewaySession = "quorate.announced=0&quorate.awaits=on&quorate.unmutes=on&quorate.tag=0123456789"

// countedServer is a server under valgrind, which writes a file for each process that ends.
type countedServer struct{ postgres.Server }

// script returns the statements of a session that does the counted thing n times.
type script func(n int) []string

func inserts(n int) []string {
	statements := []string{"PREPARE one AS " + insertRow}
	for range n {
		statements = append(statements, "EXECUTE one")
	}
	return statements
}

func newTables(n int) []string {
	statements := []string{"BEGIN"}
	for i := range n {
		statements = append(statements, createAnotherTable(1000+i))
	}
	return append(statements, "ROLLBACK")
}

// countInstructions starts the server of a stopped leader without its sidecar, and opens the fence by hand.
func countInstructions(ctx context.Context, valgrind, dataDir, database string, report *report) (err error) {
	runtime.LockOSThread() // the server gets its parent-death signal when this thread ends
	defer runtime.UnlockOSThread()
	s := countedServer{postgres.Server{Dir: filepath.Dir(dataDir), AnswerWithin: 5 * time.Minute, Settings: map[string]string{
		"synchronous_standby_names": "", "default_transaction_read_only": "off", "shared_preload_libraries": "plpgsql",
		"fsync": "off", "jit": "off", "autovacuum": "off", "max_logical_replication_workers": "0"}}}
	if s.BinDir, err = postgres.BinDir(); err != nil {
		return err
	}
	if s.Port, err = ports.Free(); err != nil {
		return err
	}
	s.Spawn = func(cmd *exec.Cmd) error {
		cmd.Path, cmd.SysProcAttr.Pdeathsig = valgrind, syscall.SIGQUIT
		cmd.Args = append([]string{valgrind, "-q", "--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=" + s.countsFile("%p")}, cmd.Args...)
		return cmd.Start()
	}
	defer func() { err = errors.Join(err, s.Stop(context.WithoutCancel(ctx), syscall.SIGQUIT)) }()
	if _, err := s.Start(ctx); err != nil {
		return err
	}
	ours, plain := s.DSN(database)+"?sslmode=disable", s.DSN("plain")+"?sslmode=disable"
	// These first sessions also write the files from which later ones fill their caches.
	if _, err := s.session(ctx, ours, []string{"SELECT quorate.open_fence('main', 1000000, 1)", "SELECT quorate.note_opened()",
		"SELECT quorate.permit_early(3600000)", "CREATE DATABASE plain TEMPLATE template0 STRATEGY file_copy", insertRow}); err != nil {
		return err
	}
	if _, err := s.session(ctx, plain, []string{createTable, insertRow}); err != nil {
		return err
	}
	type way struct{ figure, dsn string }
	for _, kind := range []struct {
		script    script
		few, many int
		ways      []way
	}{
		{inserts, 20, 340, []way{
			{"insert_direct_instructions", ours},
			{"insert_gateway_instructions", ours + "&" + gatewaySession},
			{"insert_early_instructions", ours + "&" + gatewaySession + "&quorate.commit=early"}}},
		{newTables, 8, 18, []way{{"create_table_instructions", ours + "&" + gatewaySession}}},
	} {
		base, err := s.each(ctx, plain, kind.script, kind.few, kind.many)
		if err != nil {
			return err
		}
		for _, w := range kind.ways {
			n, err := s.each(ctx, w.dsn, kind.script, kind.few, kind.many)
			if err != nil {
				return fmt.Errorf("%s: %w", w.figure, err)
			}
			report.add(w.figure, n/base, fmt.Sprintf("%.0f, and %.0f without Quorate", n, base))
		}
	}
	return nil
}

func (s *countedServer) countsFile(pid string) string {
	return filepath.Join(s.Dir, "instructions."+pid)
}

// each returns the instructions of one more repetition, without those of a session's start and of its first plans.
func (s *countedServer) each(ctx context.Context, dsn string, script script, few, many int) (float64, error) {
	short, err := s.session(ctx, dsn, script(few))
	if err != nil {
		return 0, err
	}
	long, err := s.session(ctx, dsn, script(many))
	if err == nil && long <= short {
		err = fmt.Errorf("%d repetitions took %.0f instructions, and %d took %.0f", few, short, many, long)
	}
	return (long - short) / float64(many-few), err
}

// session runs statements in a new session, and returns the instructions of its backend.
func (s *countedServer) session(ctx context.Context, dsn string, statements []string) (instructions float64, err error) {
	conn, err := pgconn.Connect(ctx, dsn)
	if err != nil {
		return 0, err
	}
	pid := fmt.Sprint(conn.PID())
	for _, statement := range statements {
		if err := conn.Exec(ctx, statement).Close(); err != nil {
			return 0, errors.Join(fmt.Errorf("%s: %w", statement, err), conn.Close(ctx))
		}
	}
	if err := conn.Close(ctx); err != nil {
		return 0, err
	}
	for _, err := os.Stat("/proc/" + pid); err == nil; _, err = os.Stat("/proc/" + pid) {
		if err := sleep(ctx, 10*time.Millisecond); err != nil {
			return 0, err
		}
	}
	counts, err := os.ReadFile(s.countsFile(pid))
	if err != nil {
		return 0, err
	}
	_, summary, _ := strings.Cut(string(counts), "\nsummary:")
	if _, err := fmt.Sscan(summary, &instructions); err != nil {
		return 0, fmt.Errorf("read the summary of %s: %w", s.countsFile(pid), err)
	}
	return instructions, nil
}
