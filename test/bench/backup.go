package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/backup"
	"quorate/deploy/sandbox"
)

var (
	backupScales       = flag.String("backup-scales", "", "part backup: sizes of pgbench's database, 67 being 1 GB (default 67,670; with SHORT=1 2,20)")
	backupTransactions = flag.Int("backup-transactions", 0, "part backup: transactions after the image (default 500000; with SHORT=1 40000)")
)

// backupJobs is how many processes each contender may use.
const backupJobs = "2"

// backupRun is the measurement at one size. The contenders take turns, and delete their servers,
// so that the disk holds about five times the database.
type backupRun struct {
	*bench
	dir                 string
	scale, transactions int
}

// backupCosts are what both contenders are measured by.
type backupCosts struct {
	backup, restore, restoreLog time.Duration
	backupBytes, logBytes       int64
	usual, during               []time.Duration // latencies of commits, and those during a backup
}

// backups measures backups and restores beside pgBackRest, pg_restore and native logical replication.
func (b *bench) backups(ctx context.Context) error {
	scales, transactions := "67,670", 500_000
	if b.short {
		scales, transactions = "2,20", 40_000
	}
	if *backupScales != "" {
		scales = *backupScales
	}
	if *backupTransactions > 0 {
		transactions = *backupTransactions
	}
	b.report.note("backups: %d transactions of TPC-B follow the backup; %s processes each; pgBackRest with zst and aes-256-cbc; checkpoints every 5 min or at max_wal_size = 4GB", transactions, backupJobs)
	for text := range strings.SplitSeq(scales, ",") {
		scale, err := strconv.Atoi(text)
		if err != nil || scale < 1 {
			return fmt.Errorf("-backup-scales: %q is no scale of pgbench", text)
		}
		r := &backupRun{bench: b, dir: filepath.Join(b.dir, "backup"+text), scale: scale, transactions: transactions}
		if err := r.measure(ctx); err != nil {
			return fmt.Errorf("scale %d: %w", scale, err)
		}
		if err := os.RemoveAll(r.dir); err != nil {
			return err
		}
	}
	return nil
}

func (r *backupRun) measure(ctx context.Context) error {
	var ours archived
	if err := r.archive(ctx, &ours); err != nil {
		return fmt.Errorf("back up: %w", err)
	}
	if err := r.restore(ctx, &ours); err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	peer, incremental, err := r.pgBackRest(ctx)
	if err != nil {
		return fmt.Errorf("pgBackRest: %w", err)
	}
	native, err := r.subscribe(ctx)
	if err != nil {
		return fmt.Errorf("logical replication: %w", err)
	}
	add := func(name string, quorate, peer float64, target, unit, peerIs string) {
		r.report.add(figure{name: fmt.Sprintf("backup_%s_%dMB", name, r.scale*15), quorate: quorate, peer: peer, target: target, unit: unit, peerIs: peerIs})
	}
	n := float64(r.transactions)
	add("log_bytes", float64(ours.logBytes)/n, float64(peer.logBytes)/n, "<=0.25", "B/transaction", "pgBackRest's WAL archive")
	add("restore_image", ours.restore.Seconds(), ours.pgRestore.Seconds(), "<=1.2", "s", "pg_restore -j")
	add("replay", n/ours.replay.Seconds(), n/native.Seconds(), ">=2.5", "transactions/s", "native logical replication")
	add("latency_p50", millis(percentile(ours.during, .5)), millis(percentile(ours.usual, .5)), "<=1.1", "ms", "Quorate without an image")
	add("latency_p99", millis(percentile(ours.during, .99)), millis(percentile(ours.usual, .99)), "", "ms", "Quorate without an image")
	add("slowdown", ours.slowdown(), peer.slowdown(), "", "x", "median latency during a backup by pgBackRest, over that without")
	add("sidecar_memory", ours.sidecarMiB, 256, "<=1", "MiB", "the bound")
	add("restore_memory", ours.restoreMiB, 256, "<=1", "MiB", "the bound")
	add("time", ours.backup.Seconds(), peer.backup.Seconds(), "", "s", "pgBackRest, full")
	add("time_again", ours.backup.Seconds(), incremental.Seconds(), "", "s", "pgBackRest, incremental after the transactions")
	add("size", float64(ours.backupBytes)/1e6, float64(peer.backupBytes)/1e6, "", "MB", "pgBackRest, full")
	add("restore_files", ours.restore.Seconds(), peer.restore.Seconds(), "", "s", "pgBackRest, until the server is open")
	add("restore_latest", ours.restoreLog.Seconds(), peer.restoreLog.Seconds(), "", "s", "pgBackRest, with its WAL")
	add("restore_table", ours.restoreTable.Seconds(), peer.restoreLog.Seconds(), "", "s", "pgBackRest, which restores all tables")
	return nil
}

