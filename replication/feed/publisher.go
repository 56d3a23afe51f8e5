package feed

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"
)

// Defaults of Config.
const (
	DefaultMaxAge          = 7 * 24 * time.Hour
	DefaultMaxBytes        = 1 << 30
	DefaultDuplicateWindow = 2 * time.Second
	DefaultPendingMax      = 512
	DefaultAckTimeout      = 5 * time.Second
)

// pendingBytesMax bounds the memory of messages that wait for their acknowledgement;
// the first may exceed it.
const pendingBytesMax = 16 << 20

// Config of a publisher.
type Config struct {
	Cluster   string // name of the cluster, in subjects
	ClusterID string // distinguishes it from other clusters with that name
	// FormerIDs are those that the cluster had before recoveries. Their streams are replaced.
	FormerIDs []string
	// ContinuedIDs are those of them whose streams hold nothing that was lost, and stay.
	ContinuedIDs []string
	Shard        string
	Group        uint32
	Source       Source

	// Either Server, the embedded one, or URL, one or more servers of an external
	// cluster, separated by commas.
	Server *Server
	URL    string

	Replicas int           // of the stream; see ReplicasFor. 0: 1
	MaxAge   time.Duration // of messages, except that the last one always stays. 0: DefaultMaxAge
	MaxBytes int64         // of the stream, in each replica; the oldest messages are deleted first. 0: DefaultMaxBytes
	// DuplicateWindow is JetStream's, and nothing depends on it. It is short because,
	// if a stream's leader has lost track of a message, it refuses a second copy for
	// that long. 0: DefaultDuplicateWindow
	DuplicateWindow time.Duration

	PendingMax int           // messages published and not yet acknowledged. 0: DefaultPendingMax
	AckTimeout time.Duration // after this time a message counts as lost. 0: DefaultAckTimeout

	Logger *slog.Logger // names the shard itself. nil: slog.Default()
}

// ReplicasFor returns the number of replicas of a stream on the embedded servers of n
// regions: one on each, up to JetStream's limit.
func ReplicasFor(n int) int { return max(1, min(replicasMax, n)) }

const replicasMax = 5

