package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"quorate/test/skip"
)

// Clients of the gateways write wherever they are connected, and again soon after the
// leader was killed. No acknowledged row is missing, and none is there twice.
func TestGatewayFindsLeader(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	dsn := c.desc.GatewayDSN()
	first := c.Leader()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()

	var conn *pgx.Conn
	connect := func() {
		t.Helper()
		var err error
		if conn, err = pgx.Connect(ctx, dsn); err != nil {
			t.Fatalf("connect: %v", err)
		}
	}
	connect()
	defer func() { conn.Close(context.Background()) }()
	if _, err := conn.Exec(ctx, "CREATE TABLE t (id int PRIMARY KEY)"); err != nil {
		t.Fatal(err)
	}
	killed := time.Time{}
	for id := range 200 {
		if id == 100 {
			killed = time.Now()
			c.KillNow(first, "")
		}
		for {
			_, err := conn.Exec(ctx, "INSERT INTO t VALUES ($1)", id)
			var pg *pgconn.PgError
			if err == nil || errors.As(err, &pg) && pg.Code == "23505" && !killed.IsZero() { // the first try was committed
				break
			}
			if !conn.IsClosed() {
				t.Fatalf("row %d: %v", id, err)
			}
			connect()
		}
		if id == 100 {
			t.Logf("written again %v after the kill", time.Since(killed).Round(time.Millisecond))
		}
	}
	var rows int
	if err := conn.QueryRow(ctx, "SELECT count(*) FROM t").Scan(&rows); err != nil || rows != 200 {
		t.Errorf("%d rows of 200: %v", rows, err)
	}
	c.StartAgain(first)
	c.AwaitEqual()
}

// A planned transfer is a pause: pgbench has 32 clients, and no transaction fails and no
// session ends while leadership moves ten times.
func TestTransfersArePauses(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	c := Start(t, Options{Regions: 3})
	const clients, transfers = 32, 10
	dsn := c.desc.GatewayDSN()
	pgbench := func(args ...string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), "pgbench", append(args, dsn)...)
		cmd.Dir = t.TempDir() // for its log
		return cmd
	}
	if out, err := pgbench("--initialize", "--quiet", "--scale=4").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	c.AwaitEqual()
	// At a rate that leaves the machine time for all else: a transaction that does not end
	// for seconds is not waited for.
	load := pgbench("--client="+strconv.Itoa(clients), "--jobs=2", "--time=3600", "--rate=60", "--protocol=prepared", "--no-vacuum", "--log")
	var out strings.Builder
	load.Stdout, load.Stderr = &out, &out
	// Not SIGINT, which the jobs that a shell script starts in the background ignore.
	load.Cancel = func() error { return load.Process.Signal(syscall.SIGTERM) }
	if err := load.Start(); err != nil {
		t.Fatal(err)
	}
	ended := false
	defer func() {
		if !ended {
			_ = load.Cancel()
			_ = load.Wait()
			t.Logf("pgbench says:\n%s", out.String())
		}
	}()
	ask := func(region, question string) (n int) {
		conn := c.Connect(region)
		defer conn.Close(context.Background())
		if err := conn.QueryRow(t.Context(), question).Scan(&n); err != nil {
			t.Fatal(err)
		}
		return n
	}
	sessions := func(region string) int {
		return ask(region, "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgbench'")
	}
	// The first commit of a leader waits until its walsender has decoded all that it
	// replayed, such as the tables' first rows.
	undecoded := func(region string) int {
		return ask(region, "SELECT coalesce(max(pg_current_wal_lsn() - flush_lsn), 0)::int FROM pg_stat_replication")
	}
	for i := range transfers {
		from := c.Leader()
		to := c.Names[(slices.Index(c.Names, from)+1)%len(c.Names)]
		c.Eventually(time.Minute, "all clients at work in "+from, func(context.Context) error {
			if n := sessions(from); n != clients {
				return fmt.Errorf("%d of %d sessions (transfer %d)", n, clients, i)
			}
			if r := c.Region(to); r.Applied+100 < r.Chosen || r.State != "following" {
				return fmt.Errorf("%s is %s at slot %d of %d", to, r.State, r.Applied, r.Chosen)
			}
			if n := undecoded(to); n > 1<<20 {
				return fmt.Errorf("%s has to decode %d bytes of WAL", to, n)
			}
			return nil
		})
		if out, err := exec.Command(filepath.Join(Binaries(t), "paxosctl"), "leader", "transfer", "--to", to, "--dir", c.Dir).CombinedOutput(); err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
	}
	last := c.Leader()
	c.Eventually(time.Minute, "all clients at work in "+last, func(context.Context) error {
		if n := sessions(last); n != clients {
			return fmt.Errorf("%d of %d sessions", n, clients)
		}
		return nil
	})
	if err := load.Cancel(); err != nil {
		t.Fatal(err)
	}
	_ = load.Wait() // ended by the signal
	ended = true
	if strings.Contains(out.String(), "aborted") || strings.Contains(out.String(), "ERROR") {
		t.Errorf("pgbench says:\n%s", out.String())
	}
	longest, n := longestTransaction(t, load.Dir)
	t.Logf("%d transactions through %d transfers, the longest of %v", n, transfers, longest.Round(time.Millisecond))
	if n == 0 {
		t.Error("pgbench has written nothing")
	}
	c.AwaitEqual()
}

