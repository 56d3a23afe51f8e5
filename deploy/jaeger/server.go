package jaeger

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// onPath is the name of the server in Jaeger's releases of version 2.
const onPath = "jaeger"

// HowToGetUI is the advice for a Jaeger without its web UI.
const HowToGetUI = "put the program " + onPath + " of version 2 from https://www.jaegertracing.io/download/ on the PATH, or install micromamba"

// Server is a Jaeger of version 2.
type Server struct {
	binary string
	ui     string // the directory of a web UI; empty: the server's own
}

// Find returns the server to run. It tells progress of each step that takes long, and of a missing UI, before it builds anything.
func Find(ctx context.Context, progress func(string)) (Server, error) {
	if binary, err := exec.LookPath(onPath); err == nil {
		if help, err := exec.CommandContext(ctx, binary, "--help").CombinedOutput(); err == nil && strings.Contains(string(help), "--config ") {
			progress("using " + binary)
			return Server{binary: binary}, nil
		}
		progress(binary + " is not used, because it is not Jaeger 2")
	}
	s := Server{ui: os.Getenv("QUERY_STATIC_FILES")}
	var err error
	if s.ui == "" {
		if s.ui, err = webUI(ctx, progress); err != nil {
			progress(fmt.Sprintf("Jaeger will have no web UI, only its API (%v). For the UI, %s", err, HowToGetUI))
		}
	}
	if _, built, _ := cached(builtName()); !built { // Binary reports the error
		progress("building Jaeger, which takes some minutes, and only once")
	}
	s.binary, err = Binary(ctx)
	return s, err
}

// Built returns the server that Binary builds, without a web UI.
func Built(ctx context.Context) (Server, error) {
	binary, err := Binary(ctx)
	return Server{binary: binary}, err
}

// Addresses are where a server listens.
type Addresses struct {
	OTLP      string // for spans, over gRPC
	Query     string // the API and the UI, over HTTP
	QueryGRPC string
}

// settings replace Jaeger's own, which listen on a dozen fixed ports.
const settings = `yaml:
service:
  extensions: [jaeger_storage, jaeger_query]
  pipelines:
    traces: {receivers: [otlp], exporters: [jaeger_storage_exporter]}
  telemetry:
    metrics: {level: none}
extensions:
  jaeger_storage:
    backends:
      kept: {memory: {max_traces: 50000}}
  jaeger_query:
    storage: {traces: kept}
    http: {endpoint: %q}
    grpc: {endpoint: %q}
    ui: {assets_path: %q}
receivers:
  otlp:
    protocols:
      grpc: {endpoint: %q}
exporters:
  jaeger_storage_exporter: {trace_storage: kept}
`

// Command returns a command that runs the server with its traces in memory.
func (s Server) Command(at Addresses) *exec.Cmd {
	return exec.Command(s.binary, "--config", fmt.Sprintf(settings, at.Query, at.QueryGRPC, s.ui, at.OTLP))
}