func (c *Config) complete() error {
	var errs []error
	for _, f := range []struct{ name, value string }{
		{"cluster", c.Cluster}, {"cluster id", c.ClusterID}, {"shard", c.Shard},
	} {
		if f.value == "" {
			errs = append(errs, fmt.Errorf("%s: missing", f.name))
		}
	}
	if c.Group == 0 {
		errs = append(errs, errors.New("group: missing"))
	}
	if c.Source == nil {
		errs = append(errs, errors.New("source: missing"))
	}
	if (c.Server == nil) == (c.URL == "") {
		errs = append(errs, errors.New("server, url: one of them, and only one"))
	}
	if c.Replicas == 0 {
		c.Replicas = 1
	}
	if c.MaxAge == 0 {
		c.MaxAge = DefaultMaxAge
	}
	if c.MaxBytes == 0 {
		c.MaxBytes = DefaultMaxBytes
	}
	if c.DuplicateWindow == 0 {
		c.DuplicateWindow = DefaultDuplicateWindow
	}
	if c.PendingMax == 0 {
		c.PendingMax = DefaultPendingMax
	}
	if c.AckTimeout == 0 {
		c.AckTimeout = DefaultAckTimeout
	}
	if c.Replicas < 1 || c.Replicas > replicasMax {
		errs = append(errs, fmt.Errorf("replicas: %d is not 1 to 5", c.Replicas))
	}
	if c.MaxAge < 0 || c.MaxBytes < 0 || c.DuplicateWindow < 0 || c.PendingMax < 0 || c.AckTimeout < 0 {
		errs = append(errs, errors.New("max age, max bytes, duplicate window, pending max, ack timeout: must not be negative"))
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	return errors.Join(errs...)
}

// Status is the state of a publisher.
type Status struct {
	State     string // for people: "publishing", or what it is waiting for
	Running   bool
	Slot      uint64 // everything below is in the stream, or has nothing to publish; 0 if not known
	Published uint64 // messages acknowledged since the start, without those whose outcome a restart left open
	Refused   uint64 // times another publisher was found to have written
	Restarts  uint64 // times it resumed from the stream's last message, for whatever reason
	Gaps      uint64 // parts of the log that were truncated before they were published, and gap messages for consumers
	Err       error  // error behind the last restart; nil once it publishes again

	Interrupted time.Time // since when it has been connecting or failing; zero while it publishes
	Oldest      time.Time // commit time of the oldest transaction read and not yet acknowledged; zero: none
	Replicas    int       // servers that hold the stream; 0: not known
	Overtaken   string    // the consumers that have lost messages, and have not been told yet
}

// Lag returns for how long changes have waited to be published, or would have if there
// were any.
func (s Status) Lag(now time.Time) time.Duration {
	var lag time.Duration
	for _, since := range []time.Time{s.Interrupted, s.Oldest} {
		if !since.IsZero() {
			lag = max(lag, now.Sub(since))
		}
	}
	return lag
}

// Publisher publishes one shard's changes. Only one per cluster should run at a time,
// in the leader's region. Several do no harm, but waste work.
type Publisher struct {
	cfg      Config
	subjects subjects

	mu     sync.Mutex
	status Status // guarded by mu

	// answered has the last answer of each consumer. One run at a time uses it, while it holds its upkeep.
	answered map[string]*server.ConsumerInfo
}

// New checks the configuration. It starts nothing.
func New(cfg Config) (*Publisher, error) {
	if err := cfg.complete(); err != nil {
		return nil, fmt.Errorf("feed: %w", err)
	}
	return &Publisher{
		cfg:      cfg,
		subjects: newSubjects(cfg.Cluster, cfg.Shard),
		status:   Status{State: "not started"},
	}, nil
}

// Status returns how the publisher stands. It may be called at any time.
func (p *Publisher) Status() Status {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.status
}

func (p *Publisher) update(f func(*Status)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.status)
}

// Waits between sessions.
const (
	retryMin = 50 * time.Millisecond
	retryMax = 5 * time.Second
)

// Run publishes until ctx ends, and then returns nil. It never gives up; Status says
// what it is waiting for. It may be called again.
func (p *Publisher) Run(ctx context.Context) error {
	p.update(func(s *Status) { s.Running, s.State, s.Interrupted = true, "connecting", time.Now() })
	defer p.update(func(s *Status) {
		*s = Status{State: "stopped", Published: s.Published, Refused: s.Refused, Restarts: s.Restarts, Gaps: s.Gaps}
	})
	wait := retryMin
	logged := ""
	for {
		err := p.session(ctx)
		if ctx.Err() != nil {
			return nil
		}
		if p.Status().Interrupted.IsZero() {
			wait, logged = retryMin, ""
		}
		p.update(func(s *Status) {
			s.Restarts++
			if s.Interrupted.IsZero() {
				s.Interrupted = time.Now()
			}
			s.State, s.Err = "retrying after an error: "+err.Error(), err
			if errors.Is(err, errRefused) {
				s.Refused++
			}
		})
		// Log the same error only once.
		if text := err.Error(); text != logged {
			logged = text
			p.cfg.Logger.Warn("change feed interrupted: resuming after the stream's last message", "err", err)
		}
		timer := time.NewTimer(wait)
		select {
		case <-ctx.Done():
			timer.Stop()
			return nil
		case <-timer.C:
		}
		wait = min(2*wait, retryMax)
	}
}

