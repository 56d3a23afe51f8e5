package main

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// The bounds of a fail-over, in seconds.
const (
	failoverMedianMax = 3
	failoverWorstMax  = 8
)

// failovers is failover on five regions with the delays of real places.
func (b *bench) failovers(ctx context.Context) error {
	b.progress("failover: starting quorate")
	c, err := b.startQuorate(ctx, filepath.Join(b.dir, "failover"), sandbox.WANGlobal, replicas)
	if err != nil {
		return err
	}
	defer c.stop()
	return b.failover(ctx, c)
}

// failover measures how long no client can write: after the leader is killed, and
// during a hand-over. Writers in all regions measure the time.
func (b *bench) failover(ctx context.Context, c *quorateCluster) error {
	if err := createBeat(ctx, c); err != nil {
		return err
	}
	var killed []float64
	for range b.kills {
		took, err := b.kill(ctx, c)
		if err != nil {
			b.report.note("leader killed, seconds to the first acknowledged write, until that failed: %.2f", killed)
			return err
		}
		killed = append(killed, took.Seconds())
	}
	slices.Sort(killed)
	at := func(p float64) float64 { return killed[min(int(p*float64(len(killed))), len(killed)-1)] }
	told := fmt.Sprintf("the bound; %d times kill -9 of PostgreSQL and sidecar", len(killed))
	b.report.note("leader killed %d times, seconds to the first acknowledged write: least %.2f, median %.2f, p90 %.2f, most %.2f; all: %.2f",
		len(killed), killed[0], median(killed), at(0.9), at(1), killed)
	b.report.add(figure{name: "failover_median", quorate: median(killed), peer: failoverMedianMax, target: "<=1", unit: "s", peerIs: told})
	b.report.add(figure{name: "failover_p90", quorate: at(0.9), peer: failoverWorstMax, unit: "s", peerIs: told})
	b.report.add(figure{name: "failover_worst", quorate: at(1), peer: failoverWorstMax, target: "<=1", unit: "s", peerIs: told})
	return b.handOvers(ctx, c)
}

// transfer runs only handOvers, on five regions with the delays of real places.
func (b *bench) transfer(ctx context.Context) error {
	b.progress("transfer: starting quorate")
	c, err := b.startQuorate(ctx, filepath.Join(b.dir, "transfer"), sandbox.WANGlobal, replicas)
	if err != nil {
		return err
	}
	defer c.stop()
	if err := createBeat(ctx, c); err != nil {
		return err
	}
	return b.handOvers(ctx, c)
}

// handOvers measures how long no client can write when the leader hands over.
func (b *bench) handOvers(ctx context.Context, c *quorateCluster) error {
	var pauses, bounds []float64
	for i := range b.transfers {
		took, bound, err := b.handOver(ctx, c, 1+i%(len(c.names)-1))
		if err != nil {
			return err
		}
		pauses, bounds = append(pauses, took.Seconds()), append(bounds, bound.Seconds())
	}
	b.report.add(figure{name: "transfer_pause_median", quorate: median(pauses), peer: median(bounds), unit: "s",
		peerIs: fmt.Sprintf("two round trips of the new leader to a quorum; %d hand-overs", b.transfers)})
	return nil
}

// kill kills the leader and returns the time until another region acknowledges a
// commit. When it returns, the killed region is running again.
func (b *bench) kill(ctx context.Context, c *quorateCluster) (time.Duration, error) {
	if err := c.leadFirst(ctx); err != nil {
		return 0, err
	}
	return b.killNow(ctx, c)
}

// killNow is kill for a cluster whose first region leads. It does not wait for the followers first.
func (b *bench) killNow(ctx context.Context, c *quorateCluster) (time.Duration, error) {
	beats := startBeats(ctx, c, beatInterval, c.names...)
	defer beats.stop()
	if _, err := beats.next(ctx, time.Now(), func(region string) bool { return region == first }); err != nil {
		return 0, err
	}
	at := time.Now()
	if err := c.Kill(ctx, first, sandbox.Both); err != nil {
		return 0, err
	}
	ack, err := beats.next(ctx, at, func(region string) bool { return region != first })
	if err != nil {
		return 0, err
	}
	beats.stop()
	b.progress("  leader killed: %s took a write after %.2f s", ack.region, ack.at.Sub(at).Seconds())
	if err := c.StartRegion(ctx, first); err != nil {
		return 0, err
	}
	return ack.at.Sub(at), c.settle(ctx)
}

