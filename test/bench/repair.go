package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/postgres"
)

// These rows diverge: half of them are new, half are updated. The region that leads
// afterwards changes some of the same rows.
const (
	divergentRows         = 10_000
	divergentTransactions = 10
	rowBytes              = 1050 // of the table and its indexes
)

const accounts = "CREATE TABLE account (id bigint PRIMARY KEY, email text UNIQUE, balance bigint, filler text)"

// repair measures how long a region that was cut off with divergent transactions and
// crashed takes to follow again: from its start until it has the same content as the
// others and accepts clients. In the same turns, it measures a plain pair of servers of
// the same size that diverged by as much: with pg_rewind, and with a new base backup.
func (b *bench) repair(ctx context.Context) error {
	b.progress("repair: starting quorate and a pair of plain servers")
	c, err := b.startQuorate(ctx, filepath.Join(b.dir, "repair", "quorate"), sandbox.WANGlobal, replicas)
	if err != nil {
		return err
	}
	defer c.stop()
	pair, err := b.startPair(ctx, filepath.Join(b.dir, "repair", "peer"))
	if err != nil {
		return err
	}
	defer pair.stop()
	for _, dsn := range []string{c.dsn(), pair.leader.DSN(benchDatabase)} {
		if err := exec1(ctx, dsn, accounts); err != nil {
			return err
		}
	}
	rows := 0
	var sizes []float64
	for _, megabytes := range b.repairMegabytes {
		b.progress("  filling both to %d MB", megabytes)
		if err := c.leadFirst(ctx); err != nil {
			return err
		}
		for want := megabytes * 1_000_000 / rowBytes / divergentRows * divergentRows; rows < want; {
			next := min(rows+50_000, want)
			for _, dsn := range []string{c.dsn(), pair.leader.DSN(benchDatabase)} {
				if err := exec1(ctx, dsn, fmt.Sprintf("INSERT INTO account SELECT i, 'holder' || i || '@example.org', i, repeat('x', 900) FROM generate_series(%d, %d) i", rows+1, next)); err != nil {
					return err
				}
			}
			rows = next
		}
		if err := errors.Join(c.settle(ctx), pair.settle(ctx)); err != nil {
			return err
		}
		for _, dsn := range append([]string{pair.leader.DSN(benchDatabase), pair.other.DSN(benchDatabase)}, c.allDSNs()...) {
			if err := exec1(ctx, dsn, "CHECKPOINT"); err != nil { // or a crash has all of it read again
				return err
			}
		}
		var ours, rewound, copied []float64
		for range b.repairRounds {
			took, err := b.repairOurs(ctx, c, rows)
			if err != nil {
				return err
			}
			ours = append(ours, took.Seconds())
			if took, err = pair.rewind(ctx, rows); err != nil {
				return err
			}
			rewound = append(rewound, took.Seconds())
			if took, err = pair.copyAnew(ctx); err != nil {
				return err
			}
			copied = append(copied, took.Seconds())
			b.progress("  %d MB: repaired in %.2f s, pg_rewind %.2f s, a new copy %.2f s", megabytes, ours[len(ours)-1], rewound[len(rewound)-1], copied[len(copied)-1])
		}
		name := fmt.Sprintf("repair_%dMB", megabytes)
		b.report.add(figure{name: name, quorate: median(ours), peer: median(rewound), unit: "s", peerIs: "pg_rewind of a plain server"})
		b.report.add(figure{name: name + "_copy", quorate: median(ours), peer: median(copied), target: "<=1", unit: "s", peerIs: "a new pg_basebackup of a plain server"})
		sizes = append(sizes, median(ours))
	}
	if n := len(sizes); n > 1 {
		b.report.add(figure{name: "repair_by_size", quorate: sizes[n-1], peer: sizes[0], target: "<=1.25", unit: "s", peerIs: "the same rows in the smaller database"})
	}
	return nil
}

func (c *quorateCluster) allDSNs() (all []string) {
	for _, name := range c.names {
		all = append(all, c.dsns[name])
	}
	return all
}