// session is one connection: it reads the stream's last message, and publishes until
// the first error. Nothing outlives it, and a message that the connection's buffer
// sends late is refused.
func (p *Publisher) session(ctx context.Context) error {
	if s := p.cfg.Server; s != nil && s.clustered {
		once, cancel := p.call(ctx)
		defer cancel()
		if err := s.checkCarried(once); err != nil {
			return err
		}
	}
	nc, err := p.connect()
	if err != nil {
		return fmt.Errorf("connect to NATS: %w", err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc,
		jetstream.WithPublishAsyncMaxPending(p.cfg.PendingMax+1), // the window below sets the limit
		jetstream.WithPublishAsyncTimeout(p.cfg.AckTimeout))
	if err != nil {
		return fmt.Errorf("open JetStream: %w", err)
	}
	stream, err := p.openStream(ctx, js)
	if err != nil {
		return err
	}
	tail, err := p.readTail(ctx, stream)
	if err != nil {
		return err
	}
	p.update(func(s *Status) { s.State, s.Slot = "publishing", tail.next })
	r := &run{
		publisher: p,
		conn:      nc,
		stream:    stream,
		window:    window{js: js, last: tail.sequence, max: p.cfg.PendingMax},
		at:        tail.at,
		renderer:  newRenderer(p.subjects, bodyBytesMax(nc.MaxPayload(), p.cfg.MaxBytes, stream.CachedInfo().Config)),
	}
	r.setDebts(debtsOf(stream.CachedInfo().Config))
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return r.publish(ctx, tail.next) })
	g.Go(func() error { return r.maintain(ctx, js) })
	err = g.Wait()
	acked := r.window.takeAcked()
	p.update(func(s *Status) { s.Published += acked })
	return err
}

func (p *Publisher) connect() (*nats.Conn, error) {
	options := []nats.Option{
		nats.Name("quorate feed " + p.cfg.Shard),
		nats.NoReconnect(),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			p.cfg.Logger.Debug("change feed: NATS connection error", "err", err)
		}),
		nats.Timeout(p.cfg.AckTimeout),
		nats.PingInterval(p.cfg.AckTimeout),
		nats.MaxPingsOutstanding(2),
	}
	if p.cfg.Server != nil {
		return p.cfg.Server.connect(options...)
	}
	return nats.Connect(p.cfg.URL, options...)
}

// run publishes during one session.
type run struct {
	publisher *Publisher
	conn      *nats.Conn
	window    window
	renderer  *renderer

	at   position    // of the last message published
	room int64       // bytes that the stream can take at least
	idle atomic.Bool // publish waits for the log

	gapDue atomic.Bool                        // one of debts is
	wake   atomic.Pointer[context.CancelFunc] // ends publish's wait for the log

	upkeep sync.Mutex // held while messages are deleted, or the stream is changed
	stream jetstream.Stream
	debts  debts
}

// read waits for the log from a slot on. A gap message that is due ends the wait.
func (r *run) read(ctx context.Context, next uint64) (_ Batch, woken bool, _ error) {
	reading, wake := context.WithCancel(ctx)
	defer wake()
	r.wake.Store(&wake)
	r.idle.Store(true)
	defer r.idle.Store(false)
	batch, err := r.publisher.cfg.Source.Read(reading, next)
	return batch, err != nil && reading.Err() != nil && ctx.Err() == nil, err
}

