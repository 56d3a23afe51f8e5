package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin/adminpb"
	"quorate/test/packets"
	"quorate/tick"
)

const (
	farRegion    = "r3"
	farRoundTrip = 230 * time.Millisecond
	farMbit      = 100
	// A round of the link has a good spell, and then a bad one if the case has those.
	goodSpell, badSpell = 5500 * time.Millisecond, 2500 * time.Millisecond

	photoBytes = 52_000
	// photoWritersMin is raised to a writer for each Mbit/s, so that the time of a commit does not limit the rate.
	photoWritersMin = 12
	// lagFloor is a lag that meets the target whatever the standby's is.
	lagFloor = time.Second
)

// progress returns how far the leader and the far follower are, in any unit that only grows.
type progress func(context.Context) (leader, follower uint64, err error)

// catchUp measures how far a distant follower falls behind, beside a physical standby on the same link.
func (b *bench) catchUp(ctx context.Context) error {
	pair, err := b.startLinkedPair(ctx, "catchup", "bbr", func(n *packets.Network) {
		n.SpreadThree()
		n.Change(func(l *packets.Link) { l.Delay = farRoundTrip / 2 }, farRegion)
	})
	if err != nil {
		return err
	}
	defer pair.stop()
	d, err := sandbox.Load(pair.ours.dir)
	if err != nil {
		return err
	}
	both := [2]linked{{pair.networks[0], pair.ours.dsn(), pair.ours.settle}, {pair.networks[1], pair.peer.dsn(), pair.peer.settle}}
	followers := [2]string{pair.ours.dsns[farRegion], pair.peer.standbys[1].DSN(benchDatabase)}
	const newest = "SELECT coalesce(max(turn), 0) FROM photos"
	var rows, logs [2]progress
	for i, one := range both {
		one.network.Shape(packets.Link{Mbit: farMbit})
		if err := errors.Join(exec1(ctx, one.dsn, "CREATE SEQUENCE turns; CREATE TABLE photos (id int PRIMARY KEY, turn bigint, body bytea)"), one.settle(ctx)); err != nil {
			return err
		}
		leader, err := pgx.Connect(ctx, one.dsn)
		if err != nil {
			return err
		}
		defer leader.Close(context.WithoutCancel(ctx))
		follower, err := pgx.Connect(ctx, followers[i])
		if err != nil {
			return err
		}
		defer follower.Close(context.WithoutCancel(ctx))
		asking := func(ofLeader, ofFollower string) progress {
			return func(ctx context.Context) (l, f uint64, err error) {
				err = errors.Join(follower.QueryRow(ctx, ofFollower).Scan(&f), leader.QueryRow(ctx, ofLeader).Scan(&l))
				return l, f, err
			}
		}
		rows[i], logs[i] = asking(newest, newest), asking("SELECT (pg_current_wal_flush_lsn() - '0/0')::bigint", "SELECT (pg_last_wal_receive_lsn() - '0/0')::bigint")
	}
	logs[0] = func(ctx context.Context) (leader, follower uint64, err error) {
		far, err := pair.ours.view(ctx, d, farRegion, &adminpb.StatusRequest{})
		near, failed := pair.ours.view(ctx, d, first, &adminpb.StatusRequest{})
		return uint64(near.Own().Chosen), uint64(far.Own().Chosen), errors.Join(err, failed)
	}
	rounds := 6
	if b.short {
		rounds = 3
	}
	for _, c := range []struct {
		name   string
		mbit   int
		spells bool
		of     [2]progress
	}{{"spells_5mbit_rows", 5, true, rows}, {"10mbit_rows", 10, false, rows}, {"50mbit_log", 50, false, logs}} {
		var lags [2]time.Duration
		var written [2]float64
		for i, one := range both {
			if lags[i], written[i], err = lagUnderPhotos(ctx, one, c.of[i], c.mbit, rounds, c.spells); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
		}
		b.report.add(figure{name: "catchup_" + c.name + "_written", quorate: written[0], peer: float64(c.mbit), unit: "Mbit/s", target: ">=0.95",
			peerIs: fmt.Sprintf("the pace; the standby's primary took %.1f", written[1])})
		b.report.add(figure{name: "catchup_" + c.name, quorate: lags[0].Seconds(), peer: lags[1].Seconds(), unit: "s", peerIs: "a physical standby",
			target: fmt.Sprintf("<=%.2f", max(2, lagFloor.Seconds()/lags[1].Seconds()))})
		b.progress("%s: load average %s", c.name, loadAverage())
	}
	return nil
}

// lagUnderPhotos returns the highest lag at the end of a good spell, and the Mbit/s that the writers have reached.
func lagUnderPhotos(ctx context.Context, one linked, of progress, mbit, rounds int, spells bool) (worst time.Duration, written float64, err error) {
	var photos atomic.Int64
	began := time.Now()
	writing, stop := context.WithCancel(ctx)
	var writers errgroup.Group
	count := max(photoWritersMin, mbit)
	every := time.Duration(count*photoBytes*8/mbit) * time.Microsecond
	for i := range count {
		writers.Go(func() error { return writePhotos(ctx, writing, one.dsn, i, count, every, &photos) })
	}
	defer func() {
		stop()
		one.network.Shape(packets.Link{Mbit: farMbit})
		err = errors.Join(err, writers.Wait(), one.settle(ctx))
	}()
	type sample struct {
		at     time.Time
		leader uint64
	}
	var samples []sample
	watch := func(d time.Duration) (lag time.Duration, _ error) {
		for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
			leader, follower, err := of(ctx)
			if err != nil {
				return 0, err
			}
			samples, lag = append(samples, sample{time.Now(), leader}), time.Millisecond
			if i := slices.IndexFunc(samples, func(s sample) bool { return s.leader > follower }); i >= 0 {
				lag += time.Since(samples[i].at)
			}
		}
		return lag, nil
	}
	for round := range rounds {
		lag, err := watch(goodSpell)
		if worst = max(worst, lag); err != nil {
			return 0, 0, err
		}
		if !spells {
			continue
		}
		bad := packets.Link{Mbit: farMbit, Loss: 0.3}
		if round%3 == 2 {
			bad = packets.Link{Mbit: 1}
		}
		one.network.Shape(bad, farRegion)
		if _, err := watch(badSpell); err != nil {
			return 0, 0, err
		}
		one.network.Shape(packets.Link{Mbit: farMbit})
	}
	return worst, float64(photos.Load()) * photoBytes * 8 / 1e6 / time.Since(began).Seconds(), nil
}

// writePhotos replaces some rows with random bytes at a steady pace, until writing ends.
func writePhotos(ctx, writing context.Context, dsn string, writer, writers int, every time.Duration, photos *atomic.Int64) error {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	photo, next := make([]byte, photoBytes), time.Now().Add(every*time.Duration(writer)/time.Duration(writers))
	for turn := 0; tick.Sleep(writing, time.Until(next)) == nil && writing.Err() == nil; turn, next = turn+1, next.Add(every) {
		rand.Read(photo)
		_, err := conn.Exec(ctx, "INSERT INTO photos VALUES ($1, nextval('turns'), $2) ON CONFLICT (id) DO UPDATE SET turn = excluded.turn, body = excluded.body", 4*writer+turn%4, photo)
		if err != nil {
			return err
		}
		photos.Add(1)
	}
	return nil
}
