package main

import (
	"context"
	"fmt"
	"path/filepath"

	"quorate/deploy/sandbox"
)

// manySequences is how many the larger database has; the other has ten.
const manySequences = 10_000

// sequences measures how much many unused sequences add to the cost of a commit. It
// runs two clusters of three regions side by side, in turns.
func (b *bench) sequences(ctx context.Context) error {
	var both []contender
	for _, count := range []int{manySequences, 10} {
		c, err := b.startQuorate(ctx, filepath.Join(b.dir, fmt.Sprintf("sequences%d", count)), sandbox.WANNone, 3)
		if err != nil {
			return fmt.Errorf("start quorate: %w", err)
		}
		defer c.stop()
		b.progress("sequences: making %d", count)
		if err := exec1(ctx, c.dsn(), insertTable); err != nil {
			return err
		}
		// A thousand at a time, as the locks of one transaction are limited.
		for from := 0; from < count; from += 1000 {
			err := exec1(ctx, c.dsn(), fmt.Sprintf(`DO $$ BEGIN FOR i IN %d..%d LOOP
				EXECUTE 'CREATE SEQUENCE many' || i; PERFORM nextval('many' || i); END LOOP; END $$`, from, min(from+1000, count)-1))
			if err != nil {
				return err
			}
		}
		both = append(both, c)
	}
	results, err := b.turns(ctx, both, insert, 1, b.latencyTurns)
	if err != nil {
		return err
	}
	for name, p := range map[string]float64{"p50": 0.5, "p99": 0.99} {
		f := figure{name: "commit_sequences_" + name, unit: "ms", peerIs: "Quorate with 10 sequences, not 10 000",
			quorate: results[0].p(p), peer: results[1].p(p)}
		if name == "p50" {
			f.target = "<=1.05"
		}
		b.report.add(f)
	}
	return nil
}
