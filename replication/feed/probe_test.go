package feed

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
)

func TestProbeStorePassesAndLeavesNothing(t *testing.T) {
	temporary := t.TempDir()
	t.Setenv("TMPDIR", temporary)
	if err := ProbeStore(t.Context()); err != nil {
		t.Fatal(err)
	}
	if left, err := os.ReadDir(temporary); err != nil || len(left) > 0 {
		t.Errorf("the probe leaves %v: %v", left, err)
	}
}

// Each case changes the store as another release of NATS might.
func TestProbeStoreNoticesAnotherLayout(t *testing.T) {
	stream := filepath.Join(streamsDir, probeName)
	for _, tc := range []struct{ name, from, to, want string }{
		{"streams", streamsDir, streamsDir + "2", "not the one stream"},
		{"description", filepath.Join(stream, server.JetStreamMetaFile), filepath.Join(stream, "meta.v2"), "is not understood"},
		{"consumers", filepath.Join(stream, "obs"), filepath.Join(stream, "consumers"), "consumer not found"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			err := probeStore(t.Context(), func(dir string) error { return os.Rename(filepath.Join(dir, tc.from), filepath.Join(dir, tc.to)) })
			if !errors.Is(err, ErrNoConversion) || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("%v, want %q", err, tc.want)
			}
		})
	}
}

// filledStore returns the store of a server that was alone, with a stream and a consumer.
func filledStore(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := withProbeServer(t.Context(), dir, fillProbeStore); err != nil {
		t.Fatal(err)
	}
	return dir
}

func markClustered(t *testing.T, dir string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Join(dir, raftDir, metaGroup), 0o750); err != nil {
		t.Fatal(err)
	}
}

// contentsOfStore returns the contents of all files, and the directories, by path.
func contentsOfStore(t *testing.T, dir string) map[string]string {
	t.Helper()
	contents := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		var text []byte
		if err == nil && !entry.IsDir() {
			text, err = os.ReadFile(path)
		}
		contents[path] = string(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return contents
}

func TestFailedProbeRefusesOnlyConversions(t *testing.T) {
	start := func(dir string, clustered bool) error {
		cfg := ServerConfig{ListenAddr: "127.0.0.1:0", StoreDir: dir, ServerName: probeName, Logger: quiet(), MayConvert: func() error { return ErrNoConversion }}
		if clustered {
			cfg.ClusterName, cfg.ClusterListen, cfg.Routes = "test", "127.0.0.1:0", []string{nobody}
		}
		s, err := StartServer(cfg)
		if err == nil {
			s.Close()
		}
		return err
	}
	for _, clustered := range []bool{false, true} {
		dir := t.TempDir()
		if !clustered {
			dir = filledStore(t)
		}
		for range 2 {
			if err := start(dir, clustered); err != nil {
				t.Fatalf("clustered %v: a server that stays as it was does not start: %v", clustered, err)
			}
		}
		before := contentsOfStore(t, dir)
		if err := start(dir, !clustered); !errors.Is(err, ErrNoConversion) {
			t.Errorf("clustered %v: the conversion ends with %v", clustered, err)
		}
		if !maps.Equal(before, contentsOfStore(t, dir)) {
			t.Errorf("clustered %v: the refused conversion has changed the store", clustered)
		}
	}
}

func TestDescriptionThatIsNotUnderstoodStopsTheConversion(t *testing.T) {
	for name, text := range map[string]string{"no JSON": "\x00\x01", "null": "null", "no replicas": `{"name":"probe"}`} {
		t.Run(name, func(t *testing.T) {
			dir := filledStore(t)
			if err := setReplicas(dir, 3, 3); err != nil {
				t.Fatal(err)
			}
			markClustered(t, dir)
			consumer := filepath.Join(dir, streamsDir, probeName, "obs", probeName)
			if err := os.WriteFile(filepath.Join(consumer, server.JetStreamMetaFile), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			before := contentsOfStore(t, dir)
			if err := prepareStore(dir, false); err == nil || !strings.Contains(err.Error(), consumer) {
				t.Errorf("%v does not name %s", err, consumer)
			}
			if !maps.Equal(before, contentsOfStore(t, dir)) {
				t.Error("the store has changed")
			}
		})
	}
}

// A crash while a stream or consumer is created leaves its directory without a description.
func TestEmptyDirectoriesDoNotStopTheConversion(t *testing.T) {
	dir := filledStore(t)
	markClustered(t, dir)
	for _, empty := range []string{"begun/msgs", probeName + "/obs/begun"} {
		if err := os.MkdirAll(filepath.Join(dir, streamsDir, empty), 0o750); err != nil {
			t.Fatal(err)
		}
	}
	if err := withProbeServer(t.Context(), dir, checkProbeStore); err != nil {
		t.Error(err)
	}
}