// handOver transfers leadership to the i-th region. It returns the time from the last
// commit acknowledged before to the beginning of the first one after, and the lower
// bound of that time: a quorum must send the new leader its promises, and then accept
// its opening. Commits in flight have ended by that acknowledgement, and are in neither
// figure.
func (b *bench) handOver(ctx context.Context, c *quorateCluster, i int) (took, bound time.Duration, err error) {
	to := c.names[i]
	if err := c.leadFirst(ctx); err != nil {
		return 0, 0, err
	}
	beats := startBeats(ctx, c, transferBeatInterval, first, to)
	defer beats.stop()
	if _, err := beats.next(ctx, time.Now(), func(region string) bool { return region == first }); err != nil {
		return 0, 0, err
	}
	asked := time.Now()
	if err := c.transfer(ctx, to); err != nil {
		return 0, 0, err
	}
	after, err := beats.next(ctx, asked, func(region string) bool { return region == to })
	if err != nil {
		return 0, 0, err
	}
	before, ok := beats.last(first, after.at)
	if !ok {
		return 0, 0, fmt.Errorf("%s acknowledged nothing before the hand-over", first)
	}
	beats.stop()
	took, bound = after.at.Add(-after.took).Sub(before.at), 2*quorumRoundTrip(i)
	b.progress("  handed over to %s: no write for %.3f s, the bound is %.3f s", to, took.Seconds(), bound.Seconds())
	return took, bound, c.settle(ctx)
}

// quorumRoundTrip returns the round trip from a region to the farthest of the nearest
// ones that it needs for a majority.
func quorumRoundTrip(region int) time.Duration {
	var all []time.Duration
	for i := range replicas {
		all = append(all, sandbox.RoundTrip(sandbox.WANGlobal, region, i)) // its own is 0
	}
	slices.Sort(all)
	return all[replicas/2]
}

// beats are writers, one a region, that write as often as they may.
type beats struct {
	c      *quorateCluster
	every  time.Duration
	cancel context.CancelFunc
	wait   sync.WaitGroup

	mu    sync.Mutex
	acks  []ack
	moved chan struct{} // closed and replaced at every acknowledgement
}

// ack is an acknowledged commit.
type ack struct {
	region string
	at     time.Time
	took   time.Duration
}

// beatInterval is the pause between two attempts, and so the precision with which the
// time of the first success is known.
const (
	beatInterval         = 10 * time.Millisecond
	transferBeatInterval = 2 * time.Millisecond
)

func startBeats(ctx context.Context, c *quorateCluster, every time.Duration, regions ...string) *beats {
	ctx, cancel := context.WithCancel(ctx)
	b := &beats{c: c, every: every, cancel: cancel, moved: make(chan struct{})}
	for _, region := range regions {
		b.wait.Go(func() { b.write(ctx, region) })
	}
	return b
}

func (b *beats) write(ctx context.Context, region string) {
	var conn *pgx.Conn
	defer func() {
		if conn != nil {
			closeNow(conn)
		}
	}()
	for ; ctx.Err() == nil; sleep(ctx, b.every) {
		if conn == nil || conn.IsClosed() {
			dial, cancel := context.WithTimeout(ctx, time.Second)
			var err error
			conn, err = pgx.Connect(dial, b.c.dsns[region])
			cancel()
			if err != nil {
				conn = nil
				continue
			}
		}
		// The writer does not give up a commit that waits for a quorum, because that
		// wait is the measured time. It ends with the writer, or with the server.
		begun := time.Now()
		_, err := conn.Exec(ctx, "INSERT INTO bench_beat (at) VALUES (clock_timestamp())")
		if err != nil {
			continue // refused, as in every region that does not lead, or broken
		}
		b.mu.Lock()
		b.acks = append(b.acks, ack{region, time.Now(), time.Since(begun)})
		close(b.moved)
		b.moved = make(chan struct{})
		b.mu.Unlock()
	}
}

// next returns the first acknowledgement after t in a region that is wanted.
func (b *beats) next(ctx context.Context, t time.Time, wanted func(string) bool) (ack, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		b.mu.Lock()
		moved := b.moved
		for _, a := range b.acks {
			if a.at.After(t) && wanted(a.region) {
				b.mu.Unlock()
				return a, nil
			}
		}
		b.mu.Unlock()
		select {
		case <-moved:
		case <-ctx.Done():
			return ack{}, fmt.Errorf("no write is acknowledged: %w", ctx.Err())
		}
	}
}

// last returns a region's last acknowledgement before t.
func (b *beats) last(region string, t time.Time) (last ack, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, a := range b.acks {
		if a.region == region && a.at.Before(t) {
			last, ok = a, true
		}
	}
	return last, ok
}

// stop ends the writers; it may be called twice.
func (b *beats) stop() {
	b.cancel()
	b.wait.Wait()
}

func closeNow(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	conn.Close(ctx)
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// createBeat makes the table that beats write to.
func createBeat(ctx context.Context, c *quorateCluster) error {
	if err := exec1(ctx, c.dsn(), "CREATE TABLE bench_beat (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, at timestamptz NOT NULL)"); err != nil {
		return err
	}
	return c.settle(ctx)
}
