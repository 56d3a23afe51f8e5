package jaeger

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The programs here are scripts that print a line of --help. test/release runs the real server and its UI.
func TestFind(t *testing.T) {
	for _, tc := range []struct {
		name, program string
		help          string // of that program on the PATH; empty: there is none
		cachedUI      bool
		onPath        bool
		saying        string
	}{
		{"version 2", onPath, "--config file:/path Locations", false, true, "using "},
		{"another program of that name", onPath, "--mode string", true, false, "not Jaeger 2"},
		{"no source of a UI", "", "", false, false, "no web UI, only its API (micromamba"},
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
			want, _, _ := cached(builtName())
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
			args := server.Command(Addresses{}).Args
			hasUI := strings.Contains(args[2], "jaeger-ui-")
			if args[0] != want || hasUI != tc.cachedUI || len(said) != 1 || !strings.Contains(said[0], tc.saying) {
				t.Errorf("it runs %q, and said %q", args, said)
			}
		})
	}
}
