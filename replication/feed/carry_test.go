package feed

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"quorate/test/eventually"
)

// A stream and its consumer go from a server alone into a cluster, whose other server is then left
// alone. The log is cut each time, so that a new stream would show a gap.
func TestStreamOutlastsItsServers(t *testing.T) {
	t.Parallel()
	l, dir, addrs := newLog(), t.TempDir(), map[string]string{}
	for _, name := range []string{"r1", "r2"} {
		addrs[name] = reservedAddress(t)
	}
	var want []string
	// step publishes one message, and has the consumer read it and nothing else.
	step := func(s *Server, replicas int) {
		t.Helper()
		l.void(2 * markEvery)
		want = append(want, position{Slot: l.next - 1}.messageID(7))
		cfg := configOf(s, l)
		cfg.Replicas = replicas
		p, stop := start(t, cfg)
		defer stop()
		waitFor(t, p, l.next)
		l.cut(l.next - markEvery)
		if got := ids(readAll(t, s.URL())); !slices.Equal(got, want) {
			t.Fatalf("the stream has %v, want %v", got, want)
		}
		stream := streamOf(t, s.URL())
		if len(want) == 1 {
			if _, err := stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "reader"}); err != nil {
				t.Fatal(err)
			}
		}
		eventually.True(t, 2*time.Minute, "the consumer's next message", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			consumer, err := stream.Consumer(ctx, "reader")
			if err != nil {
				return false
			}
			m, err := consumer.Next(jetstream.FetchMaxWait(time.Second))
			if err != nil {
				return false
			}
			if got := m.Headers().Get(jetstream.MsgIDHeader); got != want[len(want)-1] {
				t.Fatalf("the consumer reads %s of %v", got, want)
			}
			return m.DoubleAck(t.Context()) == nil
		})
	}
	r1 := startAlone(t, dir, "r1")
	step(r1, 1)
	r1.Close()

	startMember(t, dir, addrs, "r1", "r2").Close() // r2 never comes
	r1 = startAlone(t, dir, "r1")
	step(r1, 1)
	r1.Close()

	r1, r2 := startMember(t, dir, addrs, "r1", "r2"), startMember(t, dir, addrs, "r2", "r1")
	interruptRestore(t, r1)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	carried := make(chan error, 1)
	go func() { carried <- r1.Carry(ctx) }()
	eventually.True(t, 2*time.Minute, "r2 holds its publishers back", func() bool { return r2.checkCarried(ctx) != nil })
	if err := <-carried; err != nil || r1.carrying.pending() {
		t.Fatal(err, r1.carryStatus())
	}
	step(r1, 2)
	eventually.True(t, 2*time.Minute, "the last message and its acknowledgement on r2", func() bool {
		z, err := r2.server.Jsz(&server.JSzOptions{Accounts: true, Streams: true, Consumer: true})
		return err == nil && slices.ContainsFunc(z.AccountDetails, func(a *server.AccountDetail) bool {
			return len(a.Streams) == 1 && a.Streams[0].State.LastSeq == 3 && slices.ContainsFunc(a.Streams[0].Consumer, func(c *server.ConsumerInfo) bool {
				return c.Name == "reader" && c.AckFloor.Stream == 3
			})
		})
	})
	r1.Close()
	r2.Close()

	step(startAlone(t, dir, "r2"), 1)
	if WasClustered(filepath.Join(dir, "r2")) || exists(filepath.Join(dir, "r1", aloneDir)) {
		t.Error("a store keeps what it no longer needs")
	}
}

// interruptRestore leaves in the cluster what a crash during Carry does.
func interruptRestore(t *testing.T, s *Server) {
	t.Helper()
	nc, err := s.connect()
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	name := StreamName("test", "main")
	if err := os.WriteFile(filepath.Join(s.cfg.StoreDir, aloneDir, name+".begun"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	restore := server.JSApiStreamRestoreRequest{Config: server.StreamConfig{Name: name, Storage: server.FileStorage, Replicas: 2}}
	eventually.True(t, 2*time.Minute, "a restore that has begun", func() bool {
		if s.State() != "ready" {
			return false
		}
		err := request(t.Context(), nc, fmt.Sprintf(server.JSApiStreamRestoreT, name), restore, &server.JSApiStreamRestoreResponse{})
		return err == nil || server.IsNatsErr(err, server.JSStreamNameExistRestoreFailedErr)
	})
}

// No client can read while the server waits for the others, so that time does not count against a consumer.
func TestConsumerOutlastsTheWaitForACluster(t *testing.T) {
	t.Parallel()
	const threshold = 3 * time.Second
	dir := t.TempDir()
	fillAlone(t, dir, "r1")
	alone := startAlone(t, dir, "r1")
	if _, err := streamOf(t, alone.URL()).CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "idle", InactiveThreshold: threshold}); err != nil {
		t.Fatal(err)
	}
	alone.Close()

	waiting := startMember(t, dir, map[string]string{"r1": reservedAddress(t), "r2": reservedAddress(t)}, "r1", "r2")
	ctx, cancel := context.WithTimeout(t.Context(), threshold+2*time.Second) // JetStream adds up to a second
	defer cancel()
	if err := waiting.Carry(ctx); err != nil || !strings.Contains(waiting.NotCarried(), "waits for a leader") {
		t.Fatalf("without the other server Carry returns %v, and the obstacle is %q", err, waiting.NotCarried())
	}
	if !exists(filepath.Join(dir, "r1", aloneDir, streamsDir, StreamName("test", "main"), "obs", "idle")) {
		t.Error("the consumer was deleted from the store that was put aside")
	}
}
