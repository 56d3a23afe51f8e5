package tracing

import (
	"context"
	"maps"
	"net"
	"testing"
	"time"

	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	otlp "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/grpc"

	"quorate/replication/entry"
	"quorate/tracing/wait"
)

// spanCollector passes on the spans that it receives.
type spanCollector struct {
	collector.UnimplementedTraceServiceServer
	spans chan *otlp.Span
}

func (c spanCollector) Export(_ context.Context, r *collector.ExportTraceServiceRequest) (*collector.ExportTraceServiceResponse, error) {
	for _, resource := range r.GetResourceSpans() {
		for _, scope := range resource.GetScopeSpans() {
			for _, span := range scope.GetSpans() {
				c.spans <- span
			}
		}
	}
	return &collector.ExportTraceServiceResponse{}, nil
}

func TestOnlyParentsOfOtherProcessesAreRemote(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, received := grpc.NewServer(), make(chan *otlp.Span, 100)
	collector.RegisterTraceServiceServer(server, spanCollector{spans: received})
	go func() { _ = server.Serve(l) }()
	defer server.Stop()
	now := time.Now()
	at, parts := Interval{now, now.Add(time.Second)}, wait.Parts{{From: now, To: now.Add(time.Second)}}
	client := entry.Trace{TraceID: [16]byte{1}, SpanID: [8]byte{2}, Flags: flagSampled}
	for _, tc := range []struct {
		name   string
		report func(*Tracer)
		remote map[string]bool
	}{
		{"the leader", func(tr *Tracer) {
			tr.Accepted(Commit{Own: true}, now, at)
			tr.Waited(Commit{}, Wait{Parts: parts})
		}, map[string]bool{}},
		{"the leader of a client with a trace", func(tr *Tracer) { tr.Waited(Commit{Client: client}, Wait{Parts: parts}) }, map[string]bool{"commit": true}},
		{"a follower", func(tr *Tracer) {
			tr.Accepted(Commit{}, now, at)
			tr.Applied(Commit{}, at)
		}, map[string]bool{"accept": true, "apply": true}},
	} {
		tr, err := New(t.Context(), Config{URL: "http://" + l.Addr().String(), ClusterID: "c0ffee", Region: "r1", SampleRatio: 1, ExportTimeout: time.Minute, BatchDelay: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		tc.report(tr)
		if err := tr.Shutdown(t.Context()); err != nil {
			t.Fatal(err)
		}
		all, remote := len(received), map[string]bool{}
		for range all {
			if span := <-received; span.GetFlags()&uint32(otlp.SpanFlags_SPAN_FLAGS_CONTEXT_IS_REMOTE_MASK) != 0 {
				remote[span.GetName()] = true
			}
		}
		if all <= len(remote) || !maps.Equal(remote, tc.remote) {
			t.Errorf("%s: of %d spans these call their parent remote: %v", tc.name, all, remote)
		}
	}
}
