package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"quorate/deploy/sandbox"
	"quorate/test/packets"
)

var congestion = flag.String("network-congestion", "", "parts network and tail: only this algorithm of congestion control")

// underEachAlgorithm measures under the algorithms of congestion control that the run asks for.
func (b *bench) underEachAlgorithm(ctx context.Context, measure func(ctx context.Context, algorithm string) error) error {
	algorithms := []string{"bbr", "cubic"}
	switch {
	case *congestion != "":
		algorithms = []string{*congestion}
	case b.short:
		algorithms = algorithms[:1]
	}
	for _, algorithm := range algorithms {
		if err := measure(ctx, algorithm); err != nil {
			return fmt.Errorf("%s: %w", algorithm, err)
		}
	}
	return nil
}

// linkedPair is Quorate and quorum commit. Each has three regions, whose packets cross a network of their own.
type linkedPair struct {
	ours     *quorateCluster
	peer     *quorumCommit
	networks []*packets.Network // Quorate's, and the peer's
}

// startLinkedPair starts both contenders with one algorithm of congestion control. The delays are there before the first
// connection, because the kernel and the sidecar both remember their shortest round trip.
func (b *bench) startLinkedPair(ctx context.Context, part, algorithm string, spread func(*packets.Network)) (_ *linkedPair, err error) {
	p := &linkedPair{}
	defer func() {
		if err != nil {
			p.stop()
		}
	}()
	// A sidecar chooses BBR and sets it again from time to time, so it has another algorithm only on a route that forbids the choice.
	route := algorithm
	if algorithm != "bbr" {
		route = "lock " + algorithm
	}
	for range 2 {
		network, err := packets.New(1, route)
		if err != nil {
			return nil, err
		}
		spread(network)
		p.networks = append(p.networks, network)
	}
	dir := filepath.Join(b.dir, part+"-"+algorithm)
	b.progress("%s, %s: starting quorate", part, algorithm)
	o := quorateOptions(dir, sandbox.WANNone, 3)
	o.Settings["peer_compression"] = "on" // as between machines
	p.ours, err = b.startQuorateAfter(ctx, o, func() error {
		d, err := sandbox.Load(dir)
		if err != nil {
			return err
		}
		return p.networks[0].Join(d)
	})
	if err != nil {
		return nil, fmt.Errorf("start quorate: %w", err)
	}
	b.progress("%s, %s: starting the peer", part, algorithm)
	if p.peer, err = startQuorumCommit(ctx, dir, b.pgBin, sandbox.WANNone, 0, 3); err != nil {
		return nil, fmt.Errorf("start the peer: %w", err)
	}
	return p, errors.Join(p.peer.join(ctx, p.networks[1]), p.ours.leadFirst(ctx))
}

func (p *linkedPair) stop() {
	if p.peer != nil {
		p.peer.stop()
	}
	if p.ours != nil {
		p.ours.stop()
	}
	for _, network := range slices.Backward(p.networks) {
		if err := network.Close(); err != nil {
			fmt.Fprintln(os.Stderr, "bench: close a network:", err)
		}
	}
}

// join has the standbys connect through a network instead of their relays, and compresses their pages.
func (q *quorumCommit) join(ctx context.Context, network *packets.Network) error {
	file := filepath.Join(q.primary.DataDir(), "pg_hba.conf")
	rules, err := os.ReadFile(file)
	if err == nil { // the network gives each standby another address of loopback
		err = os.WriteFile(file, append(rules, "\nhost replication all 127.0.0.0/8 trust\n"...), 0o600)
	}
	if err = errors.Join(err, exec1(ctx, q.dsn(), "ALTER SYSTEM SET wal_compression = on"), exec1(ctx, q.dsn(), "SELECT pg_reload_conf()")); err != nil {
		return err
	}
	for i, r := range q.relays {
		if err := network.Route("r"+strconv.Itoa(i+2), first, int(netip.MustParseAddrPort(r.Addr()).Port()), q.primary.Port); err != nil {
			return err
		}
		r.Reset()
	}
	return q.awaitQuorum(ctx, len(q.relays))
}
