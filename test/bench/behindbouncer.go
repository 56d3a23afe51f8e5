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
			return behindBouncer{}, fmt.Errorf("start PgBouncer: %w", cmp.Or(needBouncer(), err))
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

// threeWays are the results of Quorate's gateway, and of its peer with and without PgBouncer.
type threeWays struct {
	peer                     behindBouncer
	gateway, bouncer, direct result
}

// turnsOfThree lets Quorate's gateway take turns with its peer, behind PgBouncer and without it.
func (b *bench) turnsOfThree(ctx context.Context, gateway contender, peer behindBouncer, workload string, clients int, s schedule) (threeWays, error) {
	groups := [][]contender{{gateway, peer, peer.quorumCommit}}
	if workload != serial && workload != insert {
		// Clients keep their locks and their transactions between turns, which would hold up the other clients of the same server.
		groups = [][]contender{{gateway, peer}, {peer.quorumCommit}}
	}
	var all []result
	for _, group := range groups {
		results, err := b.turns(ctx, group, workload, clients, s)
		if err != nil {
			return threeWays{}, err
		}
		all = append(all, results...)
	}
	return threeWays{peer, all[0], all[1], all[2]}, nil
}

// figures returns a figure beside the direct peer, and the same beside PgBouncer.
func (t threeWays) figures(name, target, unit string, value func(result) float64) []figure {
	ours := value(t.gateway)
	return []figure{
		{name: name, quorate: ours, peer: value(t.direct), target: target, unit: unit, peerIs: t.peer.quorumCommit.is()},
		{name: name + bouncerSuffix, quorate: ours, peer: value(t.bouncer), target: target, unit: unit, peerIs: t.peer.is()},
	}
}

// rates is figures for a rate.
func (t threeWays) rates(name, target, unit string) []figure {
	bouncer := t.gateway.beside(t.bouncer, name+bouncerSuffix, target, t.peer.is())
	direct := t.gateway.beside(t.direct, name, target, t.peer.quorumCommit.is())
	direct.unit, bouncer.unit = unit, unit
	return []figure{direct, bouncer}
}

// note puts what each contender did into a report.
func (t threeWays) note(r *report, what string) {
	r.note("%s, gateway: %s", what, t.gateway)
	r.note("%s, %s: %s; %s", what, t.peer.name(), t.bouncer, t.gateway.spread(t.bouncer))
	r.note("%s, %s: %s; %s", what, t.peer.quorumCommit.name(), t.direct, t.gateway.spread(t.direct))
}
