package tracing

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"

	"quorate/replication/entry"
)

// offline is a tracer whose collector is not there.
func offline(t testing.TB, region string, ratio float64) *Tracer {
	t.Helper()
	tr, err := New(context.Background(), Config{
		URL: "http://127.0.0.1:1", ClusterID: "c0ffee", Region: region, SampleRatio: ratio,
		QueueSpansMax: 64, ExportTimeout: 50 * time.Millisecond, BatchDelay: time.Hour,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := tr.Shutdown(ctx); err != nil {
			t.Errorf("shutdown: %v", err)
		}
	})
	return tr
}

// callSite uses a tracer as the path of a commit does.
func callSite(t *Tracer, c Commit, now time.Time) {
	if t.Sampled(c) {
		panic("not to be sampled")
	}
	t.Applied(c, Interval{Start: now, End: now})
	_ = t.Context(c)
	_ = t.Stats()
}

func TestOffAllocatesNothing(t *testing.T) {
	off, err := New(context.Background(), Config{})
	if err != nil || off != nil {
		t.Fatalf("without an URL: %v, %v", off, err)
	}
	now := time.Now()
	unsampled := offline(t, "r1", 1e-18)
	for name, tr := range map[string]*Tracer{"off": nil, "not sampled": unsampled} {
		c := Commit{Incarnation: 1, EndLSN: 42, Slot: 7}
		if n := testing.AllocsPerRun(100, func() { c.EndLSN++; callSite(tr, c, now) }); n != 0 {
			t.Errorf("%s: %v allocations", name, n)
		}
	}
	if err := errors.Join(off.Flush(context.Background()), off.Shutdown(context.Background())); err != nil {
		t.Error(err)
	}
}

func BenchmarkOff(b *testing.B) {
	b.ReportAllocs()
	now := time.Now()
	for b.Loop() {
		callSite(nil, Commit{Incarnation: 1, EndLSN: 42}, now)
	}
}

func BenchmarkNotSampled(b *testing.B) {
	b.ReportAllocs()
	tr, now := offline(b, "r1", 1e-18), time.Now()
	for b.Loop() {
		callSite(tr, Commit{Incarnation: 1, EndLSN: 42}, now)
	}
}

func BenchmarkSampled(b *testing.B) {
	b.ReportAllocs()
	tr, now := offline(b, "r1", 1), time.Now()
	for b.Loop() {
		tr.Applied(Commit{Incarnation: 1, EndLSN: 42, Group: 1, Slot: 9, BallotCounter: 3, BallotReplica: 1}, Interval{now, now})
	}
}

func TestRegionsComputeAlike(t *testing.T) {
	a, b := offline(t, "r1", 0.25), offline(t, "r2", 0.25)
	seen := make(map[entry.Trace]bool)
	sampled := 0
	const n = 20_000
	for lsn := range entry.LSN(n) {
		c := Commit{Incarnation: 0xa1, EndLSN: lsn}
		tr := a.Context(c)
		// The spans must be the same whatever a region knows of group, slot and ballot.
		if other := b.Context(Commit{Incarnation: 0xa1, EndLSN: lsn, Group: 1, Slot: 5, BallotCounter: 2, BallotReplica: 2}); other != tr {
			t.Fatalf("regions disagree about %v: %x and %x", lsn, tr, other)
		}
		if seen[tr] {
			t.Fatalf("%x is the trace of two commits", tr)
		}
		seen[tr] = true
		if a.Sampled(c) != (tr.Flags&1 == 1) || a.Sampled(c) != b.Sampled(c) {
			t.Fatalf("regions disagree whether to sample %v", lsn)
		}
		if a.Sampled(c) {
			sampled++
		}
	}
	if share := float64(sampled) / n; share < 0.22 || share > 0.28 {
		t.Errorf("%.3f of the commits are sampled, want 0.25", share)
	}
	if a.Context(Commit{Incarnation: 0xa2, EndLSN: 1}) == a.Context(Commit{Incarnation: 0xa1, EndLSN: 1}) {
		t.Error("two incarnations share a trace")
	}
}

