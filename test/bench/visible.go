package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

const (
	visibleClients = 8
	probeEvery     = 20 * time.Millisecond
	probeTable     = "CREATE TABLE probes (n int PRIMARY KEY)"
)

// visible measures how long after its INSERT was sent a row can be read in another region,
// while other clients commit a tenth and half as often as they could. The peer waits for a majority
// of as many servers, because replay can begin only when a commit has one.
func (b *bench) visible(ctx context.Context, ours *quorateCluster) error {
	peer, err := startQuorumCommit(ctx, filepath.Join(b.dir, "visible"), b.pgBin, sandbox.WANNone, 0, len(ours.names))
	if err != nil {
		return fmt.Errorf("start the peer: %w", err)
	}
	defer peer.stop()
	if err := peer.encrypt(ctx); err != nil {
		return err
	}
	settle := func(ctx context.Context) error { return errors.Join(ours.settle(ctx), peer.settle(ctx)) }
	ways := [2]probePath{
		ours.probePath(),
		{write: peer.dsn(), read: peer.standbys[len(peer.standbys)-1].DSN(benchDatabase), is: "a physical standby, with quorum commit", settle: settle},
	}
	for _, way := range ways {
		if err := execAll(ctx, way.write, insertTable, probeTable); err != nil {
			return err
		}
	}
	return b.visibleBeside(ctx, ways, "visible", "<=2")
}

// visibleBeside measures at both loads. lightTarget is for the median at the lower one.
func (b *bench) visibleBeside(ctx context.Context, ways [2]probePath, name, lightTarget string) error {
	most, err := b.pgbench(ctx, ways[0].write, insert, visibleClients, b.latencySeconds)
	if err != nil {
		return err
	}
	if err := b.visibleUnder(ctx, ways, name+"_light", most.perSecond/10, lightTarget, 0); err != nil {
		return err
	}
	return b.visibleUnder(ctx, ways, name, most.perSecond/2, "", 1<<30)
}

// probePath is where rows are written, and where they are read.
type probePath struct {
	write, read string
	is          string                      // what carries them, for the table
	settle      func(context.Context) error // precedes each turn
}

// probePath leads from the leader to the last region.
func (c *quorateCluster) probePath() probePath {
	return probePath{write: c.dsn(), read: c.dsns[c.names[len(c.names)-1]], is: c.is(), settle: c.settle}
}

// visibleUnder measures while clients commit at a rate. target is for the median; the keys of the
// probes begin at firstKey.
func (b *bench) visibleUnder(ctx context.Context, ways [2]probePath, name string, rate float64, target string, firstKey int) error {
	var took [2][]time.Duration
	for range b.latencyRounds {
		for i, way := range ways {
			if err := way.settle(ctx); err != nil {
				return err
			}
			seconds := 2 * b.latencySeconds
			loaded := make(chan error, 1)
			go func() {
				_, err := b.pgbenchAfter(ctx, way.write, insert, visibleClients, 0, seconds+1, rateOption, strconv.Itoa(int(rate)))
				loaded <- err
			}()
			sleep(ctx, time.Second)
			times, err := probe(ctx, way.write, way.read, firstKey+len(took[i]), time.Now().Add(time.Duration(seconds)*time.Second))
			if ended := <-loaded; err == nil {
				err = ended
			}
			if err != nil {
				return err
			}
			took[i] = append(took[i], times...)
		}
		b.progress("  visible elsewhere: quorate after %.1f ms, the peer after %.1f ms", millis(percentile(took[0], 0.5)), millis(percentile(took[1], 0.5)))
	}
	for _, p := range []struct {
		name, target string
		of           float64
	}{{"_p50", target, 0.5}, {"_p99", "", 0.99}} {
		b.report.add(figure{name: name + p.name, target: p.target, quorate: millis(percentile(took[0], p.of)), peer: millis(percentile(took[1], p.of)), unit: "ms", peerIs: ways[1].is})
	}
	b.report.note("%s: rows were seen elsewhere while %d clients committed %.0f times a second", name, visibleClients, rate)
	return nil
}

// probe writes row after row at one server until a time, and returns how long each took to
// be seen at the other.
func probe(ctx context.Context, write, read string, from int, until time.Time) (took []time.Duration, err error) {
	writer, err := pgx.Connect(ctx, write)
	if err != nil {
		return nil, err
	}
	defer writer.Close(context.WithoutCancel(ctx))
	reader, err := pgx.Connect(ctx, read)
	if err != nil {
		return nil, err
	}
	defer reader.Close(context.WithoutCancel(ctx))
	for n := from; time.Now().Before(until); n++ {
		sent := time.Now()
		if _, err := writer.Exec(ctx, "INSERT INTO probes VALUES ($1)", n); err != nil {
			return nil, err
		}
		for there := false; !there; {
			if err := reader.QueryRow(ctx, "SELECT EXISTS (SELECT FROM probes WHERE n = $1)", n).Scan(&there); err != nil {
				return nil, err
			}
			if !there {
				sleep(ctx, time.Millisecond)
			}
		}
		took = append(took, time.Since(sent))
		sleep(ctx, probeEvery)
	}
	return took, ctx.Err()
}
