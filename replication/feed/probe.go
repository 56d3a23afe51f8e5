package feed

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// ErrNoConversion says what is lost where ProbeStore fails.
var ErrNoConversion = errors.New("the change feed cannot keep its streams when one region becomes several, or several become one")

const (
	// probeWithin bounds ProbeStore. It is long because the machine may be busy.
	probeWithin = 30 * time.Second
	// probeName is the name of the probe's server, stream, subject and consumer.
	probeName = "probe"
)

// ProbeStore tries what this package relies on and NATS does not promise: the layout of JetStream's
// store, and how a server's peer id follows from its name. It runs a server without a listener in a
// temporary directory. An error wraps ErrNoConversion.
func ProbeStore(ctx context.Context) error { return probeStore(ctx, func(string) error { return nil }) }

// probeStore calls alter with the store that the server has written.
func probeStore(ctx context.Context, alter func(dir string) error) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("%w, because probe nats_store fails (%w)", ErrNoConversion, err)
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, probeWithin)
	defer cancel()
	dir, err := os.MkdirTemp("", "quorate-probe-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if err := withProbeServer(ctx, dir, fillProbeStore); err != nil {
		return fmt.Errorf("fill a store: %w", err)
	}
	if err := alter(dir); err != nil {
		return err
	}
	if err := convertProbeStore(dir); err != nil {
		return fmt.Errorf("convert the store: %w", err)
	}
	if err := withProbeServer(ctx, filepath.Join(dir, aloneDir), checkProbeStore); err != nil {
		return fmt.Errorf("read the converted store: %w", err)
	}
	return nil
}

func withProbeServer(ctx context.Context, dir string, use func(context.Context, jetstream.JetStream) error) error {
	s, err := StartServer(ServerConfig{ListenAddr: "127.0.0.1:0", StoreDir: dir, ServerName: probeName, Logger: slog.New(slog.DiscardHandler), inProcess: true})
	if err != nil {
		return err
	}
	defer s.Close()
	if have, want := s.server.Node(), peerID(probeName); have != want {
		return fmt.Errorf("JetStream knows the server as %s, not as %s", have, want)
	}
	nc, err := s.connect()
	if err != nil {
		return err
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	return use(ctx, js)
}

// fillProbeStore creates a stream with a message, and a consumer that asks for one replica.
func fillProbeStore(ctx context.Context, js jetstream.JetStream) error {
	stream, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: probeName, Subjects: []string{probeName}, Storage: jetstream.FileStorage})
	if err != nil {
		return err
	}
	if _, err := stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: probeName, Replicas: 1}); err != nil {
		return err
	}
	_, err = js.Publish(ctx, probeName, nil)
	return err
}

// convertProbeStore makes the store look like that of a cluster, prepares it for a server alone, and
// then for a cluster, which sets it aside in aloneDir.
func convertProbeStore(dir string) error {
	streams, err := streamsIn(dir)
	if err != nil {
		return err
	}
	if !slices.Equal(streams, []string{probeName}) {
		return fmt.Errorf("%s holds %q, not the one stream", streamsDir, streams)
	}
	if err := setReplicas(dir, 3, 3); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(dir, raftDir, metaGroup), 0o750); err != nil {
		return err
	}
	if err := prepareStore(dir, false); err != nil {
		return err
	}
	return prepareStore(dir, true)
}

// checkProbeStore expects all that fillProbeStore has created. The consumer's number of replicas
// shows that the server reads the descriptions that were rewritten.
func checkProbeStore(ctx context.Context, js jetstream.JetStream) error {
	stream, err := js.Stream(ctx, probeName)
	if err != nil {
		return err
	}
	if info := stream.CachedInfo(); info.Config.Replicas != 1 || info.State.Msgs != 1 {
		return fmt.Errorf("the stream has %d replicas and %d messages, not one of each", info.Config.Replicas, info.State.Msgs)
	}
	consumer, err := stream.Consumer(ctx, probeName)
	if err != nil {
		return err
	}
	if info := consumer.CachedInfo(); info.Config.Replicas != 0 || info.NumPending != 1 {
		return fmt.Errorf("the consumer asks for %d replicas and has %d messages to read, not 0 and 1", info.Config.Replicas, info.NumPending)
	}
	return nil
}