func TestClientDecides(t *testing.T) {
	client := entry.Trace{TraceID: [16]byte{1}, SpanID: [8]byte{2}, Flags: 1}
	c := Commit{Incarnation: 1, EndLSN: 42, Client: client}
	var off *Tracer
	if off.Context(c) != client {
		t.Error("without a tracer the client's context is not handed on")
	}
	never, always := offline(t, "r1", 1e-18), offline(t, "r1", 1)
	if !never.Sampled(c) {
		t.Error("sampled by the client, and not by us")
	}
	c.Client.Flags = 0
	if always.Sampled(c) {
		t.Error("not sampled by the client, but by us")
	}
	got := always.Context(c)
	if got.TraceID != client.TraceID || got.SpanID == client.SpanID || got.SpanID == [8]byte{} || got.Flags != 0 {
		t.Errorf("context %x does not go on from the client's", got)
	}
}

// stuckCollector answers nothing until it is released.
type stuckCollector struct {
	collector.UnimplementedTraceServiceServer
	released chan struct{}
}

func (c stuckCollector) Export(context.Context, *collector.ExportTraceServiceRequest) (*collector.ExportTraceServiceResponse, error) {
	<-c.released
	return &collector.ExportTraceServiceResponse{}, nil
}

// A collector that is away or stuck costs spans, never time.
func TestCollectorAway(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, stuck := grpc.NewServer(), stuckCollector{released: make(chan struct{})}
	collector.RegisterTraceServiceServer(server, stuck)
	go func() { _ = server.Serve(l) }()
	defer server.Stop()
	waiting, err := New(t.Context(), Config{
		URL: "http://" + l.Addr().String(), ClusterID: "c0ffee", Region: "r1", SampleRatio: 1, QueueSpansMax: 64, ExportTimeout: time.Hour,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer waiting.Shutdown(t.Context())
	defer close(stuck.released)
	for name, tr := range map[string]*Tracer{"away": offline(t, "r1", 1), "stuck": waiting} {
		made := make(chan struct{})
		go func() {
			defer close(made)
			now := time.Now()
			for lsn := range entry.LSN(5000) {
				tr.Applied(Commit{Incarnation: 1, EndLSN: lsn}, Interval{now, now})
			}
		}()
		select {
		case <-made:
		case <-time.After(time.Minute):
			t.Fatalf("spans wait for a collector that is %s", name)
		}
		if st := tr.Stats(); st.Made != 5000 || st.Exported != 0 {
			t.Errorf("with a collector that is %s: stats %+v", name, st)
		}
	}
}

func TestConfig(t *testing.T) {
	good := Config{URL: "http://127.0.0.1:4317", ClusterID: "c", Region: "r1", SampleRatio: 1}
	for _, tc := range []struct {
		name  string
		spoil func(*Config)
	}{
		{"url without a scheme", func(c *Config) { c.URL = "127.0.0.1:4317" }},
		{"url of another scheme", func(c *Config) { c.URL = "udp://127.0.0.1:6831" }},
		{"no cluster", func(c *Config) { c.ClusterID = "" }},
		{"no region", func(c *Config) { c.Region = "" }},
		{"ratio 0", func(c *Config) { c.SampleRatio = 0 }},
		{"ratio above 1", func(c *Config) { c.SampleRatio = 1.5 }},
		{"negative queue", func(c *Config) { c.QueueSpansMax = -1 }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			cfg := good
			tc.spoil(&cfg)
			if _, err := New(context.Background(), cfg); err == nil {
				t.Error("accepted")
			}
		})
	}
}

func TestSlowCommitsAreAdmittedAtABoundedRate(t *testing.T) {
	tr, now, c := offline(t, "r1", 1e-18), time.Unix(1000, 0), Commit{Incarnation: 1, EndLSN: 42}
	declined := Commit{Incarnation: 1, EndLSN: 42, Client: entry.Trace{TraceID: [16]byte{1}, SpanID: [8]byte{2}}}
	if tr.AdmitSlow(c, Slow-1, now) || tr.AdmitSlow(declined, time.Hour, now) {
		t.Error("a commit is admitted that is fast, or whose client has decided against a trace")
	}
	admitted := 0
	for range 10_000 { // ten seconds
		if now = now.Add(time.Millisecond); tr.AdmitSlow(c, Slow, now) {
			admitted++
		}
	}
	if most := slowBurst + 10*slowPerSecond; admitted > most || admitted < most-1 {
		t.Errorf("%d commits are admitted in ten seconds, want %d", admitted, most)
	}
	if !tr.AdmitSlow(c, 9*time.Second, now) {
		t.Error("commits that are a little slow crowd out one that is very slow")
	}
	t.Setenv("OTEL_TRACES_SAMPLER", "always_off")
	if offline(t, "r1", 1).AdmitSlow(c, time.Hour, now) {
		t.Error("a commit is admitted although the sampler is always_off")
	}
}