// repairOurs lets the leader diverge while it is cut off, kills it, and returns the
// time from its start until it follows and accepts clients.
func (b *bench) repairOurs(ctx context.Context, c *quorateCluster, rows int) (time.Duration, error) {
	if err := errors.Join(c.leadFirst(ctx), c.settle(ctx)); err != nil {
		return 0, err
	}
	if err := c.Partition(ctx, first); err != nil {
		return 0, err
	}
	var waiting sync.WaitGroup
	defer waiting.Wait() // for what ends with the server
	for i := range divergentTransactions {
		waiting.Go(func() { exec1(ctx, c.dsn(), divergent(rows, i)) })
	}
	if err := allWaiting(ctx, c.dsn()); err != nil {
		return 0, err
	}
	leader := ""
	if err := await(ctx, time.Minute, "another region to lead", func() error {
		if leader = c.leader(ctx); leader == "" || leader == first {
			return errors.New("none does")
		}
		return nil
	}); err != nil {
		return 0, err
	}
	if err := exec1(ctx, c.dsns[leader], changeSome(rows)); err != nil {
		return 0, err
	}
	if err := errors.Join(c.Kill(ctx, first, sandbox.Both), c.Heal(ctx)); err != nil {
		return 0, err
	}
	begun := time.Now()
	if err := c.StartRegion(ctx, first); err != nil {
		return 0, err
	}
	if err := c.settle(ctx); err != nil {
		return 0, err
	}
	took := time.Since(begun)
	b.progress("  %s said: %s", first, c.lastSaid(ctx, first, `"msg":"repaired"`))
	want, err := holds(ctx, c.dsns[leader])
	if err != nil {
		return 0, err
	}
	got, err := holds(ctx, c.dsn())
	if err == nil && got != want {
		err = fmt.Errorf("the repaired region holds %s, %s holds %s", got, leader, want)
	}
	return took, err
}

// lastSaid returns the last line of a sidecar's log that holds a text.
func (c *quorateCluster) lastSaid(ctx context.Context, region, text string) string {
	last := "nothing"
	for _, r := range c.Status(ctx).Regions {
		if r.Region != region {
			continue
		}
		log, err := os.ReadFile(filepath.Join(r.LogDir, "quorate.log"))
		if err != nil {
			return err.Error()
		}
		for line := range strings.Lines(string(log)) {
			if strings.Contains(line, text) {
				last = strings.TrimSpace(line)
			}
		}
	}
	return last
}

// divergent returns the i-th divergent transaction, which updates rows all over the
// table and adds others at its end.
func divergent(rows, i int) string {
	const each = divergentRows / 2 / divergentTransactions
	return fmt.Sprintf(`WITH updated AS (UPDATE account SET balance = balance - 1 WHERE id IN (SELECT n * %d FROM generate_series(%d, %d) n))
		INSERT INTO account SELECT %d + n, 'new' || n, 0, repeat('y', 900) FROM generate_series(%[2]d, %[3]d) n`,
		rows*2/divergentRows, i*each+1, (i+1)*each, rows)
}

// changeSome changes some of the same rows as the next leader would.
func changeSome(rows int) string {
	return fmt.Sprintf("UPDATE account SET balance = balance + 1 WHERE id IN (SELECT n * %d FROM generate_series(1, 1000) n)", rows/1000)
}

// allWaiting returns when all divergent transactions wait in COMMIT.
func allWaiting(ctx context.Context, dsn string) error {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer closeNow(conn)
	return await(ctx, time.Minute, "the divergent commits to wait", func() error {
		var n int
		err := conn.QueryRow(ctx, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'WITH updated%'").Scan(&n)
		if err == nil && n != divergentTransactions {
			err = fmt.Errorf("%d of %d do", n, divergentTransactions)
		}
		return err
	})
}

// holds returns a short summary of the table's content.
func holds(ctx context.Context, dsn string) (is string, err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return "", err
	}
	defer closeNow(conn)
	err = conn.QueryRow(ctx, "SELECT format('%s rows, balance %s', count(*), sum(balance)) FROM account").Scan(&is)
	return is, err
}

// plainPair is a server and its standby, as pg_rewind needs them.
type plainPair struct {
	leader, other *postgres.Server
	spare         string // directory of the next copy
	spawn         *children
}

func (b *bench) startPair(ctx context.Context, dir string) (_ *plainPair, err error) {
	p := &plainPair{spawn: newChildren(), spare: filepath.Join(dir, "p3")}
	defer func() {
		if err != nil {
			p.stop()
		}
	}()
	for i, s := range []**postgres.Server{&p.leader, &p.other} {
		port, err := ports.Free()
		if err != nil {
			return nil, err
		}
		*s = &postgres.Server{BinDir: b.pgBin, Dir: filepath.Join(dir, "p"+strconv.Itoa(i+1)), Port: port, Settings: serverSettings(), Spawn: p.spawn.start}
	}
	if err := p.leader.Init(ctx); err != nil {
		return nil, err
	}
	// In the file, for pg_rewind recovers a crashed server without our command line,
	// and needs the WAL that this would otherwise remove.
	if err := appendTo(filepath.Join(p.leader.DataDir(), "postgresql.conf"), "wal_log_hints = on\nwal_keep_size = 4GB\nmax_wal_size = 8GB\n"); err != nil {
		return nil, err
	}
	if _, err := p.leader.Start(ctx); err != nil {
		return nil, err
	}
	if err := exec1(ctx, p.leader.DSN("postgres"), "CREATE DATABASE "+benchDatabase); err != nil {
		return nil, err
	}
	if err := p.other.InitFrom(ctx, p.leader); err != nil {
		return nil, err
	}
	return p, p.follow(ctx)
}

