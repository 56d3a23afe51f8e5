package network

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/test/cluster"
	"quorate/test/packets"
	"quorate/test/skip"
)

var (
	all  = flag.Bool("network.all", false, "also run the tests that take long")
	seed = flag.Uint64("network.seed", 1, "of the losses, and of the drawn links and loads")
)

// notIsolated is why this process has no network namespace of its own.
var notIsolated error

func TestMain(m *testing.M) {
	if flag.Parse(); !testing.Short() && skip.Runs(skip.Long) {
		if notIsolated = packets.Isolate(); notIsolated != nil && packets.Isolated() {
			fmt.Fprintln(os.Stderr, notIsolated)
			os.Exit(1)
		}
	}
	os.Exit(m.Run())
}

func onlyWithAll(t *testing.T) {
	t.Helper()
	if skip.Needs(t, "a cluster"); !*all {
		skip.Because(t, skip.NotAsked, "-network.all runs it, as make test-release does")
	}
}

// scene is three regions, 60 to 80 ms apart. r1 leads at first.
type scene struct {
	*cluster.Cluster
	*packets.Network
	t      *testing.T
	probes map[string]string // addresses by region
}

// start runs a cluster whose connections begin with an algorithm of congestion control: see packets.New.
func start(t *testing.T, congestion string, o cluster.Options) *scene {
	t.Helper()
	if skip.Needs(t, "a cluster"); notIsolated != nil {
		skip.Because(t, skip.NoRoot, "%v", notIsolated)
	}
	network, err := packets.New(*seed, congestion)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := network.Close(); err != nil {
			t.Error(err)
		}
	})
	o.Regions, o.Settings = 3, map[string]string{"peer_compression": "on"} // as between machines
	s := &scene{Cluster: cluster.Start(t, o), Network: network, t: t, probes: map[string]string{}}
	t.Cleanup(func() { s.Shape(packets.Link{}) })
	network.SpreadThree() // first, because the kernel remembers a connection's shortest round trip for minutes
	d, err := sandbox.Load(s.Dir)
	if err == nil {
		err = network.Join(d)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range d.Regions {
		s.probes[r.Name] = r.Address("probes")
	}
	s.Eventually(time.Minute, "new connections between all regions", func(context.Context) error { return network.Connects(s.Names) })
	s.lead("r1")
	s.Exec("r1", "CREATE TABLE small (id bigserial PRIMARY KEY)", "CREATE TABLE files (id bigserial PRIMARY KEY, body bytea)", "INSERT INTO small DEFAULT VALUES")
	s.AwaitEqual()
	return s
}

func (s *scene) lead(region string) {
	s.t.Helper()
	if s.Leader() != region {
		s.HandOver(region)
	}
}

// client opens a session through the gateway of a region.
func (s *scene) client(region string) *pgx.Conn {
	s.t.Helper()
	return s.open(s.GatewayAt(region, "gateway", ""))
}

func (s *scene) open(dsn string) (conn *pgx.Conn) {
	s.t.Helper()
	s.Do("connect", func(ctx context.Context) (err error) {
		conn, err = pgx.Connect(ctx, dsn)
		return err
	})
	s.t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// upload commits one transaction with values that do not compress, as photographs do not.
func upload(ctx context.Context, conn *pgx.Conn, rows, kilobytes int) error {
	ctx, cancel := context.WithTimeout(ctx, 4*time.Minute)
	defer cancel()
	_, err := conn.Exec(ctx, packets.Upload(rows, kilobytes))
	return err
}

func (s *scene) upload(conn *pgx.Conn, rows, kilobytes int) {
	s.t.Helper()
	began := time.Now()
	if err := upload(s.t.Context(), conn, rows, kilobytes); err != nil {
		s.t.Fatalf("%d values of %d kB, after %v: %v", rows, kilobytes, time.Since(began), err)
	}
	s.t.Logf("%d values of %d kB took %v", rows, kilobytes, time.Since(began).Round(100*time.Millisecond))
}

// writeSmall commits a small row ten times a second. stop returns the first error.
func (s *scene) writeSmall(region string) (stop func() error) {
	conn, done := s.client(region), make(chan struct{})
	var writing sync.WaitGroup
	var failure error
	writing.Go(func() {
		for failure == nil {
			_, failure = conn.Exec(s.t.Context(), "INSERT INTO small DEFAULT VALUES")
			select {
			case <-done:
				return
			case <-time.After(100 * time.Millisecond):
			}
		}
	})
	stop = sync.OnceValue(func() error {
		close(done)
		writing.Wait()
		return failure
	})
	s.t.Cleanup(func() { _ = stop() }) // a test that cares has asked already
	return stop
}

// metric returns the value of one series, which is named with its labels.
func (s *scene) metric(region, series string) (value float64) {
	s.t.Helper()
	_, rest, _ := strings.Cut(cluster.MetricsAt(s.t, s.probes[region]), "\n"+series+" ")
	if _, err := fmt.Sscan(rest, &value); err != nil {
		s.t.Fatalf("%s has no %s", region, series)
	}
	return value
}

// ballot changes with every election.
func (s *scene) ballot() (ballot string) {
	s.t.Helper()
	conn := s.Connect(s.Leader())
	defer conn.Close(context.Background())
	s.Eventually(time.Minute, "the leader's ballot", func(ctx context.Context) error {
		return conn.QueryRow(ctx, "SELECT ballot::text FROM quorate.status WHERE role = 'leader' AND published_at > now() - interval '2 s'").Scan(&ballot)
	})
	return ballot
}

// awaitHealth waits until the HEALTH of a region has some words.
func (s *scene) awaitHealth(region, words string) {
	s.t.Helper()
	s.Eventually(90*time.Second, "HEALTH of "+region+" with "+words, func(context.Context) error {
		if said := s.Region(region).Health; !strings.Contains(said, words) {
			return errors.New(said)
		}
		return nil
	})
}
