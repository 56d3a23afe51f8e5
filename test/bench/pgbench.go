package main

import (
	"bufio"
	"bytes"
	"context"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"time"
)

//go:embed insert.sql
var insertScript string

// insertTable creates the table that insert.sql writes to. Its key is random, so that
// the workload uses no sequence.
const insertTable = "CREATE TABLE bench_insert (id bigint PRIMARY KEY, payload text NOT NULL, at timestamptz NOT NULL DEFAULT clock_timestamp())"

// serialTable is insertTable with a key from a sequence, as applications usually have.
const (
	serialTable  = "CREATE TABLE bench_serial (id bigserial PRIMARY KEY, payload text NOT NULL, at timestamptz NOT NULL DEFAULT clock_timestamp())"
	serialScript = "INSERT INTO bench_serial (payload) VALUES (repeat('x', 100));\n"
)

// The workloads.
const (
	serial = "serial" // through the gateway, where the contender has one
	insert = "insert"
	tpcb   = "tpcb"

	hotTPCB    = "hot_tpcb"    // tpcb with one branch
	hotCounter = "hot_counter" // one statement that updates that branch

	selects   = "select"  // one row by its key, of the tables of tpcb
	connects  = "connect" // the same, each in a session of its own
	selectOne = "one"     // no table at all

	coldRows = "cold"     // four updates in a table that is larger than memory
	checkout = "checkout" // the statements of an ORM

	neverReconnects = "kept" // a numbered row in a transaction block, and then a rest
)

var scripts = map[string]string{serial: serialScript, insert: insertScript, hotTPCB: hotTPCBScript, hotCounter: hotCounterScript, neverReconnects: keptScript,
	coldRows: coldScript, checkout: checkoutScript, selectOne: "SELECT 1;\n"}

// rateOption has pgbench begin so many transactions a second. Its log then has their schedule lag too.
const rateOption = "--rate"

// pgbenchRun is the result of one pgbench.
type pgbenchRun struct {
	perSecond float64 // transactions, from when every client had ended its first
	latencies []time.Duration
	lags      []time.Duration // the part of each latency that is schedule lag
}

var failedLine = regexp.MustCompile(`(?m)^number of failed transactions: ([0-9]+)`)

// pgbench runs a workload for some seconds and returns its log of every transaction.
func (b *bench) pgbench(ctx context.Context, dsn, workload string, clients, seconds int) (pgbenchRun, error) {
	return b.pgbenchAfter(ctx, dsn, workload, clients, 0, seconds)
}

// pgbenchAfter is pgbench that leaves out the first seconds, in which sessions warm up. It
// takes further options of the program.
func (b *bench) pgbenchAfter(ctx context.Context, dsn, workload string, clients, warmUp, seconds int, options ...string) (pgbenchRun, error) {
	l, err := b.startLoad(ctx, dsn, workload, clients, time.Duration(warmUp+seconds)*time.Second, options...)
	if err != nil {
		return pgbenchRun{}, err
	}
	all, err := l.wait()
	if err != nil {
		return pgbenchRun{}, err
	}
	r, err := steady(all, clients, time.Duration(warmUp)*time.Second)
	if err != nil {
		return r, fmt.Errorf("%s, for %d s: %w", l.name, warmUp+seconds, err)
	}
	return r, nil
}

// load is a pgbench that runs.
type load struct {
	name  string
	dir   string // of its script and logs
	paced bool   // it has rateOption
	cmd   *exec.Cmd
	out   bytes.Buffer
	kill  context.CancelFunc
}

// startLoad starts a workload that ends by itself after some time. The caller must call wait.
func (b *bench) startLoad(ctx context.Context, dsn, workload string, clients int, lasts time.Duration, options ...string) (*load, error) {
	dir, err := os.MkdirTemp(b.dir, "pgbench-")
	if err != nil {
		return nil, err
	}
	args := []string{"-n", "-M", "prepared", "-c", strconv.Itoa(clients), "-j", strconv.Itoa(min(clients, 2)),
		"-T", strconv.Itoa(int(lasts.Seconds())), "-l", "--log-prefix", filepath.Join(dir, "log")}
	args = append(args, options...)
	switch workload {
	case serial, insert, hotTPCB, hotCounter, neverReconnects, coldRows, checkout, selectOne:
		script := filepath.Join(dir, workload+".sql")
		if err := os.WriteFile(script, []byte(scripts[workload]), 0o644); err != nil {
			return nil, err
		}
		args = append(args, "-f", script)
	case tpcb:
		args = append(args, "-b", "tpcb-like")
	case selects:
		args = append(args, "-S")
	case connects:
		args = append(args, "-S", "-C")
	}
	l := &load{name: fmt.Sprintf("pgbench %s, %d clients", workload, clients), dir: dir, paced: slices.Contains(options, rateOption)}
	// A commit that is never acknowledged must not block the run forever.
	ctx, l.kill = context.WithTimeout(ctx, lasts+time.Minute)
	l.cmd = exec.CommandContext(ctx, filepath.Join(b.pgBin, "pgbench"), append(args, dsn)...)
	l.cmd.Stdout, l.cmd.Stderr = &l.out, &l.out
	if err := l.cmd.Start(); err != nil {
		l.kill()
		return nil, fmt.Errorf("%s: %w", l.name, err)
	}
	return l, nil
}