func (c *backupCosts) slowdown() float64 {
	return float64(percentile(c.during, .5)) / float64(percentile(c.usual, .5))
}

func backupSettings() map[string]string {
	return map[string]string{"max_wal_size": "4GB", "checkpoint_timeout": "5min", "wal_keep_size": "0"}
}

// fill makes pgbench's tables, in transactions of 15 MB.
func (r *backupRun) fill(ctx context.Context, dsn string) error {
	steps := func(which string) error { return r.runProgram(ctx, "pgbench", "-i", "-q", "-I", which, dsn) }
	if err := steps("t"); err != nil {
		return err
	}
	for branch := range r.scale {
		if err := exec1(ctx, dsn, fmt.Sprintf(`INSERT INTO pgbench_branches VALUES (%d + 1, 0); INSERT INTO pgbench_tellers SELECT %[1]d * 10 + n, %[1]d + 1, 0 FROM generate_series(1, 10) n;
			INSERT INTO pgbench_accounts SELECT %[1]d * 100000 + n, %[1]d + 1, 0, '' FROM generate_series(1, 100000) n`, branch)); err != nil {
			return err
		}
	}
	return errors.Join(steps("pv"), exec1(ctx, dsn, insertTable), exec1(ctx, dsn, "CREATE TABLE marker (n int PRIMARY KEY)"))
}

// backlog is the transactions that follow a backup, the same for all contenders.
func (r *backupRun) backlog() string {
	return "DO $$ DECLARE a int; t int; b int; d int; BEGIN PERFORM setseed(0); " + fmt.Sprintf(`FOR i IN 1..%d LOOP
		a := 1 + floor(random() * %d * 100000); t := 1 + floor(random() * %[2]d * 10); b := 1 + floor(random() * %[2]d); d := random() * 10000 - 5000;
		UPDATE pgbench_accounts SET abalance = abalance + d WHERE aid = a; UPDATE pgbench_tellers SET tbalance = tbalance + d WHERE tid = t;
		UPDATE pgbench_branches SET bbalance = bbalance + d WHERE bid = b; INSERT INTO pgbench_history VALUES (t, b, a, d, now());
		COMMIT; END LOOP; END $$`, r.transactions, r.scale)
}

// hasBacklog returns an error unless a restored database has all transactions.
func (r *backupRun) hasBacklog(ctx context.Context, dsn string) error {
	return exec1(ctx, dsn, fmt.Sprintf(`DO $$ BEGIN ASSERT (SELECT (count(*), sum(delta)) = (%d, (SELECT sum(abalance) FROM pgbench_accounts)) FROM pgbench_history); END $$`, r.transactions))
}

// latencies has one client commit during backups and between them, in turns.
func (r *backupRun) latencies(ctx context.Context, dsn string, c *backupCosts, take func() error) error {
	settle, between, atLeast := time.Second, 4*time.Second, 20*time.Second
	if r.short {
		between, atLeast = time.Second, 3*time.Second
	}
	l, err := r.startLoad(ctx, dsn, insert, 1, 24*time.Hour)
	if err != nil {
		return err
	}
	type period struct {
		from, to time.Time
		into     *[]time.Duration
	}
	var periods []period
	rest := func() {
		from := time.Now().Add(settle)
		sleep(ctx, settle+between)
		periods = append(periods, period{from, time.Now(), &c.usual})
	}
	rest()
	for spent := time.Duration(0); err == nil && spent < atLeast; rest() {
		from := time.Now()
		for err == nil && time.Since(from) < between {
			err = take()
		}
		periods, spent = append(periods, period{from, time.Now(), &c.during}), spent+time.Since(from)
	}
	l.signal(syscall.SIGALRM) // tells pgbench that its time is up
	all, failed := l.wait()
	for _, t := range all {
		for _, p := range periods {
			if t.ended.After(p.from) && t.ended.Before(p.to) {
				*p.into = append(*p.into, t.took)
			}
		}
	}
	return errors.Join(err, failed)
}

func timed(f func() error) (time.Duration, error) {
	began := time.Now()
	err := f()
	return time.Since(began), err
}

func bytesUnder(dir string) (n int64, _ error) {
	err := filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() {
			n += info.Size()
		}
		if errors.Is(err, fs.ErrNotExist) { // a file that was being written
			return nil
		}
		return err
	})
	return n, err
}

