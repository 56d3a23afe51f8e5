package calm

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/test/cluster"
	"quorate/test/packets"
	"quorate/test/skip"
)

var (
	seed     = flag.Uint64("calm.seed", 1, "draw the disturbances from this seed")
	duration = flag.Duration("calm.duration", time.Minute, "begin rounds for so long; each takes about a minute")
	lease    = flag.Duration("calm.lease", 8*time.Second, "consensus.lease_duration of the cluster")
	quorate  = flag.String("calm.quorate", "", "run this daemon instead of the one that is shipped")
	verbose  = flag.Bool("calm.verbose", false, "tell what happened, also if all was well")
)

// notIsolated is why this process has no network namespace of its own.
var notIsolated error

func TestMain(m *testing.M) {
	if flag.Parse(); !testing.Short() {
		if notIsolated = packets.Isolate(); notIsolated != nil && packets.Isolated() {
			fmt.Fprintln(os.Stderr, notIsolated)
			os.Exit(1)
		}
	}
	os.Exit(m.Run())
}

const (
	// A round has disturbances for so long, and then none until HEALTH is clean, for quietMin at least.
	disturbedFor = 50 * time.Second
	quietMin     = 10 * time.Second
	// goneWithin is how long a warning or a throttle may outlast its cause.
	goneWithin = 30 * time.Second
	// hangsAfter only ends a step that hangs.
	hangsAfter = 2 * time.Minute
	// soundMbit is the rate of the links between dips.
	soundMbit = 100
)

// run is a cluster with all that uses, disturbs and watches it.
type run struct {
	*cluster.Cluster
	*journal
	network *packets.Network
	regions map[string]sandbox.RegionStatus // as they were at the start
	leader  string                          // at the start

	// migrating keeps migrations apart from dumps, ANALYZE and REINDEX CONCURRENTLY. They would block each other in plain PostgreSQL too.
	migrating sync.Mutex
}

func TestNothingHappens(t *testing.T) {
	r := start(t)
	defer t.Logf("again: go test ./test/chaos/calm -v -timeout 0 -calm.seed=%d -calm.duration=%v", *seed, *duration)
	defer r.report(t)
	load := r.startLoad()
	defer load.stop()
	watch := r.startWatch(t)
	defer watch.stop()

	random := rand.New(rand.NewPCG(*seed, 0))
	for began := time.Now(); time.Since(began) < *duration && !r.failed(); {
		r.disturb(drawRound(random, r.Names))
		watch.awaitCleanHealth()
	}
	r.transfer(random, load, watch)
	watch.stop()
	load.stop()
	if !r.failed() {
		r.AwaitEqual()
		load.checkRows(t)
	}
}

func start(t *testing.T) *run {
	if postgrestest.SkipIfShort(t); notIsolated != nil {
		skip.Because(t, skip.NoRoot, "%v", notIsolated)
	}
	network, err := packets.New(*seed, "cubic")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := network.Close(); err != nil {
			t.Error(err)
		}
	})
	library := preloadSlowFlushes(t)
	r := &run{network: network, regions: map[string]sandbox.RegionStatus{}, Cluster: cluster.Start(t, cluster.Options{
		Regions: 3, Quorate: *quorate,
		// The sizes keep a long run within the memory that holds its files.
		Settings: map[string]string{"consensus.lease_duration": lease.String(), "peer_compression": "on", "log.keep_bytes": "32MiB"},
		Postgres: map[string]string{"max_wal_size": "128MB"},
	})}
	network.SpreadThree()
	d, err := sandbox.Load(r.Dir)
	if err == nil {
		err = network.Join(d)
	}
	if err != nil {
		t.Fatal(err)
	}
	network.Shape(packets.Link{Mbit: soundMbit})
	r.Eventually(time.Minute, "new connections between all regions", func(context.Context) error { return network.Connects(r.Names) })
	r.leader = r.Leader()
	r.Exec(r.leader, schema...)
	r.AwaitEqual()
	for _, name := range r.Names {
		r.regions[name] = r.Region(name)
		requirePreloaded(t, r.regions[name].PostgresPID, library)
	}
	r.journal = &journal{began: time.Now(), findings: map[finding][]string{}, counts: map[string]int{}}
	return r
}

// routines are goroutines that run until stop is called.
type routines struct {
	stopping chan struct{}
	running  sync.WaitGroup
	once     sync.Once
}

// every calls step at an interval, or less often if step takes longer. A step in progress is never interrupted.
func (g *routines) every(interval time.Duration, step func()) {
	if g.stopping == nil {
		g.stopping = make(chan struct{})
	}
	stopping := g.stopping
	g.running.Go(func() {
		for next := time.After(rand.N(interval)); ; step() {
			select {
			case <-stopping:
				return
			case <-next:
				next = time.After(interval)
			}
		}
	})
}

func (g *routines) stop() {
	g.once.Do(func() { close(g.stopping) })
	g.running.Wait()
}
