package feed

import (
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"quorate/test/eventually"
	"quorate/test/skip"
)

// The server of two consumers is down while the stream overflows. Only the one that has lost messages is owed a gap.
func TestSilentConsumerIsJudgedByItsLastAnswer(t *testing.T) {
	skip.Unless(t, skip.Long) // It waits for consumers that do not answer.
	t.Parallel()
	dir, l, addrs := t.TempDir(), newLog(), map[string]string{"r1": reservedAddress(t), "r2": reservedAddress(t), "r3": reservedAddress(t)}
	launch := func(name string) *Server { return startMember(t, dir, addrs, name, "r1", "r2", "r3") }
	r1, _, r3 := launch("r1"), launch("r2"), launch("r3")
	cfg := configOf(r1, l)
	cfg.Replicas, cfg.MaxBytes = 3, 32<<10 // about 170 messages
	p, _ := start(t, cfg)
	publish := func(messages uint64) {
		l.void(messages * 2 * markEvery)
		waitFor(t, p, l.next)
	}
	publish(1)
	eventually.True(t, 2*time.Minute, "r3 has the stream", func() bool {
		replicas, _ := r3.Replicas(t.Context())
		return len(replicas) == 1 && replicas[0].Own > 0
	})
	stream := streamOf(t, r1.URL())
	inR3 := func(prefix string, cfg jetstream.ConsumerConfig) string {
		for i := 0; ; i++ { // JetStream chooses the server
			cfg.Durable, cfg.Replicas = fmt.Sprint(prefix, i), 1
			c, err := stream.CreateConsumer(t.Context(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			if c.CachedInfo().Cluster.Leader == "r3" {
				return cfg.Durable
			}
			if err := stream.DeleteConsumer(t.Context(), cfg.Durable); err != nil {
				t.Fatal(err)
			}
		}
	}
	spared := inR3("quiet", jetstream.ConsumerConfig{FilterSubject: "quorate.test.main.public.quiet"})
	overtaken := inR3("all", jetstream.ConsumerConfig{DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: 60})
	publish(190) // the first deletion has both answers
	if got := p.Status().Overtaken; got != "" {
		t.Fatalf("overtaken at the first deletion: %q", got)
	}

	r3.Close()
	publish(60)
	if got := p.Status().Overtaken; got != overtaken {
		t.Fatalf("overtaken: %q, want %q", got, overtaken)
	}
	launch("r3")
	eventually.True(t, 2*time.Minute, "nothing is owed to the other one", func() bool {
		info, err := stream.Info(t.Context())
		if err == nil && debtsOf(info.Config)[spared].Due {
			t.Fatal("a gap message is due to a consumer that has lost nothing")
		}
		return err == nil && debtsOf(info.Config)[spared] == debt{}
	})
}
