package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres"
	"quorate/deploy/sandbox/relay"
)

// promoting is PgBouncer before quorum commit. It lies beside the nearest standby, as Quorate's
// clients do, and that standby is promoted without any time to detect the failure.
type promoting struct {
	*quorumCommit
	bouncer *bouncer
	serving *postgres.Server
	user    *url.Userinfo
}

// Before version 1.21 PgBouncer has no prepared statements in transaction mode.
func (p *promoting) clients() (dsn, protocol string) { return p.bouncer.dsn(p.user), "extended" }
func (p *promoting) primary(context.Context) string  { return p.serving.DSN(benchDatabase) }

// fail has PgBouncer hold its clients until the standby takes writes. The new primary waits for no standby.
func (p *promoting) fail(ctx context.Context) error {
	if err := p.serving.Kill(ctx); err != nil {
		return err
	}
	p.serving = p.standbys[0]
	signal := p.bouncer.cmd.Process.Signal
	return errors.Join(
		signal(syscall.SIGUSR1), // PAUSE
		p.bouncer.configure("127.0.0.1", strconv.Itoa(p.serving.Port)),
		signal(syscall.SIGHUP), // RELOAD
		exec1(ctx, p.serving.DSN("postgres"), "SELECT pg_promote()"),
		signal(syscall.SIGUSR2)) // RESUME
}

// survivalOfBouncer has fewer kills than Quorate, because each needs new servers.
func (b *bench) survivalOfBouncer(ctx context.Context) (*survival, error) {
	if err := needBouncer(); err != nil {
		return nil, err
	}
	b.progress("kept: starting PgBouncer and quorum commit")
	s := &survival{}
	for i := range max(b.keptKills()/10, 1) {
		if err := b.killBehindBouncer(ctx, filepath.Join(b.dir, fmt.Sprint("kept-peer-", i)), s); err != nil {
			return nil, err
		}
	}
	return s, nil
}

func (b *bench) killBehindBouncer(ctx context.Context, dir string, s *survival) (err error) {
	defer func() {
		if err == nil {
			err = os.RemoveAll(dir)
		}
	}()
	q, err := startQuorumCommit(ctx, dir, b.pgBin, sandbox.WANGlobal, 0, replicas)
	if err != nil {
		return err
	}
	defer q.stop()
	if err := exec1(ctx, q.dsn(), keptTable); err != nil {
		return err
	}
	way, err := relay.Listen("127.0.0.1:0", "127.0.0.1:"+strconv.Itoa(q.primary.Port), relay.NewWire(sandbox.RoundTrip(sandbox.WANGlobal, 0, 1)/2))
	if err != nil {
		return err
	}
	defer way.Close()
	host, port, err := net.SplitHostPort(way.Addr())
	if err != nil {
		return err
	}
	const password = "postgres"
	p := &promoting{quorumCommit: q, serving: q.primary, user: url.UserPassword("postgres", password)}
	if p.bouncer, err = startBouncer(ctx, filepath.Join(dir, "pgbouncer"), host, port, p.user, password, "pool_mode = transaction\nserver_login_retry = 0"); err != nil {
		return err
	}
	defer p.bouncer.stop()
	return b.killUnderClients(ctx, p, s)
}
