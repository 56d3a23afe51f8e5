package jaeger

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The programs here are scripts that print a line of --help. test/release runs the real server and its UI.
func TestFind(t *testing.T) {
	const withOTLP, withoutOTLP = "--collector.otlp.enabled Enables --collector.otlp.grpc.host-port string", "--collector.zipkin.host-port string"
	for _, tc := range []struct {
		name, program string
		help          string // of that program on the PATH; empty: there is none
		cachedUI      bool
		onPath        bool
		flag, saying  string
	}{
		{"a release with OTLP", onPath, withOTLP, false, true, "--collector.otlp.enabled=true", "using "},
		{"a release without OTLP", onPath, withoutOTLP, true, false, "--query.static-files=", "does not receive OTLP"},
		{"version 2", "jaeger", "--config", true, false, "--query.static-files=", "--otlp"},
		{"no source of a UI", "", "", false, false, "", "no web UI, only its API (micromamba"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			bin := t.TempDir()
			t.Setenv("PATH", bin)
			t.Setenv("XDG_CACHE_HOME", t.TempDir())
			t.Setenv("QUERY_STATIC_FILES", "")
			create := func(file, content string) {
				if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(file, []byte(content), 0o755); err != nil {
					t.Fatal(err)
				}
			}
			want, _, _ := cached("jaeger-" + Version())
			create(want, "")
			if ui, _, _ := cached("jaeger-ui-" + uiVersion); tc.cachedUI {
				create(filepath.Join(ui, "index.html"), "")
			}
			if tc.help != "" {
				create(filepath.Join(bin, tc.program), "#!/bin/sh\necho '"+tc.help+"'\n")
			}
			if tc.onPath {
				want = filepath.Join(bin, onPath)
			}
			var said []string
			server, err := Find(t.Context(), func(line string) { said = append(said, line) })
			if err != nil {
				t.Fatal(err)
			}
			args := server.Command().Args
			flagged := slices.ContainsFunc(args[1:], func(flag string) bool { return strings.HasPrefix(flag, tc.flag) })
			if args[0] != want || flagged != (tc.flag != "") || len(said) != 1 || !strings.Contains(said[0], tc.saying) {
				t.Errorf("it runs %q, and said %q", args, said)
			}
		})
	}
}
