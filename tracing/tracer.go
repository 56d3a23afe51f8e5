package tracing

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"quorate/replication/entry"
)

// Defaults of Config.
const (
	DefaultQueueSpansMax = 8192
	DefaultBatchDelay    = time.Second
	DefaultExportTimeout = 5 * time.Second
)

// Config says where spans are sent.
type Config struct {
	// URL is an OTLP gRPC collector, such as http://127.0.0.1:4317. With http there is
	// no TLS, with https the system's CAs apply. Empty: the environment's, or off.
	URL string

	ClusterID string // part of every trace id, and attribute quorate.cluster
	Region    string

	// SampleRatio is the share, above 0 and up to 1, of commits without a client's
	// traceparent that are traced. It must be the same in all regions, or traces are
	// incomplete. A client's sampled flag has priority.
	SampleRatio float64

	QueueSpansMax int           // finished spans waiting for export; more are dropped. 0: DefaultQueueSpansMax
	BatchDelay    time.Duration // how long a finished span waits at most. 0: DefaultBatchDelay
	ExportTimeout time.Duration // for one batch, including retries. 0: DefaultExportTimeout

	Logger *slog.Logger // nil: slog.Default()
}

func (c *Config) complete() error {
	var errs []error
	u, err := url.Parse(c.URL)
	switch {
	case err != nil:
		errs = append(errs, fmt.Errorf("url: %w", err))
	case u.Scheme != "http" && u.Scheme != "https" || u.Host == "":
		errs = append(errs, fmt.Errorf("url: %q is not http://HOST:PORT or https://HOST:PORT", c.URL))
	}
	if c.ClusterID == "" {
		errs = append(errs, errors.New("cluster id: missing"))
	}
	if c.Region == "" {
		errs = append(errs, errors.New("region: missing"))
	}
	if !(c.SampleRatio > 0 && c.SampleRatio <= 1) {
		errs = append(errs, fmt.Errorf("sample ratio: %v is not above 0 and at most 1; to turn tracing off, leave the url empty", c.SampleRatio))
	}
	if c.QueueSpansMax == 0 {
		c.QueueSpansMax = DefaultQueueSpansMax
	}
	if c.BatchDelay == 0 {
		c.BatchDelay = DefaultBatchDelay
	}
	if c.ExportTimeout == 0 {
		c.ExportTimeout = DefaultExportTimeout
	}
	if c.QueueSpansMax < 0 || c.BatchDelay < 0 || c.ExportTimeout < 0 {
		errs = append(errs, errors.New("queue size, batch delay, export timeout: must not be negative"))
	}
	if c.Logger == nil {
		c.Logger = slog.Default()
	}
	return errors.Join(errs...)
}

// Tracer makes spans from finished intervals. Its methods may be called from several
// goroutines at once, and never block, except Shutdown. A nil Tracer does nothing.
type Tracer struct {
	cluster  [sha256.Size]byte
	region   string
	sampler  sampler
	slow     slowLimits
	names    func(entry.Database) string
	provider *sdktrace.TracerProvider
	tracer   trace.Tracer
	exporter *countingExporter
}

