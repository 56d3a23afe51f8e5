package main

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"path/filepath"
	"strconv"
)

// bouncerSuffix ends the name of a figure whose peer has PgBouncer, if the same figure has a direct peer too.
const bouncerSuffix = "_pgbouncer"

var bouncerUser = url.UserPassword("postgres", "postgres")

// behindBouncer is quorum commit whose clients have a proxy too, as those of Quorate's gateway have.
type behindBouncer struct{ *quorumCommit }

// behindBouncer starts a PgBouncer beside the primary, once. Like the gateway, it gives each client a session of its own, in which
// prepared statements work, and reaches the server by its Unix socket. It ends with the servers.
func (q *quorumCommit) behindBouncer(ctx context.Context) (_ behindBouncer, err error) {
	if q.proxy == nil {
		password, _ := bouncerUser.Password()
		q.proxy, err = startBouncer(ctx, filepath.Join(filepath.Dir(q.primary.Dir), "pgbouncer"), cmp.Or(q.primary.SocketDir(), "127.0.0.1"),
			strconv.Itoa(q.primary.Port), bouncerUser, password, "pool_mode = session")
		if err != nil {
			return behindBouncer{}, fmt.Errorf("start PgBouncer (deploy/setup.sh pgbouncer installs it): %w", err)
		}
	}
	return behindBouncer{q}, nil
}

func (p behindBouncer) name() string { return "PgBouncer" }
func (p behindBouncer) is() string   { return "PgBouncer before " + p.quorumCommit.is() }
func (p behindBouncer) dsn() string  { return p.proxy.dsn(bouncerUser) }

func (p behindBouncer) processes(ctx context.Context) processes {
	all := p.quorumCommit.processes(ctx)
	all[leaderBouncer] = []int{p.proxy.cmd.Process.Pid}
	return all
}