// follow starts the other server as the leader's standby, and returns when it has
// caught up.
func (p *plainPair) follow(ctx context.Context) error {
	p.other.Settings["primary_conninfo"] = "host=127.0.0.1 port=" + strconv.Itoa(p.leader.Port) + " user=postgres"
	if _, err := p.other.Start(ctx); err != nil {
		return err
	}
	return p.settle(ctx)
}

func (p *plainPair) settle(ctx context.Context) error {
	leader, err := pgx.Connect(ctx, p.leader.DSN("postgres"))
	if err != nil {
		return err
	}
	defer closeNow(leader)
	return await(ctx, 3*time.Minute, "the standby to catch up", func() error {
		var behind bool
		err := leader.QueryRow(ctx, "SELECT coalesce(bool_or(replay_lsn < pg_current_wal_lsn()), true) FROM pg_stat_replication").Scan(&behind)
		if err == nil && behind {
			err = errors.New("it is behind")
		}
		return err
	})
}

// rewind lets the leader diverge from its standby, which is promoted, kills it, and
// returns how long pg_rewind and the start as a standby take.
func (p *plainPair) rewind(ctx context.Context, rows int) (time.Duration, error) {
	if err := p.settle(ctx); err != nil {
		return 0, err
	}
	// pg_rewind reads the time line from the control file, which a checkpoint writes.
	for _, sql := range []string{"SELECT pg_promote()", "CHECKPOINT", changeSome(rows)} {
		if err := exec1(ctx, p.other.DSN(benchDatabase), sql); err != nil {
			return 0, err
		}
	}
	for i := range divergentTransactions {
		if err := exec1(ctx, p.leader.DSN(benchDatabase), divergent(rows, i)); err != nil {
			return 0, err
		}
	}
	if err := p.leader.Kill(ctx); err != nil {
		return 0, err
	}
	p.leader, p.other = p.other, p.leader
	begun := time.Now()
	if err := p.other.Run(ctx, "pg_rewind", "--target-pgdata", p.other.DataDir(), "--source-server", p.leader.DSN("postgres")); err != nil {
		return 0, err
	}
	return p.joined(ctx, begun)
}

// copyAnew returns how long it takes to replace the standby by a new base backup.
func (p *plainPair) copyAnew(ctx context.Context) (time.Duration, error) {
	if err := p.other.Stop(ctx, syscall.SIGQUIT); err != nil {
		return 0, err
	}
	old := p.other.Dir
	fresh := *p.other
	fresh.Dir, p.spare = p.spare, old
	begun := time.Now()
	if err := fresh.InitFrom(ctx, p.leader); err != nil {
		return 0, err
	}
	p.other = &fresh
	took, err := p.joined(ctx, begun)
	return took, errors.Join(err, os.RemoveAll(old))
}

func (p *plainPair) joined(ctx context.Context, begun time.Time) (time.Duration, error) {
	if err := os.WriteFile(filepath.Join(p.other.DataDir(), "standby.signal"), nil, 0o644); err != nil {
		return 0, err
	}
	if err := p.follow(ctx); err != nil {
		return 0, err
	}
	took := time.Since(begun)
	want, err := holds(ctx, p.leader.DSN(benchDatabase))
	if err != nil {
		return 0, err
	}
	got, err := holds(ctx, p.other.DSN(benchDatabase))
	if err == nil && got != want {
		err = fmt.Errorf("the standby holds %s, its primary %s", got, want)
	}
	return took, err
}

// stop ends the servers; it may be called twice.
func (p *plainPair) stop() {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for _, s := range []*postgres.Server{p.leader, p.other} {
		if s == nil {
			continue
		}
		if err := s.Stop(ctx, syscall.SIGQUIT); err != nil {
			fmt.Fprintln(os.Stderr, "bench: stop postgres:", err)
		}
	}
	p.spawn.close()
}

func appendTo(file, text string) error {
	f, err := os.OpenFile(file, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(text)
	return errors.Join(err, f.Close())
}
