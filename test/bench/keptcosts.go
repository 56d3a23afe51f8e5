package main

import (
	"context"
	"errors"
	"path/filepath"
	"strconv"

	"quorate/deploy/sandbox"
)

// throughGatewayOf is a cluster whose clients use the gateway of one region.
type throughGatewayOf struct {
	*quorateCluster
	gateway string
}

func (c throughGatewayOf) dsn() string { return c.gateway }

// keptCosts lets a cluster that keeps sessions take turns with one that does not. The targets
// are for the cluster and the reads of part gateway. Without delays every microsecond shows.
func (b *bench) keptCosts(ctx context.Context) error {
	err := b.besideSessionsThatEnd(ctx, "kept", sandbox.WANGlobal, first, "<=1.02", ">=0.97")
	if err != nil || b.short {
		return err
	}
	return b.besideSessionsThatEnd(ctx, "kept_local", sandbox.WANNone, keptGateway, "", "")
}

// besideSessionsThatEnd measures commits through keptGateway, and reads through the gateway of another region.
func (b *bench) besideSessionsThatEnd(ctx context.Context, name, wan, readsIn, commitTarget, readTarget string) error {
	const peerIs = "Quorate with gateway.keep_sessions: false"
	b.progress("%s: starting quorate twice", name)
	var writers, readers []contender
	for _, keeps := range []bool{true, false} {
		regions, setting := 3, strconv.FormatBool(keeps)
		c, err := b.startQuorateAs(ctx, sandbox.Options{Dir: filepath.Join(b.dir, name+"-"+setting), Regions: &regions, WAN: &wan,
			Settings: map[string]string{"gateway.keep_sessions": setting}})
		if err != nil {
			return err
		}
		defer c.stop()
		writes, errWrites := c.gatewayIn(keptGateway, "gateway", withoutTLS)
		reads, errReads := c.gatewayIn(readsIn, "gateway", withoutTLS)
		if err := errors.Join(errWrites, errReads, exec1(ctx, c.dsn(), insertTable), b.initTPCB(ctx, c.dsn(), 1), c.vacuum(ctx), c.decoded(ctx)); err != nil {
			return err
		}
		writers, readers = append(writers, throughGatewayOf{c, writes}), append(readers, throughGatewayOf{c, reads})
	}
	commits, err := b.turns(ctx, writers, insert, 1, b.latencyTurns)
	if err != nil {
		return err
	}
	b.report.add(figure{name: name + "_commit_p50", quorate: commits[0].p(0.5), peer: commits[1].p(0.5), target: commitTarget, unit: "ms", peerIs: peerIs})
	reads, err := b.turns(ctx, readers, selects, 8, b.loadTurns)
	if err != nil {
		return err
	}
	b.report.add(reads[0].beside(reads[1], name+"_select_8", readTarget, peerIs))
	return nil
}
