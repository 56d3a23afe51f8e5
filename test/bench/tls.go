package main

import (
	"context"
	"fmt"
	"path/filepath"

	"quorate/deploy/sandbox"
)

// tls measures what certificates and encryption on the sidecars' ports cost: latency with
// one client and throughput with 32, of two clusters of three regions, with and without, in
// turns.
func (b *bench) tls(ctx context.Context) error {
	var both []contender
	for _, on := range []bool{true, false} {
		regions, wan := 3, sandbox.WANGlobal
		c, err := b.startQuorateAs(ctx, sandbox.Options{Dir: filepath.Join(b.dir, fmt.Sprintf("tls-%v", on)), Regions: &regions, WAN: &wan, TLS: &on})
		if err != nil {
			return fmt.Errorf("start quorate: %w", err)
		}
		defer c.stop()
		if err := exec1(ctx, c.dsn(), insertTable); err != nil {
			return err
		}
		both = append(both, c)
	}
	const peerIs = "Quorate without TLS"
	results, err := b.turns(ctx, both, insert, 1, b.latencyTurns)
	if err != nil {
		return err
	}
	b.report.add(figure{name: "commit_tls_p50", quorate: results[0].p(0.5), peer: results[1].p(0.5), target: "<=1.02", unit: "ms", peerIs: peerIs})
	if results, err = b.turns(ctx, both, insert, 32, b.loadTurns); err != nil {
		return err
	}
	b.report.add(results[0].beside(results[1], "throughput_tls_32", ">=0.98", peerIs))
	return nil
}
