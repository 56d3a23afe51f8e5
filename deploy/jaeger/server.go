package jaeger

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

// onPath is the name of the server in Jaeger's releases of version 1.
const onPath = "jaeger-all-in-one"

// HowToGetUI is the advice for a Jaeger without its web UI.
const HowToGetUI = "put " + onPath + " of a release from https://www.jaegertracing.io/download/ on the PATH, or install micromamba"

// Server is a Jaeger that receives OTLP.
type Server struct {
	binary string
	flags  []string
}

// Find returns the server to run. It tells progress of each step that takes long, and of a missing UI, before it builds anything.
func Find(ctx context.Context, progress func(string)) (Server, error) {
	if binary, err := exec.LookPath(onPath); err == nil {
		help, err := exec.CommandContext(ctx, binary, "--help").CombinedOutput()
		if flags, ok := flagsFor(string(help)); ok && err == nil {
			progress("using " + binary)
			return Server{binary, flags}, nil
		}
		progress(binary + " is not used, because it does not receive OTLP")
	}
	if binary, err := exec.LookPath("jaeger"); err == nil { // the name of version 2, which has a file of settings instead of flags
		progress(binary + " is not used, because the sandbox cannot configure Jaeger 2. Start it yourself, and give paxosctl dev up --otlp http://127.0.0.1:4317 instead of --jaeger")
	}
	var s Server
	if os.Getenv("QUERY_STATIC_FILES") == "" { // Jaeger's own variable for the directory of a UI
		if dir, err := webUI(ctx, progress); err != nil {
			progress(fmt.Sprintf("Jaeger will have no web UI, only its API (%v). For the UI, %s", err, HowToGetUI))
		} else {
			s.flags = []string{"--query.static-files=" + dir}
		}
	}
	if _, built, _ := cached("jaeger-" + Version()); !built { // Binary reports the error
		progress("building Jaeger, which takes some minutes, and only once")
	}
	var err error
	s.binary, err = Binary(ctx)
	return s, err
}

// flagsFor returns the flags that a release needs, by its --help, and whether it receives OTLP. Older releases do that
// only if they are told to, and have an agent that would listen on fixed ports of all interfaces.
func flagsFor(help string) (flags []string, receivesOTLP bool) {
	for _, flag := range []string{
		"--collector.otlp.enabled=true",
		"--http-server.host-port=127.0.0.1:0",
		"--processor.jaeger-binary.server-host-port=127.0.0.1:0",
		"--processor.jaeger-compact.server-host-port=127.0.0.1:0",
		"--processor.zipkin-compact.server-host-port=127.0.0.1:0",
	} {
		if name, _, _ := strings.Cut(flag, "="); strings.Contains(help, name+" ") {
			flags = append(flags, flag)
		}
	}
	return flags, strings.Contains(help, "--collector.otlp.grpc.host-port")
}

// Command returns a command that runs the server with further flags, and with its traces in memory.
func (s Server) Command(flags ...string) *exec.Cmd {
	cmd := exec.Command(s.binary, append(flags, s.flags...)...)
	cmd.Env = append(os.Environ(), "SPAN_STORAGE_TYPE=memory")
	return cmd
}
