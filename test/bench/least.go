package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/ports"
	"quorate/deploy/sandbox/relay"
)

// leastLog does the least that a log of SQL changes has to do: it reads them from the
// leader's server, has them on three of five disks before COMMIT returns, and applies them in
// the four other servers. It elects nobody, checks and encrypts nothing, survives no
// failure, and knows only the table of insert.sql.
type leastLog struct {
	*quorumCommit
	leader    *os.Process
	followers []*os.Process
	// watched: each follower also reads what its own server writes. Without that, nobody would
	// notice writes past the fence, and the region could not take over at once.
	watched bool
}

func (l *leastLog) name() string {
	if l.watched {
		return "watched"
	}
	return "least"
}

func (*leastLog) is() string { return "the least that a log of SQL changes does" }

// startLeastLog creates and starts the servers and, beside each, a process for the log. The
// leader's process reaches the others through relays. follower is what those do.
func startLeastLog(ctx context.Context, dir, pgBin, wan string, replicas int, follower string) (_ *leastLog, err error) {
	l := &leastLog{quorumCommit: &quorumCommit{spawn: newChildren()}, watched: follower == leastWatcher}
	defer func() {
		if err != nil {
			l.stop()
		}
	}()
	var followers []string
	for i := range replicas {
		name := fmt.Sprintf("m%d", i+1)
		s, err := l.logicalServer(ctx, dir, name, pgBin)
		if err != nil {
			return nil, err
		}
		if i == 0 {
			l.primary = s
			continue
		}
		l.standbys = append(l.standbys, s)
		port, err := ports.Free()
		if err != nil {
			return nil, err
		}
		address := "127.0.0.1:" + strconv.Itoa(port)
		if l.watched {
			if err := publishLeast(ctx, s.DSN(benchDatabase)); err != nil {
				return nil, err
			}
		}
		p, err := l.process(follower, filepath.Join(dir, name, "log"), s.DSN(benchDatabase), address)
		if err != nil {
			return nil, err
		}
		l.followers = append(l.followers, p)
		r, err := relay.Listen("127.0.0.1:0", address, relay.NewWire(sandbox.RoundTrip(wan, 0, i)/2))
		if err != nil {
			return nil, err
		}
		l.relays = append(l.relays, r)
		followers = append(followers, r.Addr())
	}
	if err := publishLeast(ctx, l.dsn()); err != nil {
		return nil, err
	}
	if l.leader, err = l.process(leastLeader, filepath.Join(dir, "m1", "log"), l.dsn(), strings.Join(followers, ",")); err != nil {
		return nil, err
	}
	return l, l.requireQuorum(ctx, []string{leastName})
}

// publishLeast has a server send what is written there.
func publishLeast(ctx context.Context, dsn string) error {
	if err := exec1(ctx, dsn, "CREATE PUBLICATION "+leastName+" FOR TABLE bench_insert"); err != nil {
		return err
	}
	return exec1(ctx, dsn, "SELECT pg_create_logical_replication_slot('"+leastName+"', 'pgoutput')")
}

// process starts this program as a part of the log: see runLeast.
func (l *leastLog) process(args ...string) (*os.Process, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(program, args...)
	cmd.Stderr = os.Stderr
	return cmd.Process, l.spawn.start(cmd)
}

// settle returns when the followers have applied all there is.
func (l *leastLog) settle(ctx context.Context) error {
	want, err := rowsOf(ctx, l.dsn())
	if err != nil {
		return err
	}
	return await(ctx, time.Minute, "the followers to catch up", func() error {
		for _, s := range l.standbys {
			n, err := rowsOf(ctx, s.DSN(benchDatabase))
			if err != nil {
				return err
			}
			if n < want { // it may have more: the leader hides rows whose COMMIT still waits
				return fmt.Errorf("one has %d of %d rows", n, want)
			}
		}
		return nil
	})
}

func rowsOf(ctx context.Context, dsn string) (n int, err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return 0, err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	err = conn.QueryRow(ctx, "SELECT count(*) FROM bench_insert").Scan(&n)
	return n, err
}

func (l *leastLog) processes(ctx context.Context) processes {
	p := l.quorumCommit.processes(ctx)
	p[leaderSidecar] = []int{l.leader.Pid}
	for _, f := range l.followers {
		p[followerSidecar] = append(p[followerSidecar], f.Pid)
	}
	return p
}

func (l *leastLog) stop() {
	for _, p := range append(l.followers, l.leader) {
		if p != nil {
			_ = p.Kill()
			_, _ = p.Wait()
		}
	}
	l.quorumCommit.stop()
}

// least measures how near to physical standbys a log of SQL changes comes on this machine if it
// does nothing else, in turns with Quorate.
func (b *bench) least(ctx context.Context) error {
	for _, wan := range []string{sandbox.WANGlobal, sandbox.WANNone} {
		if err := b.leastAt(ctx, places[wan], wan); err != nil {
			return fmt.Errorf("%s: %w", places[wan], err)
		}
	}
	return nil
}

func (b *bench) leastAt(ctx context.Context, place, wan string) error {
	dir := filepath.Join(b.dir, "least_"+place)
	_, ours, peer, err := b.startBoth(ctx, dir, place, wan, 0)
	if err != nil {
		return err
	}
	defer peer.stop()
	defer ours.stop()
	all := []contender{ours}
	for _, follower := range []string{leastWatcher, leastFollower} {
		log, err := startLeastLog(ctx, filepath.Join(dir, follower), b.pgBin, wan, replicas, follower)
		if err != nil {
			return fmt.Errorf("start the log: %w", err)
		}
		defer log.stop()
		all = append(all, log)
	}
	return b.scaling(ctx, place, append(all, peer))
}
