package feed

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"quorate/test/eventually"
)

// All servers but one leave. Among them is the only one with the position of a consumer, and with three servers also both
// that have the stream.
func TestLeavingServersHandOver(t *testing.T) {
	t.Parallel()
	for _, names := range [][]string{{"r1", "r2"}, {"r1", "r2", "r3"}} {
		t.Run(fmt.Sprint(len(names), " servers"), func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			want := fillAlone(t, dir, "r1")
			servers := startMembers(t, dir, names...)
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			if err := servers["r1"].Carry(ctx); err != nil || servers["r1"].NotCarried() != "" {
				t.Fatal(err, servers["r1"].NotCarried())
			}
			eventually.True(t, time.Minute, "all servers have a vote", func() bool {
				return !slices.ContainsFunc(names, func(name string) bool { ids, _ := servers[name].peers(); return len(ids) < len(names) })
			})
			stream := streamOf(t, servers["r1"].URL())
			leaving := []string{readOneWithOneReplica(t, stream, "single")}
			if holders := stream.CachedInfo().Cluster; len(names) > 2 {
				leaving = []string{holders.Leader, holders.Replicas[0].Name}
			}
			heir := names[slices.IndexFunc(names, func(name string) bool { return !slices.Contains(leaving, name) })]

			departures, now := Departures{Server: servers[heir]}, time.Now()
			eventually.NoError(t, 2*time.Minute, "the others have no vote", func(ctx context.Context) error {
				_, err := departures.RemoveOne(ctx, now, nil, leaving...)
				if slices.ContainsFunc(leaving, servers[heir].Votes) {
					return errors.Join(errors.New("one still votes"), err)
				}
				return nil
			})
			for _, s := range servers {
				s.Close()
			}
			alone := startAlone(t, dir, heir)
			if got := ids(readAll(t, alone.URL())); !slices.Equal(got, want) {
				t.Errorf("the server that stays has %v, want %v", got, want)
			}
			for name, position := range map[string]uint64{"reader": 0, "single": 1} {
				consumer, err := streamOf(t, alone.URL()).Consumer(ctx, name)
				if err != nil {
					t.Errorf("consumer %s: %v", name, err)
				} else if got := consumer.CachedInfo().AckFloor.Stream; got != position {
					t.Errorf("consumer %s has acknowledged message %d, want %d", name, got, position)
				}
			}
		})
	}
}

// readOneWithOneReplica creates a durable consumer with one replica, acknowledges a message, and returns the consumer's server.
func readOneWithOneReplica(t *testing.T, stream jetstream.Stream, name string) string {
	t.Helper()
	consumer, err := stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: name, Replicas: 1})
	if err != nil {
		t.Fatal(err)
	}
	var message jetstream.Msg
	eventually.NoError(t, time.Minute, "the new consumer is known on the routes", func(context.Context) (err error) {
		message, err = consumer.Next(jetstream.FetchMaxWait(5 * time.Second))
		return err
	})
	if err := message.DoubleAck(t.Context()); err != nil {
		t.Fatal(err)
	}
	return consumer.CachedInfo().Cluster.Leader
}

// One question without an answer does not cost a leaving server its vote, but a long silence does.
func TestSilentLeaver(t *testing.T) {
	t.Parallel()
	departures, lost, began := Departures{Server: startServer(t)}, &leaver{name: "lost"}, time.Now()
	for _, silence := range []time.Duration{0, silenceMax - time.Second, silenceMax} {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		err := departures.handOver(ctx, began.Add(silence), lost, nil)
		cancel()
		if mayGo := err == nil; mayGo != (silence == silenceMax) {
			t.Errorf("after a silence of %v: %v", silence, err)
		}
	}
}
