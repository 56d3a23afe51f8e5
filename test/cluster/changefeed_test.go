package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"quorate/deploy/sandbox"
)

// jetStream connects to the change feed's server in a region.
func (c *Cluster) jetStream(t *testing.T, region string) jetstream.JetStream {
	t.Helper()
	certificates := sandbox.CertificateDir(c.Dir)
	nc, err := nats.Connect(c.Region(region).NATSURL, nats.RootCAs(filepath.Join(certificates, "ca.crt")),
		nats.ClientCert(filepath.Join(certificates, "feed.crt"), filepath.Join(certificates, "feed.key")))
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

// feedMessage is what the tests read in a message of the change feed.
type feedMessage struct {
	Slot    uint64
	Op      string
	Schema  string
	Table   string
	New     map[string]string
	Shard   string
	Step    string
	After   uint64
	Schemas []string
	DDL     json.RawMessage
}

// readFeed returns what a stream holds at the moment.
func readFeed(ctx context.Context, js jetstream.JetStream, name string) ([]feedMessage, error) {
	// A request made while JetStream elects its leader is never answered.
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	stream, err := js.Stream(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	info, err := stream.Info(ctx)
	if err != nil {
		return nil, err
	}
	consumer, err := stream.OrderedConsumer(ctx, jetstream.OrderedConsumerConfig{})
	if err != nil {
		return nil, err
	}
	var all []feedMessage
	messages, err := consumer.Messages()
	if err != nil {
		return nil, err
	}
	defer messages.Stop()
	for uint64(len(all)) < info.State.Msgs {
		m, err := messages.Next(jetstream.NextContext(ctx))
		if err != nil {
			return nil, fmt.Errorf("%s: message %d of %d: %w", name, len(all)+1, info.State.Msgs, err)
		}
		var one feedMessage
		if err := json.Unmarshal(m.Data(), &one); err != nil {
			return nil, fmt.Errorf("%s: %s: %w", name, m.Data(), err)
		}
		all = append(all, one)
	}
	return all, nil
}

// changesOf puts the changes of a shard's table together from main's stream and its own, as
// a consumer does that needs them in order.
func changesOf(ctx context.Context, js jetstream.JetStream, shard, schema, table string) ([]feedMessage, error) {
	main, err := readFeed(ctx, js, "quorate_demo_main")
	if err != nil {
		return nil, err
	}
	var own []feedMessage
	if slices.ContainsFunc(main, func(m feedMessage) bool { return m.Shard == shard && m.Step == "apart" }) {
		if own, err = readFeed(ctx, js, "quorate_demo_"+shard); err != nil {
			return nil, err
		}
	}
	var changes []feedMessage
	apart := false
	for _, m := range main {
		switch {
		case m.Op == "gap":
			return nil, errors.New("main's stream has a gap")
		case m.Schema == schema && m.Table == table:
			if apart {
				return nil, fmt.Errorf("slot %d of main has a change of %s, which has a log of its own", m.Slot, shard)
			}
			changes = append(changes, m)
		case m.Shard == shard && m.Step == "apart":
			apart = true
			from := slices.IndexFunc(own, func(o feedMessage) bool { return o.Step == "opened" && o.After == m.Slot })
			if from < 0 {
				return nil, fmt.Errorf("the stream of %s does not go on from slot %d of main", shard, m.Slot)
			}
			for own = own[from+1:]; len(own) > 0 && own[0].Step != "closed"; own = own[1:] {
				if own[0].Schema == schema && own[0].Table == table {
					changes = append(changes, own[0])
				}
			}
		case m.Shard == shard && m.Step == "folded":
			if apart = false; len(own) == 0 || own[0].Slot != m.After {
				return nil, fmt.Errorf("main goes on from slot %d of %s, where its stream does not end", m.After, shard)
			}
		}
	}
	return changes, nil
}

// checkFeed compares the change feed with what the clients were told: in each client's order,
// every acknowledged row once, and none that was never tried.
func (a *Appender) checkFeed(t *testing.T, js jetstream.JetStream, shard string) {
	t.Helper()
	a.mu.Lock()
	defer a.mu.Unlock()
	Eventually(t, time.Minute, "the changes of "+shard+" in the feed", func(ctx context.Context) error {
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

// consumes fails the test unless the next row that the durable consumer "reader" gets from a machine
// without TLS has this id. With create it first makes that consumer.
func (m *machine) consumes(id int, create bool) {
	m.t.Helper()
	Eventually(m.t, time.Minute, fmt.Sprint("row ", id, " in the feed"), func(ctx context.Context) error {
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
		next, err := consumer.Next(jetstream.FetchMaxWait(time.Second))
		if err != nil {
			return err
		}
		var row feedMessage
		if err := json.Unmarshal(next.Data(), &row); err != nil || row.New["id"] != fmt.Sprint(id) {
			m.t.Fatalf("the consumer gets %s, want row %d", next.Data(), id)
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
	if out, _ := c.Paxosctl("doctor"); strings.Contains(out, "change feed survives") {
		t.Errorf("paxosctl doctor: %s", out)
	}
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
