package feed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"quorate/test/eventually"
	"quorate/test/skip"
)

func TestJetStreamThatIsOffAsksForARestart(t *testing.T) {
	s, w := startServer(t), &Watch{LookEvery: time.Millisecond}
	if err := s.server.ShutdownJetStream(); err != nil { // as it does at a full disk
		t.Fatal(err)
	}
	if err := w.Run(t.Context(), s); err == nil || !strings.Contains(w.Trouble(), "turned itself off") {
		t.Fatalf("%v, and the trouble is %q", err, w.Trouble())
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended, next := make(chan error), startServer(t)
	go func() { ended <- w.Run(ctx, next) }()
	eventually.True(t, 2*time.Minute, "the next server has proved itself", func() bool { return w.Trouble() == "" })
	if cancel(); <-ended != nil {
		t.Error("a server that works is restarted")
	}
}

func TestVerdictsOnAReplica(t *testing.T) {
	w := &Watch{}
	// looks returns after how many looks the watch asks for a restart; 0 if it does not.
	looks := func(at func(look uint64) Replica) uint64 {
		var seen map[string]progress
		for look := uint64(1); look < 200; look++ {
			r := at(look)
			r.Stream, r.loaded = "s", true
			if seen = w.compare(seen, []Replica{r}); w.judgeReplicas(seen) != nil {
				w.restarts++
				return look
			}
		}
		return 0
	}
	for name, at := range map[string]func(uint64) Replica{
		"is idle":             func(uint64) Replica { return Replica{Own: 5, Leader: 5} },
		"follows":             func(n uint64) Replica { return Replica{Own: n, Leader: n + 1} },
		"is slow to catch up": func(n uint64) Replica { return Replica{Own: n / 3, Leader: 1000} },
	} {
		if n := looks(at); n != 0 || w.Trouble() != "" {
			t.Errorf("a replica that %s is restarted at look %d: %s", name, n, w.Trouble())
		}
	}
	still := func(spare bool) func(uint64) Replica {
		return func(uint64) Replica { return Replica{Own: 5, Leader: 6, Spare: spare} }
	}
	first := looks(still(true))
	if first == 0 || len(w.discards) > 0 {
		t.Fatalf("one that stands still is restarted at look %d, and %v are discarded", first, w.discards)
	}
	if n := looks(still(false)); n <= first || len(w.discards) > 0 {
		t.Errorf("one that the others need is restarted again at look %d, and %v are discarded", n, w.discards)
	}
	if looks(still(true)); len(w.discards) != 1 || w.Trouble() == "" {
		t.Errorf("after restarts %v are discarded, and the trouble is %q", w.discards, w.Trouble())
	}
}

// All servers lose power, and two of them forget the last messages. The third has then applied
// entries of a Raft log that the others fill again. Its consumer outlasts the repair, and is told when
// the stream overflows.
func TestReplicaAfterALossOfPower(t *testing.T) {
	skip.Unless(t, skip.Long) // It waits for elections of NATS.
	t.Parallel()
	dir, names, l := t.TempDir(), []string{"r1", "r2", "r3"}, newLog()
	addrs, servers := map[string]string{}, map[string]*Server{}
	for _, name := range names {
		addrs[name] = reservedAddress(t)
	}
	launch := func(some ...string) {
		for _, name := range some {
			servers[name] = startMember(t, dir, addrs, name, names...)
		}
	}
	publish := func(messages uint64) {
		cfg := configOf(servers["r1"], l)
		cfg.Replicas = 3
		p, stop := start(t, cfg)
		defer stop()
		for range messages {
			l.void(2 * markEvery)
			waitFor(t, p, l.next)
		}
		awaitThreeReplicas(t, p)
	}
	current := func(name string) bool {
		replicas, _ := servers[name].Replicas(t.Context())
		return len(replicas) == 1 && replicas[0].Own == replicas[0].Leader
	}
	launch(names...)
	publish(5)
	// next returns the sequence number that a consumer gets next; 0 if it does not answer.
	next := func(stream jetstream.Stream, name string) uint64 {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		c, err := stream.Consumer(ctx, name)
		if err != nil {
			return 0
		}
		msg, err := c.Next(jetstream.FetchMaxWait(2 * time.Second))
		if err != nil || msg.DoubleAck(ctx) != nil {
			return 0
		}
		meta, _ := msg.Metadata() // it has been acknowledged, so it is of JetStream
		return meta.Sequence.Stream
	}
	stream, onlyInR3 := streamOf(t, servers["r1"].URL()), ""
	for i := 0; onlyInR3 == ""; i++ { // JetStream chooses the server
		c, err := stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: fmt.Sprint("c", i), Replicas: 1, AckWait: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		if info := c.CachedInfo(); info.Cluster.Leader == "r3" {
			onlyInR3 = info.Name
		} else if err := stream.DeleteConsumer(t.Context(), info.Name); err != nil {
			t.Fatal(err)
		}
	}
	eventually.True(t, 2*time.Minute, "the consumer reads", func() bool { return next(stream, onlyInR3) > 0 })
	eventually.True(t, 2*time.Minute, "all have the stream", func() bool { return current("r1") && current("r2") && current("r3") })
	for _, name := range names[:2] {
		eventually.True(t, 2*time.Minute, "a copy of the files of "+name, func() bool {
			flushed := filepath.Join(dir, name+".flushed")
			return errors.Join(os.RemoveAll(flushed), os.CopyFS(flushed, os.DirFS(filepath.Join(dir, name)))) == nil
		})
	}
	publish(40)
	eventually.True(t, 2*time.Minute, "r3 has all messages", func() bool { return current("r3") })
	for _, name := range names {
		servers[name].Close()
	}
	for _, name := range names[:2] {
		store := filepath.Join(dir, name)
		if err := errors.Join(os.RemoveAll(store), os.Rename(store+".flushed", store)); err != nil {
			t.Fatal(err)
		}
	}
	launch("r1", "r2")
	publish(10)

	w := &Watch{LookEvery: 250 * time.Millisecond}
	for restarts := 0; ; restarts++ {
		if err := w.Prepare(filepath.Join(dir, "r3")); err != nil || restarts > 4 {
			t.Fatalf("after %d restarts: %s: %v", restarts, w.Trouble(), err)
		}
		launch("r3")
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- w.Run(ctx, servers["r3"]) }()
		eventually.True(t, 2*time.Minute, "r3 catches up, or is restarted", func() bool { return len(ended) > 0 || current("r3") && w.Trouble() == "" })
		cancel()
		err := <-ended
		if err == nil {
			break
		}
		t.Log(err)
		servers["r3"].Close()
	}
	publish(5)
	eventually.True(t, 2*time.Minute, "r3 follows", func() bool { return current("r3") })
	stream = streamOf(t, servers["r1"].URL())
	var got uint64
	eventually.True(t, 2*time.Minute, "the consumer reads again", func() bool { got = next(stream, onlyInR3); return got > 0 })
	if got > 2 {
		t.Errorf("the consumer skips to message %d", got)
	}

	cfg := configOf(servers["r1"], l)
	cfg.Replicas, cfg.MaxBytes = 3, 32<<10
	p, _ := start(t, cfg)
	l.void(300 * 2 * markEvery)
	waitFor(t, p, l.next)
	eventually.True(t, 2*time.Minute, "a gap message for the consumer", func() bool { next(stream, onlyInR3); return p.Status().Gaps > 0 })
}

// awaitThreeReplicas waits for the third replica of a stream that began with two, because one server was late.
func awaitThreeReplicas(t *testing.T, p *Publisher) {
	t.Helper()
	eventually.True(t, time.Minute, "three replicas", func() bool { return p.Status().Replicas == 3 })
}
