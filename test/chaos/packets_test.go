package chaos

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/test/packets"
	"quorate/test/skip"
)

var withPackets = flag.Bool("chaos.packets", false, "run TestPackets, in a network namespace of its own; needs root")

func TestMain(m *testing.M) {
	if flag.Parse(); *withPackets {
		if err := packets.Isolate(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	}
	os.Exit(m.Run())
}

// TestPackets is the suite on links that carry packets, so that the kernel's TCP meets the faults.
func TestPackets(t *testing.T) {
	if !*withPackets {
		skip.Because(t, skip.NotAsked, "-chaos.packets runs it, as make test-release does")
	}
	g := game{seed: cmp.Or(*seed, 1), packets: true, duration: cmp.Or(*duration, 5*time.Minute),
		features: features{withReads, withSequences, withOutcomes, withFragments, withListeners}}
	if *chosenFeatures != "" {
		var err error
		if g.features, err = featuresOf(g.seed, *chosenFeatures); err != nil {
			t.Fatal(err)
		}
	}
	if len(g.kinds(*only)) == 0 {
		t.Fatalf("no fault of packets has %q in its name", *only)
	}
	g.play(t)
}

// joinPackets replaces the relays between the regions.
func (r *run) joinPackets(t *testing.T, seed uint64) {
	var err error
	if r.network, err = packets.New(seed, "cubic"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := r.network.Close(); err != nil {
			t.Error(err)
		}
	})
	r.network.SpreadThree()
	d, err := sandbox.Load(r.Dir)
	if err == nil {
		err = r.network.Join(d)
	}
	if err != nil {
		t.Fatal(err)
	}
	r.Eventually(time.Minute, "new connections between the regions", func(context.Context) error { return r.network.Connects(r.Names) })
}

const lossOfPower = "loss of power"

// packetKinds are the faults of TestPackets. The role anybody stands for all links.
var packetKinds = []kind{
	{"narrow links", 4, []role{leader, follower, anybody}, impair(3, func(l *packets.Link, mbit float64) { l.Mbit = mbit }, 0.2, 2, 5, 20)},
	{"lost packets", 3, []role{leader, follower, anybody}, impair(3, setLoss, 0.005, 0.05, 0.25)},
	{"short break", 3, []role{leader, follower, anybody}, impair(2, setLoss, 1)},
	{"large packets vanish", 3, both, impair(3, func(l *packets.Link, mtu float64) { l.MTU = int(mtu) }, 576, 1400)},
	{lossOfPower, 2, []role{leader, follower, follower}, losePower},
}

func setLoss(l *packets.Link, share float64) { l.Loss = share }

// impair gives links one of some values, and 0 afterwards. That lasts several times as long as the plan says, because the
// deadlines of transfers are longer than a lease.
func impair(times time.Duration, set func(*packets.Link, float64), values ...float64) injection {
	return func(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
		var of []string
		if f.role != anybody {
			of = append(of, r.regionOf(ctx, f))
		}
		r.network.Change(func(l *packets.Link) { set(l, values[f.n/7%len(values)]) }, of...)
		return func(ctx context.Context) error {
			sleep(ctx, (times-1)*f.hold)
			r.network.Change(func(l *packets.Link) { set(l, 0) }, of...)
			return nil
		}, nil
	}
}

// releasedWithin is how long a region may hold anything for a peer that has fallen silent.
const releasedWithin = 30 * time.Second

// losePower kills a region whose packets go nowhere, so that no other hears the end of its connections. Two clients of
// its gateway have written and hold locks then: one is idle, and one waits for a statement.
func losePower(ctx context.Context, r *run, f fault) (func(context.Context) error, error) {
	region, key := r.regionOf(ctx, f), r.values.Add(1)
	for _, busy := range []bool{false, true} {
		var hangUp func() error
		if err := r.eventually(ctx, *within, func(ctx context.Context) (err error) {
			hangUp, err = r.holdLocks(ctx, region, key, busy)
			return err
		}); err != nil {
			return nil, fmt.Errorf("take locks through %s: %w", region, err)
		}
		defer hangUp()
	}
	sleep(ctx, 300*time.Millisecond) // the statement travels to the leader
	r.network.SetDark(region, true)
	mend := func(ctx context.Context) error {
		r.network.SetDark(region, false)
		return r.StartRegion(ctx, region)
	}
	if err := r.Kill(ctx, region, sandbox.Both); err != nil {
		return mend, err
	}
	if err := r.eventually(ctx, releasedWithin, func(ctx context.Context) error { return r.released(ctx, region, key) }); err != nil {
		r.violate("%v after %s has lost its power: %v", releasedWithin, region, err)
	}
	return mend, nil
}

// holdLocks leaves a transaction open through a region's gateway. The workload files objects if its row ever appears.
func (r *run) holdLocks(ctx context.Context, region string, key int64, busy bool) (hangUp func() error, _ error) {
	conn, err := connect(ctx, r.gateway(region, "gateway", ""), nil)
	if err != nil {
		return nil, err
	}
	hangUp = conn.PgConn().Conn().Close
	_, err = conn.Exec(ctx, fmt.Sprintf("BEGIN; INSERT INTO files VALUES (%d, '', ''); SELECT pg_advisory_xact_lock_shared(%d)", r.values.Add(1), key))
	if err != nil {
		return nil, errors.Join(err, hangUp())
	}
	if busy {
		conn.PgConn().Exec(context.WithoutCancel(ctx), "SELECT pg_sleep(600)") // it sends the statement, and reads no answer
	}
	return hangUp, nil
}

// released returns an error while a living region has a lock of holdLocks.
func (r *run) released(ctx context.Context, dead string, key int64) error {
	for _, region := range r.Others(dead) {
		var locks int
		if err := r.maintenance(ctx, region, fmt.Sprint("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND classid = 0 AND objid = ", key), &locks); err != nil {
			return err
		}
		if locks > 0 {
			return fmt.Errorf("%d of its clients still hold locks in %s", locks, region)
		}
	}
	return nil
}