// New returns nil, which is a valid Tracer, if tracing is off. OpenTelemetry's environment
// variables set what cfg leaves at its default. New does not wait for
// the collector, which may be unavailable at any time.
func New(ctx context.Context, cfg Config) (*Tracer, error) {
	env := environment{cmp.Or(cfg.Logger, slog.Default())}
	if cfg.URL = cmp.Or(cfg.URL, env.endpoint()); cfg.URL == "" || env.disabled() {
		return nil, nil
	}
	env.fill(&cfg)
	if err := cfg.complete(); err != nil {
		return nil, fmt.Errorf("tracing: %w", err)
	}
	sampler := env.sampler(cfg.SampleRatio)
	otlp, err := otlptracegrpc.New(ctx,
		otlptracegrpc.WithEndpointURL(cfg.URL),
		otlptracegrpc.WithTimeout(env.timeout(cfg.ExportTimeout, "OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "OTEL_EXPORTER_OTLP_TIMEOUT")),
		otlptracegrpc.WithRetry(otlptracegrpc.RetryConfig{
			Enabled:         true,
			InitialInterval: 250 * time.Millisecond,
			MaxInterval:     time.Second,
			MaxElapsedTime:  cfg.ExportTimeout,
		}),
	)
	if err != nil {
		return nil, fmt.Errorf("tracing: exporter to %s: %w", cfg.URL, err)
	}
	exporter := &countingExporter{SpanExporter: otlp, logger: cfg.Logger, url: cfg.URL}
	provider := sdktrace.NewTracerProvider(
		sdktrace.WithResource(resource.NewSchemaless(slices.Concat( // of equal keys the last counts
			[]attribute.KeyValue{attribute.String("service.name", "quorate"), attribute.String("service.instance.id", cfg.Region)},
			resource.Environment().Attributes(),
			[]attribute.KeyValue{attribute.String("quorate.region", cfg.Region), attribute.String("quorate.cluster", cfg.ClusterID)},
		)...)),
		// The decision to sample is made before a span is created.
		sdktrace.WithSampler(sdktrace.AlwaysSample()),
		sdktrace.WithIDGenerator(contextIDs{}),
		sdktrace.WithBatcher(exporter,
			sdktrace.WithMaxQueueSize(cfg.QueueSpansMax),
			sdktrace.WithMaxExportBatchSize(min(env.number(1, 512, "OTEL_BSP_MAX_EXPORT_BATCH_SIZE"), cfg.QueueSpansMax)),
			sdktrace.WithBatchTimeout(cfg.BatchDelay),
			sdktrace.WithExportTimeout(cfg.ExportTimeout),
		),
	)
	return &Tracer{
		cluster:  sha256.Sum256([]byte("quorate commit\x00" + cfg.ClusterID)),
		region:   cfg.Region,
		sampler:  sampler,
		slow:     newSlowLimits(),
		provider: provider,
		tracer:   provider.Tracer("quorate/tracing"),
		exporter: exporter,
	}, nil
}

// NameDatabases tells the tracer how to find the name of a database. It must be called before the first span is made.
func (t *Tracer) NameDatabases(name func(entry.Database) string) {
	if t != nil {
		t.names = name
	}
}

func (t *Tracer) databaseName(db entry.Database) string {
	if t.names == nil {
		return ""
	}
	return t.names(db)
}

// Sampled reports whether the commit is traced, with the same result in all regions.
// Callers use it to avoid collecting timestamps in vain.
func (t *Tracer) Sampled(c Commit) bool {
	if t == nil {
		return false
	}
	return t.sampler.samples(identify(t.cluster, c), c.Client)
}

// Context returns the context of the commit span, to continue the trace elsewhere.
// Without a tracer it is the client's own.
func (t *Tracer) Context(c Commit) entry.Trace {
	if t == nil {
		return c.Client
	}
	id := identify(t.cluster, c)
	tr := entry.Trace{TraceID: id.traceID, SpanID: id.commitID, Flags: c.Client.Flags &^ flagSampled}
	if t.sampler.samples(id, c.Client) {
		tr.Flags |= flagSampled
	}
	return tr
}

// Stats counts spans since the start. Spans that are neither exported nor failed are
// waiting, or were dropped because the queue was full.
type Stats struct {
	Made, Exported, Failed uint64
}

// Stats returns the counts; all are zero without a tracer.
func (t *Tracer) Stats() Stats {
	if t == nil {
		return Stats{}
	}
	return t.exporter.stats()
}

// Flush exports the waiting spans, until ctx ends.
func (t *Tracer) Flush(ctx context.Context) error {
	if t == nil {
		return nil
	}
	if err := t.provider.ForceFlush(ctx); err != nil {
		return fmt.Errorf("flush spans: %w", err)
	}
	return nil
}

// Shutdown exports the waiting spans and stops, at the latest when ctx ends. Spans
// recorded afterwards are dropped.
func (t *Tracer) Shutdown(ctx context.Context) error {
	if t == nil {
		return nil
	}
	if err := t.provider.Shutdown(ctx); err != nil {
		return fmt.Errorf("shut down tracing: %w", err)
	}
	return nil
}
