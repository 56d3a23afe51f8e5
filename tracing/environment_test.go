package tracing

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"

	"quorate/replication/entry"
)

// tally is a collector that notes what arrives.
type tally struct {
	collector.UnimplementedTraceServiceServer
	mu       sync.Mutex
	spans    int
	resource string // "key=value " of each attribute
	requests string // "spans/whole minutes of its deadline " of each
}

func (c *tally) Export(ctx context.Context, r *collector.ExportTraceServiceRequest) (*collector.ExportTraceServiceResponse, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	deadline, _ := ctx.Deadline()
	for _, batch := range r.GetResourceSpans() {
		c.resource = ""
		for _, a := range batch.GetResource().GetAttributes() {
			c.resource += a.GetKey() + "=" + a.GetValue().GetStringValue() + " "
		}
		n := len(batch.GetScopeSpans()[0].GetSpans())
		c.spans += n
		c.requests += fmt.Sprintf("%d/%d ", n, time.Until(deadline)/time.Minute)
	}
	return &collector.ExportTraceServiceResponse{}, nil
}

// Of the seven commits here, four have no client trace, two have a sampled one, and one has one
// that is not sampled.
func TestEnvironment(t *testing.T) {
	const endpoint = "EXPORTER_OTLP_ENDPOINT=http://HERE "
	for _, tc := range []struct {
		env            string // without OTEL_
		url            string
		ratio          float64
		spans          int
		arrives, warns string
	}{
		{env: "EXPORTER_OTLP_ENDPOINT="},
		{env: endpoint, spans: 6, arrives: "service.instance.id=r1 service.name=quorate"},
		{env: "EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:1 EXPORTER_OTLP_TRACES_ENDPOINT=http://HERE/", spans: 6},
		{env: "EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:1", url: "http://HERE", spans: 6},
		{env: "EXPORTER_OTLP_ENDPOINT=HERE EXPORTER_OTLP_INSECURE=true", spans: 6},
		{env: "EXPORTER_OTLP_ENDPOINT=ftp://HERE", warns: "OTEL_EXPORTER_OTLP_ENDPOINT"},
		{env: "SDK_DISABLED=TRUE", url: "http://HERE"},
		{env: endpoint + "SDK_DISABLED=1", spans: 6, warns: "OTEL_SDK_DISABLED"},
		{env: endpoint + "TRACES_EXPORTER=none"},
		{env: endpoint + "EXPORTER_OTLP_PROTOCOL=http/json", spans: 6, warns: "OTEL_EXPORTER_OTLP_PROTOCOL"},
		{env: endpoint + "SERVICE_NAME=orders RESOURCE_ATTRIBUTES=service.name=other,team=a%20b,quorate.region=r9", spans: 6,
			arrives: "quorate.region=r1 service.instance.id=r1 service.name=orders team=a b"},
		{env: endpoint + "TRACES_SAMPLER=always_on", spans: 7},
		{env: endpoint + "TRACES_SAMPLER=always_off"},
		{env: endpoint + "TRACES_SAMPLER=ParentBased_Always_Off", spans: 2},
		{env: endpoint + "TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=0"},
		{env: endpoint + "TRACES_SAMPLER=parentbased_traceidratio TRACES_SAMPLER_ARG=1e-12", spans: 2},
		{env: endpoint + "TRACES_SAMPLER=traceidratio TRACES_SAMPLER_ARG=NaN", spans: 7, warns: "OTEL_TRACES_SAMPLER_ARG"},
		{env: endpoint + "TRACES_SAMPLER=xray", spans: 6, warns: "OTEL_TRACES_SAMPLER"},
		{env: endpoint + "TRACES_SAMPLER=always_on", ratio: 1e-12, spans: 2},
		{env: endpoint + "BSP_MAX_EXPORT_BATCH_SIZE=4 BSP_SCHEDULE_DELAY=3600000 BSP_EXPORT_TIMEOUT=0 EXPORTER_OTLP_TIMEOUT=599000", spans: 6, arrives: "4/9 2/9 "},
		{env: endpoint + "BSP_MAX_QUEUE_SIZE=-5", spans: 6, warns: "OTEL_BSP_MAX_QUEUE_SIZE"},
	} {
		t.Run(tc.env, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			server, got := grpc.NewServer(), &tally{}
			collector.RegisterTraceServiceServer(server, got)
			go func() { _ = server.Serve(l) }()
			defer server.Stop()
			here := strings.NewReplacer("HERE", l.Addr().String())
			for _, pair := range os.Environ() {
				if name, _, _ := strings.Cut(pair, "="); strings.HasPrefix(name, "OTEL_") {
					t.Setenv(name, "")
				}
			}
			for pair := range strings.FieldsSeq(here.Replace(tc.env)) {
				name, value, _ := strings.Cut(pair, "=")
				t.Setenv("OTEL_"+name, value)
			}
			var log bytes.Buffer
			tr, err := New(t.Context(), Config{URL: here.Replace(tc.url), ClusterID: "c0ffee", Region: "r1", SampleRatio: cmp.Or(tc.ratio, 1),
				Logger: slog.New(slog.NewTextHandler(&log, nil))})
			if err != nil {
				t.Fatal(err)
			}
			unsampled := entry.Trace{TraceID: [16]byte{15: 1}, SpanID: [8]byte{1}}
			sampled := unsampled
			sampled.Flags = flagSampled
			for i, client := range []entry.Trace{{}, {}, {}, {}, sampled, sampled, unsampled} {
				tr.Applied(Commit{Incarnation: 1, EndLSN: entry.LSN(i), Client: client}, Interval{Start: time.Now(), End: time.Now()})
			}
			if err := tr.Shutdown(t.Context()); err != nil {
				t.Fatal(err)
			}
			got.mu.Lock()
			defer got.mu.Unlock()
			if got.spans != tc.spans || !strings.Contains(got.resource+got.requests, tc.arrives) {
				t.Errorf("%d spans, %s%s; want %d, %s", got.spans, got.resource, got.requests, tc.spans, tc.arrives)
			}
			if !strings.Contains(log.String(), tc.warns) || tc.warns == "" && log.Len() > 0 {
				t.Errorf("logged %q, want %q", &log, tc.warns)
			}
		})
	}
}
