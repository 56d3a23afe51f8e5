package main

import (
	"context"
	"errors"
	"fmt"

	"quorate/test/packets"
)

const (
	tailRate = 100 // commits a second
	// tailSessions get a commit each about every 300 ms, so that a commit finds its session free.
	tailSessions = 32
)

// tail measures the slow commits at a light load between distant regions, through the gateway and beside PgBouncer before
// quorum commit. The algorithms of congestion control follow each other, because their regions would compete for the processors.
func (b *bench) tail(ctx context.Context) error {
	return b.underEachAlgorithm(ctx, b.tailUnder)
}

func (b *bench) tailUnder(ctx context.Context, algorithm string) error {
	pair, err := b.startLinkedPair(ctx, "tail", algorithm, (*packets.Network).SpreadThree)
	if err != nil {
		return err
	}
	defer pair.stop()
	if err := pair.peer.encrypt(ctx); err != nil {
		return err
	}
	gateway, errGateway := pair.ours.gatewayIn(first, "gateway", plainText)
	bouncer, errBouncer := pair.peer.behindBouncer(ctx)
	if err := errors.Join(errGateway, errBouncer); err != nil {
		return err
	}
	both := [2]contender{viaGateway{pair.ours, gateway}, bouncer}
	for _, c := range both {
		if err := errors.Join(exec1(ctx, c.dsn(), serialTable), c.settle(ctx)); err != nil {
			return err
		}
	}
	var turns [2]pacedTurns
	for range b.pacedTurns.rounds {
		for i, c := range both {
			turn, err := b.paced(ctx, c.dsn(), serial, tailSessions, tailRate, b.pacedTurns.warmUp, b.pacedTurns.turn)
			if err = errors.Join(err, c.settle(ctx)); err != nil {
				return err
			}
			b.progress("  tail, %s, %s: %s; load average %s", algorithm, c.name(), turn, loadAverage())
			turns[i] = append(turns[i], turn)
		}
	}
	for _, p := range []struct {
		percent int
		target  string
	}{{50, ""}, {90, ""}, {99, "<=1.15"}} {
		share := float64(p.percent) / 100
		b.report.add(figure{name: fmt.Sprintf("tail_%s_p%d", algorithm, p.percent), quorate: turns[0].p(share), peer: turns[1].p(share),
			target: p.target, unit: "ms", peerIs: bouncer.is()})
	}
	b.report.note("tail, %s: medians of %d turns of %v", algorithm, b.pacedTurns.rounds, b.pacedTurns.turn)
	return nil
}