// longestTransaction reads the logs that pgbench has written to dir.
func longestTransaction(t *testing.T, dir string) (longest time.Duration, n int) {
	t.Helper()
	logs, err := filepath.Glob(filepath.Join(dir, "pgbench_log.*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, log := range logs {
		b, err := os.ReadFile(log)
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(b)) {
			var client, number, micros int64
			if _, err := fmt.Sscan(line, &client, &number, &micros); err == nil {
				longest, n = max(longest, time.Duration(micros)*time.Microsecond), n+1
			}
		}
	}
	return longest, n
}

// Clients that connect for each row get sessions that others have left, and notice planned transfers
// no more than others do.
func TestReusedSessions(t *testing.T) {
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"gateway.reuse_sessions": "1m"}})
	dsn := c.desc.GatewayDSN()
	c.Exec(c.Leader(), "CREATE TABLE requests (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), process int, server int)")
	var acknowledged atomic.Int64
	request := func(ctx context.Context) error {
		conn, err := pgx.Connect(ctx, dsn)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		if _, err := conn.Exec(ctx, "INSERT INTO requests (process, server) VALUES (pg_backend_pid(), current_setting('port')::int)"); err != nil {
			return err
		}
		acknowledged.Add(1)
		return nil
	}
	stop := make(chan struct{})
	var clients errgroup.Group
	for range 4 {
		clients.Go(func() error {
			for {
				select {
				case <-stop:
					return nil
				default:
				}
				if err := request(t.Context()); err != nil {
					return err
				}
			}
		})
	}
	progress := func() {
		t.Helper()
		before := acknowledged.Load()
		c.Eventually(time.Minute, "100 more requests", func(context.Context) error {
			if n := acknowledged.Load() - before; n < 100 {
				return fmt.Errorf("%d were acknowledged", n)
			}
			return nil
		})
	}
	for range 4 {
		progress()
		c.HandOver(c.Names[(slices.Index(c.Names, c.Leader())+1)%len(c.Names)])
	}
	progress()
	close(stop)
	if err := clients.Wait(); err != nil {
		t.Errorf("a client got an error: %v", err)
	}
	var rows, each int64
	err := c.Connect(c.Leader()).QueryRow(t.Context(), `SELECT sum(rows), max(rows / processes)
		FROM (SELECT count(*) AS rows, count(DISTINCT process) AS processes FROM requests GROUP BY server) s`).Scan(&rows, &each)
	if err != nil {
		t.Fatal(err)
	}
	if rows != acknowledged.Load() {
		t.Errorf("%d rows, %d were acknowledged", rows, acknowledged.Load())
	}
	if each < 5 { // while the leader's own gateway was used
		t.Errorf("a process served %d clients", each)
	}
}