// watchMemory samples processes until stop is called, which returns the most MiB of any.
func watchMemory(field string, pids ...int) (stop func() float64) {
	var most float64
	var watching sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	watching.Go(func() {
		for ; ctx.Err() == nil; sleep(ctx, 20*time.Millisecond) {
			for _, pid := range pids {
				if now, err := memoryOf(pid, field); err == nil { // it may have ended
					most = max(most, now)
				}
			}
		}
	})
	return func() float64 {
		cancel()
		watching.Wait()
		return most
	}
}

// archived is Quorate's side.
type archived struct {
	backupCosts
	source                          backup.Source
	image                           string
	replay, restoreTable, pgRestore time.Duration
	sidecarMiB, restoreMiB          float64
}

// archive has a cluster store an image and the backlog. It leaves only the store.
func (r *backupRun) archive(ctx context.Context, a *archived) (err error) {
	regions, wan, on, dir := 3, sandbox.WANNone, true, filepath.Join(r.dir, "quorate")
	ours, err := r.startQuorateAs(ctx, sandbox.Options{
		Dir: dir, Regions: &regions, WAN: &wan, Backup: &on, Witnesses: []string{"r3"}, PostgresSettings: backupSettings(), Settings: map[string]string{"backup.log_every": "10s"},
	})
	if err != nil {
		return err
	}
	status := ours.Status(ctx)
	defer func() {
		ours.stop()
		for _, region := range status.Regions {
			for _, data := range region.DataDirs {
				err = errors.Join(err, os.RemoveAll(data))
			}
		}
	}()
	description, err := sandbox.Load(dir)
	if err != nil {
		return err
	}
	a.source = description.BackupSource(dir)
	now := func(ctx context.Context, flags ...string) error {
		return r.runProgram(ctx, filepath.Join(r.bin, "paxosctl"), append([]string{"backup", "now", "--dir", dir}, flags...)...)
	}
	// The follower has applied a marker, and the store has it.
	quiet := func(marker int) error {
		if err := exec1(ctx, ours.dsn(), fmt.Sprintf("INSERT INTO marker VALUES (%d)", marker)); err != nil {
			return err
		}
		err := await(ctx, time.Hour, "the follower", func() error {
			return exec1(ctx, ours.dsns["r2"], fmt.Sprintf("DO $$ BEGIN ASSERT EXISTS (SELECT FROM marker WHERE n = %d); END $$", marker))
		})
		return errors.Join(err, now(ctx, "--log-only"))
	}
	r.progress("  loading %d MB", r.scale*15)
	if err := r.fill(ctx, ours.dsn()); err != nil {
		return err
	}
	if err := errors.Join(quiet(2), exec1(ctx, ours.dsns["r2"], "VACUUM ANALYZE"), exec1(ctx, ours.dsns["r2"], "CHECKPOINT"), exec1(ctx, ours.dsn(), "CHECKPOINT")); err != nil {
		return err
	}
	var pids []int
	for _, region := range status.Regions {
		pids = append(pids, region.SidecarPID)
	}
	r.progress("  images")
	memory := watchMemory(residentField, pids...)
	defer func() { a.sidecarMiB = memory() }()
	// An image of a busy region takes minutes, in which the machine's speed drifts. It ends with its command.
	begin := func() error {
		brief, cancel := context.WithTimeout(ctx, 4*time.Second)
		defer cancel()
		if err := now(brief); brief.Err() == nil {
			return err
		}
		return ctx.Err()
	}
	err = errors.Join(r.latencies(ctx, ours.dsn(), &a.backupCosts, begin), quiet(3))
	if err == nil {
		a.backup, err = timed(func() error { return now(ctx) })
	}
	if err != nil {
		return err
	}
	archive, err := a.source.Open(ctx)
	if err != nil {
		return err
	}
	images, _, err := archive.Images(ctx)
	if err != nil || len(images) == 0 {
		return errors.Join(err, errors.New("no image is listed"))
	}
	a.image, a.backupBytes = images[len(images)-1].ID, images[len(images)-1].Bytes
	log := filepath.Join(a.source.From, archive.ClusterID(), "log")
	before, err := bytesUnder(log)
	if err = errors.Join(err, write(ctx, ours.dsn(), r.backlog(), 1), now(ctx, "--log-only")); err != nil {
		return err
	}
	after, err := bytesUnder(log)
	a.logBytes = after - before
	return err
}