// signal sends a signal. If pgbench has ended, wait says why.
func (l *load) signal(s syscall.Signal) { _ = l.cmd.Process.Signal(s) }

// wait returns the transactions of a load when it has ended.
func (l *load) wait() ([]transaction, error) {
	defer os.RemoveAll(l.dir)
	defer l.kill()
	if err := l.cmd.Wait(); err != nil {
		return nil, fmt.Errorf("%s: %w\n%s", l.name, err, &l.out)
	}
	return l.transactions()
}

// waitForSurvivors is wait for a load whose clients may abort.
func (l *load) waitForSurvivors() ([]transaction, error) {
	defer os.RemoveAll(l.dir)
	defer l.kill()
	const someAborted = 2 // pgbench's exit status
	if err := l.cmd.Wait(); err != nil && l.cmd.ProcessState.ExitCode() != someAborted {
		return nil, fmt.Errorf("%s: %w\n%s", l.name, err, &l.out)
	}
	return l.transactions()
}

// transactions reads the logs of a load that has ended.
func (l *load) transactions() ([]transaction, error) {
	if f := failedLine.FindSubmatch(l.out.Bytes()); f != nil && string(f[1]) != "0" {
		return nil, fmt.Errorf("%s: %s transactions failed\n%s", l.name, f[1], &l.out)
	}
	logs, err := filepath.Glob(filepath.Join(l.dir, "log.*"))
	if err != nil {
		return nil, err
	}
	var all []transaction
	for _, name := range logs {
		more, err := readLog(name, l.paced)
		if err != nil {
			return nil, err
		}
		all = append(all, more...)
	}
	return all, nil
}

// transaction is a line of pgbench's log.
type transaction struct {
	client string
	took   time.Duration
	lag    time.Duration // the part of took before pgbench sent it
	ended  time.Time
}

// steady omits the time in which sessions begin. The first transaction of each session
// loads and compiles everything that later ones use, which takes longer than hundreds
// of them. warmUp is left out after that.
func steady(all []transaction, clients int, warmUp time.Duration) (pgbenchRun, error) {
	first := map[string]time.Time{}
	var last time.Time
	for _, t := range all {
		if f, ok := first[t.client]; !ok || t.ended.Before(f) {
			first[t.client] = t.ended
		}
		if t.ended.After(last) {
			last = t.ended
		}
	}
	var from time.Time
	for _, f := range first {
		if f.After(from) {
			from = f
		}
	}
	from = from.Add(warmUp)
	var r pgbenchRun
	for _, t := range all {
		if t.ended.After(from) {
			r.latencies, r.lags = append(r.latencies, t.took), append(r.lags, t.lag)
		}
	}
	if len(first) < clients || len(r.latencies) == 0 {
		return r, fmt.Errorf("%d clients ended a transaction, and all of them together %d after that: measure for longer", len(first), len(r.latencies))
	}
	r.perSecond = float64(len(r.latencies)) / last.Sub(from).Seconds()
	return r, nil
}

// readLog reads a log of transactions: client, number, duration in µs, script, the
// time of the end in seconds and µs, and for a paced load the schedule lag in µs.
func readLog(name string, paced bool) ([]transaction, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var all []transaction
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		var client string
		var number, took, script, seconds, micros, lag int64
		fields := []any{&client, &number, &took, &script, &seconds, &micros}
		if paced {
			fields = append(fields, &lag)
		}
		if _, err := fmt.Sscan(lines.Text(), fields...); err != nil {
			return nil, fmt.Errorf("%s: line %q: %w", name, lines.Text(), err)
		}
		all = append(all, transaction{client, time.Duration(took) * time.Microsecond, time.Duration(lag) * time.Microsecond, time.Unix(seconds, micros*1000)})
	}
	return all, lines.Err()
}

// initTPCB makes pgbench's tables.
func (b *bench) initTPCB(ctx context.Context, dsn string, scale int) error {
	cmd := exec.CommandContext(ctx, filepath.Join(b.pgBin, "pgbench"), "-i", "-I", "dtgvp", "-q", "-s", strconv.Itoa(scale), dsn)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("pgbench -i -s %d: %w\n%s", scale, err, out)
	}
	return nil
}
