package feed

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"quorate/test/eventually"
)

// fullStream is a small stream that is filled with position messages.
type fullStream struct {
	*testing.T
	log    *log
	cfg    Config
	stream jetstream.Stream
	p      *Publisher
	stop   func()
}

func newFullStream(t *testing.T) *fullStream {
	s := &fullStream{T: t, log: newLog()}
	s.cfg = configOf(startServer(t), s.log)
	s.cfg.MaxBytes = 32 << 10 // about 170 messages
	s.p, s.stop = start(t, s.cfg)
	s.publish(1)
	s.stream = streamOf(t, s.cfg.Server.URL())
	return s
}

func (s *fullStream) publish(messages uint64) {
	s.log.void(messages * 2 * markEvery)
	waitFor(s.T, s.p, s.log.next)
}

func (s *fullStream) restart() {
	s.stop()
	s.p, s.stop = start(s.T, s.cfg)
}

func (s *fullStream) consumer(name string, filters ...string) jetstream.Consumer {
	c, err := s.stream.CreateConsumer(s.Context(), jetstream.ConsumerConfig{Durable: name, FilterSubjects: filters, AckPolicy: jetstream.AckNonePolicy})
	if err != nil {
		s.Fatal(err)
	}
	return c
}

// read returns the gap messages among the next messages of a consumer.
func (s *fullStream) read(c jetstream.Consumer, messages int) (gaps []string) {
	batch, err := c.FetchNoWait(messages)
	if err != nil {
		s.Fatal(err)
	}
	for msg := range batch.Messages() {
		if strings.HasSuffix(msg.Subject(), ".gap") {
			gaps = append(gaps, string(msg.Data()))
		}
	}
	return gaps
}

func TestConsumerGetsEveryChangeOrAGap(t *testing.T) {
	t.Parallel()
	t.Run("one that was away, across a change of publisher", func(t *testing.T) {
		t.Parallel()
		s := newFullStream(t)
		away, current := s.consumer("away"), s.consumer("current")
		s.consumer("of-a-quiet-table", "quorate.test.main.public.quiet")
		for range 10 {
			s.publish(50)
			if gaps := s.read(current, 1000); len(gaps) > 0 {
				t.Fatalf("a consumer that does not read disturbs another: %v", gaps)
			}
		}
		if got := s.p.Status().Overtaken; got != "away" {
			t.Fatalf("overtaken: %q", got)
		}
		s.restart()
		gaps := s.read(away, 1000)
		eventually.True(t, 2*time.Minute, "a gap message", func() bool { gaps = append(gaps, s.read(away, 1000)...); return len(gaps) > 0 })
		var gap struct {
			Slot, From, To uint64
			Consumers      []string
		}
		if err := json.Unmarshal([]byte(gaps[0]), &gap); err != nil || gap.From != 2*markEvery || gap.To != s.log.next-1 || gap.Slot != s.log.next || len(gap.Consumers) != 1 {
			t.Errorf("%s: %v", gaps[0], err)
		}
		eventually.True(t, 2*time.Minute, "nothing is owed", func() bool { return s.p.Status().Overtaken == "" })
		s.restart()
		s.publish(50)
		if gaps := s.read(away, 1000); len(gaps) > 0 {
			t.Errorf("it gets another gap: %v", gaps)
		}
	})
	t.Run("one that is slower than the feed", func(t *testing.T) {
		t.Parallel()
		s := newFullStream(t)
		slow := s.consumer("slow")
		s.publish(300)
		s.read(slow, 1)
		eventually.True(t, 2*time.Minute, "a gap message", func() bool { return s.p.Status().Gaps == 1 })
		for range 40 {
			if s.publish(10); len(s.read(slow, 1)) > 0 {
				return
			}
		}
		t.Error("its gap message was deleted too")
	})
	t.Run("a limit that is lowered", func(t *testing.T) {
		t.Parallel()
		s := newFullStream(t)
		s.consumer("away")
		s.publish(100)
		s.cfg.MaxBytes /= 4
		s.restart()
		eventually.True(t, 2*time.Minute, "the limit applies", func() bool {
			info, err := s.stream.Info(t.Context())
			return err == nil && info.Config.MaxBytes == s.cfg.MaxBytes
		})
		if got := s.p.Status().Overtaken; got != "away" {
			t.Fatalf("overtaken: %q", got)
		}
		if err := s.stream.DeleteConsumer(t.Context(), "away"); err != nil {
			t.Fatal(err)
		}
		eventually.True(t, 2*time.Minute, "nothing is owed", func() bool { return s.p.Status().Overtaken == "" })
		if n := s.p.Status().Gaps; n > 0 {
			t.Errorf("%d gap messages for a consumer that was deleted", n)
		}
	})
}
