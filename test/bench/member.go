package main

import (
	"context"
	"errors"
	"net"
	"net/url"
	"path/filepath"
	"strings"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/relay"
)

// nearMember is the gateway member whose clients are measured: of all places it is nearest to the leader.
const nearMember = "r2"

// member measures gateway members: what their clients get, and what they cost the others.
func (b *bench) member(ctx context.Context) error {
	return errors.Join(b.throughMember(ctx), b.besideMembers(ctx))
}

// startWithMembers starts three voting regions with delays, and gateway members among or after them.
func (b *bench) startWithMembers(ctx context.Context, name string, members ...string) (*quorateCluster, error) {
	b.progress("member: starting quorate with %d gateway members", len(members))
	regions, wan := 3+len(members), sandbox.WANGlobal
	return b.startQuorateAs(ctx, sandbox.Options{Dir: filepath.Join(b.dir, name), Regions: &regions, WAN: &wan, Gateways: members})
}

func (b *bench) throughMember(ctx context.Context) error {
	if err := needBouncer(); err != nil {
		return err
	}
	c, err := b.startWithMembers(ctx, "member", nearMember)
	if err != nil {
		return err
	}
	defer c.stop()
	member, err := c.gatewayIn(nearMember, "gateway", withoutTLS)
	if err != nil {
		return err
	}
	if err := errors.Join(exec1(ctx, c.dsn(), keptTable), b.initTPCB(ctx, c.dsn(), 8), c.vacuum(ctx), c.decoded(ctx)); err != nil {
		return err
	}
	if err := b.memberBesideBouncer(ctx, c, member); err != nil {
		return err
	}
	return b.memberOutlivesLeader(ctx, c, member)
}

// memberBesideBouncer runs TPC-B through the member, and through a PgBouncer in the same place.
func (b *bench) memberBesideBouncer(ctx context.Context, c *quorateCluster, member string) error {
	server, errServer := url.Parse(c.dsn())
	client, errClient := url.Parse(member)
	if err := errors.Join(errServer, errClient); err != nil {
		return err
	}
	wire, err := relay.Listen("127.0.0.1:0", server.Host, relay.NewWire(sandbox.RoundTrip(sandbox.WANGlobal, 0, 1)/2))
	if err != nil {
		return err
	}
	defer wire.Close()
	host, port, err := net.SplitHostPort(wire.Addr())
	if err != nil {
		return err
	}
	password, _ := client.User.Password()
	p, err := startBouncer(ctx, filepath.Join(c.dir, "pgbouncer"), host, port, client.User, password, "pool_mode = session")
	if err != nil {
		return err
	}
	defer p.stop()
	// Whole runs take turns, because stopped clients would keep their locks. A transaction has seven round trips.
	dsns := [2]string{member, p.dsn(client.User)}
	var rates [2][]float64
	for range b.loadRounds {
		for _, i := range []int{0, 1, 1, 0} {
			r, err := b.pgbenchAfter(ctx, dsns[i], tpcb, 8, 2, b.loadSeconds)
			if err != nil {
				return err
			}
			rates[i] = append(rates[i], r.perSecond)
		}
	}
	b.report.add(figure{name: "member_tpcb_8", quorate: median(rates[0]), peer: median(rates[1]), target: ">=0.9", unit: "tps", peerIs: "PgBouncer in the member's place"})
	return nil
}

// memberOutlivesLeader kills the leading region under clients of the member, and then under clients of its own gateway.
func (b *bench) memberOutlivesLeader(ctx context.Context, c *quorateCluster, member string) error {
	own, err := c.gatewayIn(first, "gateway", alwaysKept)
	if err != nil {
		return err
	}
	member = strings.Replace(member, withoutTLS, alwaysKept, 1)
	var aborted [2]float64
	for i, dsn := range []string{member, own} {
		s := &survival{}
		if err := errors.Join(exec1(ctx, c.dsn(), "TRUNCATE bench_kept"), b.killUnderClients(ctx, keeping{c, dsn}, s), c.restartFirst(ctx)); err != nil {
			return err
		}
		if err := s.wrongRows(); err != nil {
			return err
		}
		aborted[i] = s.abortedPerKill()
	}
	b.report.add(figure{name: "member_aborted_clients", quorate: aborted[0], peer: aborted[1], target: "<=0", unit: "clients/kill", peerIs: "clients of the killed region's own gateway"})
	return nil
}

// besideMembers lets a cluster with two gateway members take turns with one that has none.
func (b *bench) besideMembers(ctx context.Context) error {
	var clusters []contender
	for i, members := range [][]string{{"r4", "r5"}, nil} {
		c, err := b.startWithMembers(ctx, []string{"member-two", "member-none"}[i], members...)
		if err != nil {
			return err
		}
		defer c.stop()
		if err := exec1(ctx, c.dsn(), insertTable); err != nil {
			return err
		}
		clusters = append(clusters, c)
	}
	commits, err := b.turns(ctx, clusters, insert, 1, b.latencyTurns)
	if err != nil {
		return err
	}
	b.report.add(figure{name: "member_commit_p50", quorate: commits[0].p(0.5), peer: commits[1].p(0.5), target: "<=1.02", unit: "ms", peerIs: "Quorate without gateway members"})
	return nil
}
