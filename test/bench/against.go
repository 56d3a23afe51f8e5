package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"quorate/deploy/sandbox"
)

// variant is Quorate as it is compared with itself: another build, or this one in another environment.
type variant struct {
	bin string // empty: the programs measured
	env string // NAME=VALUE; empty: none
}

// is says what the variant is, for the table.
func (v variant) is() string {
	return strings.Join(strings.Fields("Quorate with "+v.env+" "+v.bin), " ")
}

// against measures what a change costs or gains: Quorate takes turns with a variant of itself.
func (b *bench) against(ctx context.Context) error {
	if b.variant == (variant{}) {
		return errors.New("give -against-bin or -against-env")
	}
	return errors.Join(
		b.besideVariant(ctx, "local", sandbox.WANNone, replicas, b.commitsAgainst),
		b.besideVariant(ctx, "wan", sandbox.WANGlobal, replicas, b.commitsAgainst),
		b.besideVariant(ctx, "visible", sandbox.WANNone, 3, b.visibleAgainst))
}

// besideVariant starts Quorate and its variant, and measures the figures whose names begin with name.
func (b *bench) besideVariant(ctx context.Context, name, wan string, regions int, measure func(context.Context, string, [2]*quorateCluster) error) error {
	var both [2]*quorateCluster
	for i, v := range []variant{{}, b.variant} {
		c, err := b.startVariant(ctx, v, quorateOptions(filepath.Join(b.dir, fmt.Sprintf("against-%s-%d", name, i)), wan, regions))
		if err != nil {
			return fmt.Errorf("start quorate: %w", err)
		}
		defer c.stop()
		if err := execAll(ctx, c.dsn(), insertTable, probeTable); err != nil {
			return err
		}
		both[i] = c
	}
	return measure(ctx, "against_"+name, both)
}

func (b *bench) commitsAgainst(ctx context.Context, name string, both [2]*quorateCluster) error {
	for _, clients := range b.scalingClients {
		results, err := b.turns(ctx, []contender{both[0], both[1]}, insert, clients, b.loadTurns)
		if err != nil {
			return err
		}
		b.report.add(results[0].beside(results[1], fmt.Sprintf("%s_%d", name, clients), "", b.variant.is()))
		if clients == 1 {
			b.report.add(figure{name: name + "_p50", quorate: results[0].p(0.5), peer: results[1].p(0.5), unit: "ms", peerIs: b.variant.is()})
		}
	}
	return nil
}

func (b *bench) visibleAgainst(ctx context.Context, name string, both [2]*quorateCluster) error {
	ways := [2]probePath{both[0].probePath(), both[1].probePath()}
	ways[1].is = b.variant.is()
	return b.visibleBeside(ctx, ways, name, "")
}

// againstRounds is how often each build applies a backlog. One round's rate varies by up to half.
const againstRounds = 5

// againstReplay measures how long a follower takes for a backlog, beside a follower of the variant.
func (b *bench) againstReplay(ctx context.Context) error {
	if b.variant == (variant{}) {
		return errors.New("give -against-bin or -against-env")
	}
	loads := []backlog{checkouts, singleInserts, tpcbRows}
	loads[2].weight = 4 // the writer becomes slow while a backlog keeps the old versions of ten branches
	var both [2]*quorateCluster
	for i, v := range []variant{{}, b.variant} {
		c, err := b.startVariant(ctx, v, backlogOptions(filepath.Join(b.dir, fmt.Sprint("against-replay-", i))))
		if err != nil {
			return fmt.Errorf("start quorate: %w", err)
		}
		defer c.stop()
		statements := []string{markerTable}
		for _, l := range loads {
			statements = slices.Concat(statements, l.schema, l.before)
		}
		if err := errors.Join(execAll(ctx, c.dsn(), statements...), c.vacuum(ctx)); err != nil {
			return err
		}
		both[i] = c
	}
	marker := 0
	for _, l := range loads {
		many := b.backlogTransactions / max(l.weight, 1) / 2
		var micros [2][]float64
		for round := range againstRounds {
			marker++
			for i, c := range both {
				if err := errors.Join(both[0].decoded(ctx), both[1].decoded(ctx)); err != nil {
					return err
				}
				took, err := c.drain(ctx, l.load(1+round*many, many), marker)
				if err != nil {
					return fmt.Errorf("%s: %w", l.name, err)
				}
				micros[i] = append(micros[i], float64(took.Microseconds())/float64(many))
			}
		}
		b.progress("  %s: %.1f µs, and the variant %.1f µs", l.name, micros[0], micros[1])
		b.report.add(figure{name: "against_replay_" + l.name, quorate: median(micros[0]), peer: median(micros[1]), unit: "µs", peerIs: b.variant.is()})
	}
	return nil
}

func (b *bench) startVariant(ctx context.Context, v variant, o sandbox.Options) (_ *quorateCluster, err error) {
	other := *b
	if v.bin != "" {
		if other.bin, err = filepath.Abs(v.bin); err != nil {
			return nil, err
		}
	}
	if v.env != "" { // the sidecars inherit it
		name, value, _ := strings.Cut(v.env, "=")
		if err := os.Setenv(name, value); err != nil {
			return nil, err
		}
		defer os.Unsetenv(name)
	}
	return other.startQuorateAs(ctx, o)
}
