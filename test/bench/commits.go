package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"time"

	"quorate/deploy/sandbox"
)

// replicas is how many regions, and servers of the peer, there are.
const replicas = 5

// places name the delays in figures.
var places = map[string]string{sandbox.WANNone: "local", sandbox.WANGlobal: "wan"}

// commits measures the cost of a commit with one of the delays. Both contenders run
// side by side and work in turns.
func (b *bench) commits(ctx context.Context, wan string) error {
	place := places[wan]
	dir := filepath.Join(b.dir, place)
	limit, err := b.physicalLimit(ctx, wan)
	if err != nil {
		return err
	}
	both, ours, peer, err := b.startBoth(ctx, dir, place, wan, 0)
	if err != nil {
		return err
	}
	defer peer.stop()
	defer ours.stop()
	if err := b.idle(ctx, place, both); err != nil {
		return err
	}
	if err := b.asApplications(ctx, place, ours, peer); err != nil {
		return err
	}
	if wan == sandbox.WANGlobal {
		for _, workload := range []string{insert, tpcb} {
			if err := b.latency(ctx, place, both, workload, limit); err != nil {
				return err
			}
		}
	}
	if err := b.scaling(ctx, place, both); err != nil {
		return err
	}
	if wan == sandbox.WANGlobal {
		if err := b.traffic(ctx, both); err != nil {
			return err
		}
	}
	for _, clients := range b.clientsTPCB {
		if err := b.throughput(ctx, place, both, tpcb, clients); err != nil {
			return err
		}
	}
	if wan != sandbox.WANGlobal {
		return nil
	}
	if err := b.hot(ctx, ours, peer); err != nil {
		return err
	}
	// What follows is about Quorate alone.
	peer.stop()
	return b.failover(ctx, ours)
}

// asApplications measures the way that the README recommends: through the gateway, with a serial key and
// default settings. The figures of direct connections follow it.
func (b *bench) asApplications(ctx context.Context, place string, ours *quorateCluster, servers *quorumCommit) error {
	address, err := ours.gatewayIn(ours.leads, "gateway", plainText)
	if err != nil {
		return err
	}
	gateway := viaGateway{ours, address}
	peer, err := servers.behindBouncer(ctx)
	if err != nil {
		return err
	}
	if err := errors.Join(exec1(ctx, gateway.dsn(), serialTable), exec1(ctx, peer.dsn(), serialTable)); err != nil {
		return err
	}
	if place == places[sandbox.WANGlobal] {
		t, err := b.turnsOfThree(ctx, gateway, peer, serial, 1, b.latencyTurns)
		if err != nil {
			return err
		}
		name := fmt.Sprintf("commit_%s_%s", serial, place)
		b.reportLatency(name, "", t.gateway, t.direct, servers.is())
		b.reportLatency(name, bouncerSuffix, t.gateway, t.bouncer, peer.is())
	}
	for _, clients := range b.scalingClients {
		t, err := b.turnsOfThree(ctx, gateway, peer, serial, clients, b.loadTurns)
		if err != nil {
			return err
		}
		t.note(&b.report, fmt.Sprintf("%s, %s, %d clients", place, serial, clients))
		b.report.add(t.rates(throughputName(place, serial, clients), throughputTarget(place, serial, clients), "tps")...)
	}
	return nil
}

// startBoth starts the contenders, with empty tables. The region that leads is counted from 0.
func (b *bench) startBoth(ctx context.Context, dir, place, wan string, leads int) (both []contender, _ *quorateCluster, _ *quorumCommit, err error) {
	b.progress("%s: starting the peer", place)
	peer, err := startQuorumCommit(ctx, filepath.Join(dir, "peer"), b.pgBin, wan, leads, replicas)
	if err != nil {
		return nil, nil, nil, fmt.Errorf("start the peer: %w", err)
	}
	defer func() {
		if err != nil {
			peer.stop()
		}
	}()
	if err := peer.encrypt(ctx); err != nil {
		return nil, nil, nil, err
	}
	b.progress("%s: starting quorate", place)
	ours, err := b.startQuorate(ctx, filepath.Join(dir, "quorate"), wan, replicas)
	if err != nil {
		return nil, nil, nil, fmt.Errorf("start quorate: %w", err)
	}
	defer func() {
		if err != nil {
			ours.stop()
		}
	}()
	if leads > 0 {
		if err := ours.leadFrom(ctx, ours.names[leads]); err != nil {
			return nil, nil, nil, err
		}
	}
	both = []contender{ours, peer}
	for _, c := range both {
		b.progress("%s: tables of %s", place, c.name())
		if err := exec1(ctx, c.dsn(), insertTable); err != nil {
			return nil, nil, nil, err
		}
		if err := b.initTPCB(ctx, c.dsn(), b.scaleTPCB); err != nil {
			return nil, nil, nil, err
		}
		if err := exec1(ctx, c.dsn(), "CHECKPOINT"); err != nil {
			return nil, nil, nil, err
		}
	}
	return both, ours, peer, ours.vacuum(ctx)
}

