package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"quorate/deploy/sandbox"
	"quorate/test/eventually"
)

// jetStream connects to the change feed's server in a region.
func (c *Cluster) jetStream(t *testing.T, region string) jetstream.JetStream {
	t.Helper()
	nc, err := c.connectToFeed(region)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	return js
}

// checkFeed compares the change feed with what the clients were told: in each client's order,
// every acknowledged row once, and none that was never tried.
func (a *Appender) checkFeed(t *testing.T, js jetstream.JetStream, shard string) {
	t.Helper()
	a.mu.Lock()
	defer a.mu.Unlock()
	eventually.NoError(t, time.Minute, "the changes of "+shard+" in the feed", func(ctx context.Context) error {
		changes, err := changesOf(ctx, js, shard, a.schema, "appended")
		if err != nil {
			return err
		}
		last, seen := map[int]int{}, map[[2]int]bool{}
		for _, m := range changes {
			if m.Op != "insert" {
				continue
			}
			var client, number int
			if _, err := fmt.Sscan(m.New["client"]+" "+m.New["number"], &client, &number); err != nil {
				return err
			}
			if number <= last[client] || number > a.tried[client] {
				t.Fatalf("%s: client %d: number %d comes after %d, and %d were tried", shard, client, number, last[client], a.tried[client])
			}
			last[client], seen[[2]int{client, number}] = number, true
		}
		for client, numbers := range a.acked {
			for _, number := range numbers {
				if !seen[[2]int{client, number}] {
					return fmt.Errorf("%d rows, and number %d of client %d is missing", len(seen), number, client)
				}
			}
		}
		return nil
	})
}

// beginWithFeed makes r1 a cluster of one region, whose consumer "reader" has read the first row of the table kept.
func (c *Cluster) beginWithFeed(r1 *machine) {
	r1.t.Helper()
	r1.setUp(r1.t, "", "init", "--insecure", "--region", "r1", "--peer", "r1="+r1.Address("peer")).ends(r1.t, "")
	r1.configure("feed: {enabled: true}\n")
	r1.start()
	c.awaitOutput("(?m)^r1 .*leading .* ok$", "--addr", r1.Address("admin"), "status")
	c.Exec("r1", "CREATE TABLE kept AS SELECT 1 AS id")
	r1.consumes(1, true)
}

// consumes fails the test unless the next row that the durable consumer "reader" gets from a machine
// without TLS has this id. With create it first makes that consumer.
func (m *machine) consumes(id int, create bool) {
	m.t.Helper()
	var seen *jetstream.MsgMetadata
	eventually.NoError(m.t, time.Minute, fmt.Sprint("row ", id, " in the feed"), func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		nc, err := nats.Connect(m.Address("nats"))
		if err != nil {
			return err
		}
		defer nc.Close()
		js, err := jetstream.New(nc)
		if err == nil && create {
			_, err = js.CreateConsumer(ctx, "quorate_main_main", jetstream.ConsumerConfig{Durable: "reader", FilterSubject: "quorate.main.main.public.kept", AckWait: 3 * time.Second})
		}
		if err != nil {
			return err
		}
		consumer, err := js.Consumer(ctx, "quorate_main_main", "reader")
		if err != nil {
			return err
		}
		if seen != nil && consumer.CachedInfo().AckFloor.Stream >= seen.Sequence.Stream { // only the reply to the acknowledgement was late
			return nil
		}
		next, err := consumer.Next(jetstream.FetchMaxWait(time.Second))
		if err != nil {
			return err
		}
		var row feedMessage
		if err := json.Unmarshal(next.Data(), &row); err != nil || row.New["id"] != fmt.Sprint(id) {
			m.t.Fatalf("the consumer gets %s, want row %d", next.Data(), id)
		}
		if seen, err = next.Metadata(); err != nil {
			return err
		}
		return next.DoubleAck(ctx)
	})
}

// A removal leaves two databases and a witness, and the feed goes on without one of the databases.
// That needs the witness's vote in NATS, and the end of the removed region's.
func TestFeedWithAWitness(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 4, Witnesses: []string{"r3"}, Feed: true})
	c.Exec(c.Leader(), "CREATE TABLE t (id int PRIMARY KEY)")
	c.Eventually(2*time.Minute, "the stream", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		_, err := c.jetStream(t, "r1").Stream(ctx, "quorate_demo_main")
		return err
	})
	c.KillNow("r4", "")
	c.configure(func(region map[string]any) bool { return region["name"] != "r4" }, "r4")
	c.applyMembers("region r4 is removed")
	leader := c.Leader("r1", "r2")
	js := c.jetStream(t, leader)
	c.Eventually(2*time.Minute, "the end of r4's vote", func(context.Context) error {
		if c.logged(leader, "no longer has a vote") == 0 {
			return errors.New("not logged")
		}
		return nil
	})
	c.Eventually(2*time.Minute, "three current replicas", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		stream, err := js.Stream(ctx, "quorate_demo_main")
		if err != nil {
			return err
		}
		if others := stream.CachedInfo().Cluster.Replicas; len(others) != 2 || !others[0].Current || !others[1].Current {
			return fmt.Errorf("%d replicas beside the leader, or not all current", len(others))
		}
		return nil
	})
	c.Eventually(time.Minute, "doctor to find the feed as strong as the database", func(context.Context) error {
		if out, _ := c.Paxosctl("doctor"); strings.Contains(out, "change feed survives") {
			return errors.New(out)
		}
		return nil
	})
	c.KillNow(c.other(leader, "r3", "r4"), sandbox.Sidecar)
	c.Exec(leader, "INSERT INTO t VALUES (1)")
	c.Eventually(2*time.Minute, "the row in the feed", func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		all, err := readFeed(ctx, js, "quorate_demo_main")
		if err == nil && !slices.ContainsFunc(all, func(m feedMessage) bool { return m.Op == "insert" }) {
			err = errors.New("not published")
		}
		return err
	})
}

// A feed that cannot publish shows in HEALTH and in the metrics, and the region stays healthy.
func TestInterruptedFeedIsReported(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 1, Feed: true, Settings: map[string]string{"feed.external_url": "nats://127.0.0.1:1"}})
	c.Exec(c.Leader(), "CREATE TABLE t (id int PRIMARY KEY)")
	c.Eventually(time.Minute, "the feed in HEALTH", func(ctx context.Context) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.desc.Regions[0].Address("probes")+"/readyz", nil)
		if err != nil {
			return err
		}
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		if err == nil && (response.StatusCode != http.StatusOK || !strings.Contains(string(text), "ok, but the change feed of main is interrupted")) {
			err = fmt.Errorf("%s: %s", response.Status, text)
		}
		return err
	})
	metrics := MetricsAt(t, c.desc.Regions[0].Address("probes"))
	if !strings.Contains(metrics, "\nquorate_feed_interrupted 1\n") || strings.Contains(metrics, "\nquorate_feed_lag_seconds 0\n") {
		t.Error("the metrics do not show the interruption")
	}
}
