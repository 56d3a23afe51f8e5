package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/eventually"
	"quorate/test/skip"
)

var pgcopydbProgram = flag.String("pgcopydb", "", "the program that TestPgcopydb runs; deploy/setup.sh pgcopydb installs it")

// TestPgcopydb moves a database under writes, and changes the target's primary on the way. The same steps must give
// the same result with a promoted standby and with a cluster.
func TestPgcopydb(t *testing.T) {
	if *pgcopydbProgram == "" {
		skip.Because(t, skip.NotAsked, "give -pgcopydb=PROGRAM, as make test-release does")
	}
	t.Run("a promoted standby", func(t *testing.T) {
		primary := postgrestest.Start(t, nil)
		fill(t, t.Context(), primary.DSN("postgres"), "CREATE DATABASE app")
		standby := *primary
		standby.Dir = filepath.Join(primary.Dir, "standby")
		t.Cleanup(func() { _ = standby.Stop(context.Background(), syscall.SIGQUIT) }) // the test may have failed before its start
		moveWithPgcopydb(t, primary.DSN("app"), startStandby(t, primary, &standby))
	})
	t.Run("a transfer", func(t *testing.T) {
		c := Start(t, Options{Regions: 3})
		others := c.Others(c.Leader())
		moveWithPgcopydb(t, c.GatewayAt(others[0], "gateway", ""), func() { c.HandOver(others[1]) })
		c.AwaitEqual()
		c.awaitValue(c.Names, "the end of the origin", "SELECT count(*)::int FROM pg_replication_origin WHERE roname = 'quorate_migration'", 0)
	})
}

// startStandby returns a function that stops the primary, and promotes its streaming standby at the same address.
func startStandby(t *testing.T, primary, standby *postgres.Server) (switchOver func()) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	var err error
	standby.Port, err = ports.Free()
	check(err)
	standby.Settings = map[string]string{"primary_conninfo": fmt.Sprintf("host=127.0.0.1 port=%d user=postgres", primary.Port)}
	check(standby.InitFrom(t.Context(), primary))
	_, err = standby.Start(t.Context())
	check(err)
	return func() {
		check(primary.Stop(t.Context(), syscall.SIGINT))
		fill(t, t.Context(), standby.DSN("postgres"), "SELECT pg_promote()")
		check(standby.Stop(t.Context(), syscall.SIGINT))
		standby.Port = primary.Port
		_, err = standby.Start(t.Context())
		check(err)
	}
}

func moveWithPgcopydb(t *testing.T, target string, changePrimary func()) {
	old := postgrestest.Start(t, nil)
	source := old.DSN("app")
	fill(t, t.Context(), old.DSN("postgres"), "CREATE DATABASE app")
	// Without a key, a transaction that is applied twice leaves two rows.
	fill(t, t.Context(), source, "CREATE TABLE orders (id serial)", "INSERT INTO orders SELECT FROM generate_series(1, 1000)", "CREATE TABLE visits (id int PRIMARY KEY, n int)", "INSERT INTO visits VALUES (1, 0)")
	p := pgcopydb{t: t, dir: t.TempDir(), env: []string{"PATH=" + old.BinDir + ":" + os.Getenv("PATH"), "PGCOPYDB_SOURCE_PGURI=" + source, "PGCOPYDB_TARGET_PGURI=" + target}}
	await := func(dsn, condition string) {
		t.Helper()
		eventually.NoError(t, 3*time.Minute, condition, func(ctx context.Context) error {
			if holds, err := queryIn[bool](ctx, dsn, "SELECT "+condition); err != nil || holds {
				return err
			}
			return errors.New("it is false")
		})
	}
	awaitApplied := func() {
		t.Helper()
		awaitMoreOrders(t, source)
		newest, err := queryIn[int](t.Context(), source, "SELECT max(id) FROM orders")
		if err != nil {
			t.Fatal(err)
		}
		// Version 0.10 applies changes only when it has all of their WAL file.
		fill(t, t.Context(), source, "BEGIN; LOCK visits; SELECT pg_switch_wal(); COMMIT")
		await(target, fmt.Sprintf("count(*) > 0 FROM orders WHERE id = %d", newest))
	}

	clone := p.start("clone", "--follow", "--origin", "quorate_migration", "--table-jobs", "1", "--index-jobs", "1")
	// Version 0.10 loses what is written between its snapshot and its slot, with any target.
	await(source, "count(confirmed_flush_lsn) > 0 FROM pg_replication_slots")
	const pause = 300 * time.Millisecond // pgcopydb takes five round trips for an order, and must catch up
	application := startShopper(t, source, pause)
	awaitApplied()
	changePrimary()
	// pgcopydb cannot resume if it was stopped half way through receiving a transaction.
	acknowledged := application.stop()
	await(source, "bool_and(sent_lsn = pg_current_wal_lsn()) FROM pg_stat_replication")
	clone.stop()
	application = startShopper(t, source, pause)
	follow := p.start("follow", "--resume", "--not-consistent", "--origin", "quorate_migration")
	awaitApplied()
	awaitMoreOrders(t, source)
	acknowledged = append(acknowledged, application.stop()...)
	p.start("stream", "sentinel", "set", "endpos", "--current").succeed()
	follow.succeed()

	wantOrders(t, target, acknowledged)
	sh := startShell(t, append(p.env, "old="+source, "new="+target)...)
	for _, block := range codeOf(t, "guides/moving-in.md", "sh") {
		if strings.Contains(block, "equal() {") || strings.Contains(block, `"$new"`) {
			sh.run(block)
		}
	}
	await(target, "last_value >= (SELECT max(id) FROM orders) FROM orders_id_seq")
	p.start("stream", "cleanup", "--origin", "quorate_migration").succeed()
}

// pgcopydb starts commands that share their files.
type pgcopydb struct {
	t   *testing.T
	dir string
	env []string
}

// pgcopydbRun is a command with its child processes.
type pgcopydbRun struct {
	t    *testing.T
	cmd  *exec.Cmd
	wait func() error
}

func (p pgcopydb) start(args ...string) pgcopydbRun {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	var printed strings.Builder
	cmd := exec.CommandContext(ctx, *pgcopydbProgram, args...)
	cmd.Env = slices.Concat(os.Environ(), p.env, []string{"TMPDIR=" + p.dir, "XDG_DATA_HOME=" + filepath.Join(p.dir, "data")})
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr, cmd.WaitDelay = &printed, &printed, &syscall.SysProcAttr{Setpgid: true}, time.Minute
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	wait := sync.OnceValue(cmd.Wait)
	p.t.Cleanup(func() {
		cancel()
		if err := wait(); p.t.Failed() {
			p.t.Logf("pgcopydb %s: %v\n%s", args, err, &printed)
		}
	})
	if err := cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	return pgcopydbRun{p.t, cmd, wait}
}

func (r pgcopydbRun) succeed() {
	r.t.Helper()
	if err := r.wait(); err != nil {
		r.t.Fatalf("%s: %v", r.cmd, err)
	}
}

// stop ends a command that may have failed already.
func (r pgcopydbRun) stop() {
	_ = syscall.Kill(-r.cmd.Process.Pid, syscall.SIGTERM)
	_ = r.wait()
}
