package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/test/packets"
)

var (
	linkRounds = flag.Int("network-rounds", 0, "part network: the turns on each link; 0: as planned")
	onlyLinks  = flag.String("network-links", "", "part network: only the links whose name has this text, such as loss or 20mbit")
)

// uploadGrace is what an upload and a pause may take beyond their share of the peer's time.
const uploadGrace = 500 * time.Millisecond

// linked is a contender with three regions, whose packets cross a network of their own.
type linked struct {
	network *packets.Network
	dsn     string
	settle  func(context.Context) error
}

// network measures uploads and small commits on narrow and on lossy links, beside physical standbys with the same
// algorithm of congestion control.
func (b *bench) network(ctx context.Context) error {
	return b.underEachAlgorithm(ctx, b.networkUnder)
}

func (b *bench) networkUnder(ctx context.Context, algorithm string) error {
	pair, err := b.startLinkedPair(ctx, "network", algorithm, (*packets.Network).SpreadThree)
	if err != nil {
		return err
	}
	defer pair.stop()
	both := [2]linked{{pair.networks[0], pair.ours.dsn(), pair.ours.settle}, {pair.networks[1], pair.peer.dsn(), pair.peer.settle}}
	for _, one := range both {
		if err := exec1(ctx, one.dsn, insertTable+"; CREATE TABLE files (id bigserial PRIMARY KEY, body bytea); CREATE TABLE small (n int)"); err != nil {
			return err
		}
	}
	if err := b.linkUse(ctx, both[0], "network_"+algorithm+"_20mbit_use"); err != nil {
		return err
	}
	for _, l := range []struct {
		name      string
		link      packets.Link
		megabytes int
	}{
		{"20mbit", packets.Link{Mbit: 20}, 10}, {"100mbit", packets.Link{Mbit: 100}, 40},
		{"loss0.1", packets.Link{Mbit: 1000, Loss: 0.001}, 10}, {"loss0.5", packets.Link{Mbit: 1000, Loss: 0.005}, 10},
	} {
		if !strings.Contains(l.name, *onlyLinks) {
			continue
		}
		if err := b.onLink(ctx, both, "network_"+algorithm+"_"+l.name, l.link, l.megabytes); err != nil {
			return fmt.Errorf("%s: %w", l.name, err)
		}
	}
	return nil
}

// linkUse reports how much of a narrow link one large value uses, from the first megabyte on the link to the commit.
func (b *bench) linkUse(ctx context.Context, one linked, name string) error {
	const mbit = 20
	one.network.Shape(packets.Link{Mbit: mbit})
	carried := func() int64 { return one.network.Carried(first, "r2") }
	before, uploaded := carried(), make(chan error, 1)
	go func() { uploaded <- exec1(ctx, one.dsn, packets.Upload(1, 20_000)) }()
	for carried() < before+1<<20 && len(uploaded) == 0 {
		time.Sleep(10 * time.Millisecond)
	}
	before, began := carried(), time.Now()
	if err := <-uploaded; err != nil {
		return err
	}
	used := float64(carried()-before) * 8 / 1e6 / time.Since(began).Seconds()
	b.report.add(figure{name: name, quorate: used, peer: mbit, target: ">=0.8", unit: "Mbit/s", peerIs: "the rate of the link"})
	return one.settle(ctx)
}

// onLink reports the medians of several turns, because losses are random.
func (b *bench) onLink(ctx context.Context, both [2]linked, name string, link packets.Link, megabytes int) error {
	rounds, seconds := 5, 10
	if b.short {
		rounds, seconds = 1, 4
	}
	rounds = cmp.Or(*linkRounds, rounds)
	var uploads, pauses, rates [2][]float64
	for range rounds {
		for i, one := range both {
			one.network.Shape(link)
			took, pause, err := uploadBesideCommits(ctx, one.dsn, megabytes)
			if err == nil {
				err = one.settle(ctx)
			}
			if err != nil {
				return err
			}
			full, err := b.pgbench(ctx, one.dsn, insert, 48, seconds)
			if err == nil {
				err = one.settle(ctx)
			}
			if err != nil {
				return err
			}
			uploads[i], pauses[i] = append(uploads[i], took.Seconds()), append(pauses[i], pause.Seconds())
			rates[i] = append(rates[i], full.perSecond)
			b.progress("%s, %s: upload %.1f s, pause %.1f s, %.0f tps, load average %s", name, []string{"quorate", "peer"}[i],
				took.Seconds(), pause.Seconds(), full.perSecond, loadAverage())
		}
	}
	add := func(what string, v [2][]float64, target, unit string) {
		b.report.add(figure{name: name + "_" + what, quorate: median(v[0]), peer: median(v[1]), target: target, unit: unit, peerIs: "two physical standbys, ANY 1"})
	}
	withGrace := func(peer []float64) string { return fmt.Sprintf("<=%.2f", 1.3+uploadGrace.Seconds()/median(peer)) }
	add("upload", uploads, withGrace(uploads[1]), "s")
	add("pause", pauses, withGrace(pauses[1]), "s")
	add("rate", rates, ">=0.95", "tps")
	return nil
}

// uploadBesideCommits returns the time of one transaction with values of 1 MB, and the longest commit of another client meanwhile.
func uploadBesideCommits(ctx context.Context, dsn string, megabytes int) (took, pause time.Duration, _ error) {
	small, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return 0, 0, err
	}
	defer small.Close(context.WithoutCancel(ctx))
	uploaded, began := make(chan error, 1), time.Now()
	go func() {
		err := exec1(ctx, dsn, packets.Upload(megabytes, 1000))
		took = time.Since(began)
		uploaded <- err
	}()
	for {
		sent := time.Now()
		if _, err := small.Exec(ctx, "INSERT INTO small VALUES (1)"); err != nil {
			return 0, 0, errors.Join(err, <-uploaded)
		}
		pause = max(pause, time.Since(sent))
		select {
		case err := <-uploaded:
			return took, pause, err
		case <-time.After(100 * time.Millisecond):
		}
	}
}