// restore measures quorate restore and pg_restore in the same server.
func (r *backupRun) restore(ctx context.Context, a *archived) (err error) {
	q := &quorumCommit{spawn: newChildren()}
	defer func() {
		q.stop()
		err = errors.Join(err, os.RemoveAll(filepath.Join(r.dir, "spare")))
	}()
	if err := r.startAlone(ctx, q, "spare", nil); err != nil {
		return err
	}
	dsn, dump := q.primary.DSN(benchDatabase), filepath.Join(r.dir, "dump")
	drop := func() error {
		return errors.Join(exec1(ctx, q.primary.DSN("postgres"), "DROP DATABASE "+benchDatabase), exec1(ctx, q.primary.DSN("postgres"), "CHECKPOINT"))
	}
	r.progress("  restores")
	if a.restore, _, err = r.restoreOnce(ctx, a, dsn); err != nil {
		return err
	}
	if err := errors.Join(r.runProgram(ctx, "pg_dump", "-Fd", "-j", backupJobs, "-f", dump, dsn), drop(), exec1(ctx, q.primary.DSN("postgres"), "CREATE DATABASE "+benchDatabase)); err != nil {
		return err
	}
	a.pgRestore, err = timed(func() error { return r.runProgram(ctx, "pg_restore", "-j", backupJobs, "-d", dsn, dump) })
	if err = errors.Join(err, drop()); err != nil {
		return err
	}
	if a.restoreLog, a.replay, err = r.restoreOnce(ctx, a, dsn, "--latest"); err != nil {
		return err
	}
	if err := errors.Join(r.hasBacklog(ctx, dsn), drop()); err != nil {
		return err
	}
	a.restoreTable, _, err = r.restoreOnce(ctx, a, dsn, "--latest", "--table", "pgbench_tellers")
	return err
}

// restoreOnce returns how long a restore takes, and how much of that is for the log: to check it
// before the image is loaded, and to replay it.
func (r *backupRun) restoreOnce(ctx context.Context, a *archived, dsn string, flags ...string) (whole, log time.Duration, _ error) {
	cmd := exec.CommandContext(ctx, filepath.Join(r.bin, "quorate"), slices.Concat([]string{
		"restore", "--from", a.source.From, "--identity", a.source.IdentityFile, "--ca", a.source.CAFile, "--into", dsn, "--image", a.image, "--jobs", backupJobs, "--bin-dir", r.pgBin,
	}, flags)...)
	stderr, err := cmd.StderrPipe()
	began := time.Now()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return 0, 0, err
	}
	memory := watchMemory(peakField, cmd.Process.Pid)
	var said strings.Builder
	var checked, loaded time.Time
	for lines := bufio.NewScanner(stderr); lines.Scan(); said.WriteString(lines.Text() + "\n") {
		if checked.IsZero() {
			checked = time.Now()
		}
		if loaded.IsZero() && strings.HasPrefix(lines.Text(), "log: ") {
			loaded = time.Now()
		}
	}
	a.restoreMiB = max(a.restoreMiB, memory())
	if err := cmd.Wait(); err != nil {
		return 0, 0, fmt.Errorf("quorate restore %v: %w\n%s", flags, err, said.String())
	}
	return time.Since(began), checked.Sub(began) + time.Since(loaded), nil
}

// subscribe returns how long a subscriber of native logical replication takes for the backlog.
func (r *backupRun) subscribe(ctx context.Context) (time.Duration, error) {
	r.progress("  logical replication")
	s, err := startSubscription(ctx, filepath.Join(r.dir, "logical"), r.pgBin)
	if err != nil {
		return 0, err
	}
	defer s.stop()
	publisher, subscriber := s.publisher.DSN(benchDatabase), s.subscriber.DSN(benchDatabase)
	for _, dsn := range []string{publisher, subscriber} {
		if err := errors.Join(r.fill(ctx, dsn), exec1(ctx, dsn, "CHECKPOINT")); err != nil {
			return 0, err
		}
	}
	// Only now are the tables subscribed to, without their rows, after all that has filled them.
	if err := s.passed(ctx); err != nil {
		return 0, err
	}
	if err := s.refresh(ctx); err != nil {
		return 0, err
	}
	return s.drain(ctx, r.backlog(), 1)
}

// passed returns when the subscriber has confirmed all that the publisher has written.
func (s *subscription) passed(ctx context.Context) error {
	conn, err := pgx.Connect(ctx, s.publisher.DSN(benchDatabase))
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	var end string
	if err := conn.QueryRow(ctx, "SELECT pg_current_wal_lsn()::text").Scan(&end); err != nil {
		return err
	}
	return await(ctx, time.Hour, "the subscriber", func() error {
		return conn.QueryRow(ctx, "SELECT FROM pg_replication_slots WHERE confirmed_flush_lsn >= $1::text::pg_lsn", end).Scan()
	})
}