// trafficAlone is traffic without the rest of commits.
func (b *bench) trafficAlone(ctx context.Context) error {
	both, ours, peer, err := b.startBoth(ctx, filepath.Join(b.dir, "traffic"), "wan", sandbox.WANGlobal, 0)
	if err != nil {
		return err
	}
	defer peer.stop()
	defer ours.stop()
	return b.traffic(ctx, both)
}

// distant measures throughput where the leader is far from the others: in New York, 80 ms
// from the region that completes the majority. Then most clients wait for the network at any
// time, so the same number of them asks less of the processors that all regions share here.
func (b *bench) distant(ctx context.Context) error {
	both, ours, peer, err := b.startBoth(ctx, filepath.Join(b.dir, "distant"), "distant", sandbox.WANGlobal, replicas-1)
	if err != nil {
		return err
	}
	defer peer.stop()
	defer ours.stop()
	return b.scaling(ctx, "distant", both)
}

const quorumCommitIs = "PostgreSQL, ANY 2 of 4 physical standbys"

// latency measures the commits of one client.
func (b *bench) latency(ctx context.Context, place string, both []contender, workload string, limit time.Duration) error {
	results, err := b.turns(ctx, both, workload, 1, b.latencyTurns)
	if err != nil {
		return err
	}
	name := fmt.Sprintf("commit_%s_%s", workload, place)
	b.reportLatency(name, "", results[0], results[1], quorumCommitIs)
	if workload == insert {
		b.report.add(figure{name: name + "_p50_limit", quorate: results[0].p(0.5), peer: millis(limit), unit: "ms", peerIs: "flush, measured round trip to the second nearest, flush"})
	}
	return nil
}

func (b *bench) reportLatency(name, suffix string, ours, peer result, peerIs string) {
	b.report.add(
		figure{name: name + "_p50" + suffix, quorate: ours.p(0.5), peer: peer.p(0.5), target: "<=1.05", unit: "ms", peerIs: peerIs},
		figure{name: name + "_p50_less_1ms" + suffix, quorate: ours.p(0.5) - 1, peer: peer.p(0.5), target: "<=1", unit: "ms", peerIs: peerIs + "; p50 less the 1 ms allowed"},
		figure{name: name + "_p99" + suffix, quorate: ours.p(0.99), peer: peer.p(0.99), target: "<=1.1", unit: "ms", peerIs: peerIs})
}

// traffic measures the bytes that a commit sends between regions, in all together.
func (b *bench) traffic(ctx context.Context, both []contender) error {
	for _, workload := range []string{insert, tpcb} {
		results, err := b.turns(ctx, both, workload, 8, b.trafficTurns)
		if err != nil {
			return err
		}
		each := func(r result) float64 { return float64(r.bytes) / float64(r.commits) }
		b.report.add(figure{name: "traffic_" + workload, quorate: each(results[0]), peer: each(results[1]), target: "<=1", unit: "bytes",
			peerIs: quorumCommitIs + "; bytes between regions a commit, with 8 clients"})
	}
	return nil
}

// scaling measures throughput with each number of clients.
func (b *bench) scaling(ctx context.Context, place string, both []contender) error {
	for _, clients := range b.scalingClients {
		if err := b.throughput(ctx, place, both, insert, clients); err != nil {
			return err
		}
	}
	return nil
}

// untargetedClients is the number of clients from which throughput is reported without a target:
// it then measures how many CPUs the regions share.
const untargetedClients = 32

// throughputTargets are by place.
var throughputTargets = map[string]string{"wan": ">=0.95", "distant": ">=0.95", "local": ">=0.7", "cores": ">=0.7", "logical": ">=1"}

// serialTargets are those of the workload serial without delays, by the number of clients.
var serialTargets = map[int]string{1: ">=0.65", 8: ">=0.55", 64: ">=0.4"}

func throughputName(place, workload string, clients int) string {
	return fmt.Sprintf("throughput_%s_%s_%d", workload, place, clients)
}

func throughputTarget(place, workload string, clients int) string {
	local := place == places[sandbox.WANNone]
	switch {
	case local && workload == serial:
		return serialTargets[clients]
	case local && workload == insert && clients == 1:
		return ">=0.8"
	case clients >= untargetedClients:
		return ""
	case place == "cores" && runtime.NumCPU() < replicas: // the followers' cores are the limit then, not the leader's
		return ""
	}
	return throughputTargets[place]
}

// throughput measures what several clients commit. The last contender is the peer, and the first
// has the place's target.
func (b *bench) throughput(ctx context.Context, place string, all []contender, workload string, clients int) error {
	results, err := b.turns(ctx, all, workload, clients, b.loadTurns)
	if err != nil {
		return err
	}
	last := len(all) - 1
	for i, r := range results {
		told := fmt.Sprintf("%s, %s, %d clients, %s: %s", place, workload, clients, all[i].name(), r)
		if i == last {
			b.report.note("%s", told)
			break
		}
		b.report.note("%s; %s", told, r.spread(results[last]))
		name, target := throughputName(place, workload, clients), throughputTarget(place, workload, clients)
		if i > 0 {
			name, target = name+"_"+all[i].name(), ""
		}
		b.report.add(r.beside(results[last], name, target, all[last].is()))
	}
	return nil
}