// publish publishes the log from slot next on.
func (r *run) publish(ctx context.Context, next uint64) error {
	for {
		if err := r.payDebts(ctx, next); err != nil {
			return err
		}
		batch, woken, err := r.read(ctx, next)
		if woken {
			continue
		}
		if cut, ok := errors.AsType[*CutError](err); ok {
			if next, err = r.reportGap(ctx, next, cut.Base); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return fmt.Errorf("read the log from slot %d: %w", next, err)
		}
		if batch.Next <= next {
			panic(fmt.Sprintf("feed: a read from slot %d ended at %d", next, batch.Next))
		}
		// A slot's messages depend on the log alone. If the slot of the stream's last
		// message has none, the stream belongs to another log.
		if r.at.Ordinal > 0 && next == r.at.Slot && (len(batch.Items) == 0 || batch.Items[0].Slot != next) {
			return fmt.Errorf("the stream ends with message %s, but slot %d holds no transaction: the stream belongs to another log",
				r.at.messageID(r.publisher.cfg.Group), next)
		}
		if len(batch.Items) > 0 {
			r.publisher.update(func(s *Status) { s.Oldest = batch.Items[0].Payload.Header.CommitTime })
		}
		item, err := r.items(ctx, batch.Items)
		if cut, ok := errors.AsType[*CutError](err); ok {
			// The commit is in the log, but its fragments are not.
			if next, err = r.reportGap(ctx, item.Slot, max(cut.Base, item.Slot)); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return err
		}
		if err := r.marks(ctx, batch.Next); err != nil {
			return err
		}
		// Do this before waiting for more of the log, and before the batch's memory is
		// reused.
		if err := r.settle(ctx, batch.Next); err != nil {
			return err
		}
		next = batch.Next
	}
}

// settle waits until all that was published is acknowledged.
func (r *run) settle(ctx context.Context, next uint64) error {
	err := r.window.drain(ctx)
	acked := r.window.takeAcked()
	r.publisher.update(func(s *Status) {
		s.Published += acked
		if err == nil {
			s.Slot = next
			s.caughtUp()
		}
	})
	return err
}

// caughtUp records that the stream has all that was read from the log.
func (s *Status) caughtUp() { s.Err, s.Interrupted, s.Oldest = nil, time.Time{}, time.Time{} }

// items publishes items. After an error it returns the item at which it occurred.
func (r *run) items(ctx context.Context, items []Item) (*Item, error) {
	for i := range items {
		if err := r.item(ctx, &items[i]); err != nil {
			return &items[i], err
		}
	}
	return nil, nil
}

func (r *run) item(ctx context.Context, item *Item) error {
	if err := r.marks(ctx, item.Slot); err != nil {
		return err
	}
	var skip uint64
	if item.Slot == r.at.Slot {
		skip = r.at.Ordinal
	}
	var seen uint64
	err := r.renderer.render(item, func(m message) error {
		seen = m.at.Ordinal
		if seen <= skip {
			return nil
		}
		return r.send(ctx, m)
	})
	if err == nil && seen < skip {
		return fmt.Errorf("the stream holds message %d of slot %d, which has only %d: the stream belongs to another log", skip, item.Slot, seen)
	}
	return err
}

// marks publishes the position messages that are due up to slot.
func (r *run) marks(ctx context.Context, slot uint64) error {
	for m := nextMark(r.at.Slot); m <= slot; m = nextMark(r.at.Slot) {
		if err := r.send(ctx, positionMessage(r.publisher.subjects, m)); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) reportGap(ctx context.Context, from, base uint64) (next uint64, err error) {
	if base < from {
		return 0, fmt.Errorf("read the log from slot %d: it claims to be truncated up to %d", from, base)
	}
	if err := r.send(ctx, gapMessage(r.publisher.subjects, from, base)); err != nil {
		return 0, err
	}
	if err := r.settle(ctx, base+1); err != nil {
		return 0, err
	}
	r.publisher.update(func(s *Status) { s.Gaps++ })
	r.publisher.cfg.Logger.Error("change feed has a gap: the log was truncated before it was published, or the cluster was recovered; consumers must reload their copy",
		"from_slot", from, "to_slot", base)
	return base + 1, nil
}

func (r *run) send(ctx context.Context, m message) error {
	if m.at.Slot < r.at.Slot || m.at.Slot == r.at.Slot && m.at.Ordinal <= r.at.Ordinal && r.at != (position{}) {
		panic(fmt.Sprintf("feed: message %v after %v", m.at, r.at))
	}
	if err := r.reserve(ctx, m); err != nil {
		return err
	}
	if err := r.window.publish(ctx, r.publisher.cfg.Group, m); err != nil {
		return err
	}
	r.at = m.at
	return nil
}
