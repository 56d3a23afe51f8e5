package tracing

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// choosyCollector answers each batch with a partial success that quotes the client's header.
type choosyCollector struct {
	collector.UnimplementedTraceServiceServer
	rejects int64
}

func (c choosyCollector) Export(ctx context.Context, _ *collector.ExportTraceServiceRequest) (*collector.ExportTraceServiceResponse, error) {
	message := "quota of " + strings.Join(metadata.ValueFromIncomingContext(ctx, "tenant"), "")
	return &collector.ExportTraceServiceResponse{PartialSuccess: &collector.ExportTracePartialSuccess{RejectedSpans: c.rejects, ErrorMessage: message}}, nil
}

func TestPartialSuccess(t *testing.T) {
	t.Setenv("OTEL_EXPORTER_OTLP_HEADERS", "tenant=acme")
	for _, rejects := range []uint64{0, 2} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server := grpc.NewServer()
		collector.RegisterTraceServiceServer(server, choosyCollector{rejects: int64(rejects)})
		go func() { _ = server.Serve(l) }()
		defer server.Stop()
		var log bytes.Buffer
		tr, err := New(t.Context(), Config{
			URL: "http://" + l.Addr().String(), ClusterID: "c0ffee", Region: "r1", SampleRatio: 1,
			ExportTimeout: time.Minute, BatchDelay: time.Hour, Logger: slog.New(slog.NewTextHandler(&log, nil)),
		})
		if err != nil {
			t.Fatal(err)
		}
		for range 5 {
			tr.Applied(Commit{Incarnation: 1, EndLSN: 42, Slot: 7}, Interval{Start: time.Now(), End: time.Now()})
		}
		if err := tr.Shutdown(t.Context()); err != nil {
			t.Fatal(err)
		}
		if st := tr.Stats(); st.Failed != rejects || st.Exported != 5-rejects {
			t.Errorf("%d of 5 spans rejected: %+v", rejects, st)
		}
		if text := log.String(); !strings.Contains(text, "quota of acme") || strings.Contains(text, "cannot export") {
			t.Errorf("logged: %s", text)
		}
	}
}
