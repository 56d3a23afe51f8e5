package sidecar

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"quorate/paxosgroup/slotlog"
	"quorate/sidecar/host/config"
)

// TestStandStill checks that a sidecar with a damaged log continues to report that to
// operators until it is stopped.
func TestStandStill(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := l.Addr().String()
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	cfg := config.Config{Region: "r1", Regions: []config.Region{{Name: "r1"}}, Listen: config.Listen{Admin: address}}
	why := damagedLog(fmt.Errorf("run: %w", &slotlog.CorruptError{File: "7.log", Offset: 512, What: "a bit"}))
	if !errors.Is(why, errDamaged) || errors.Is(damagedLog(io.EOF), errDamaged) {
		t.Fatalf("%v", why)
	}
	ctx, end := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- standStill(ctx, cfg, why, slog.New(slog.DiscardHandler)) }()
	for _, tc := range []struct {
		path string
		code int
		says []string
	}{
		{"/healthz", http.StatusOK, nil},
		{"/readyz", http.StatusServiceUnavailable, []string{"stopped", "slot log is damaged: 7.log at offset 512"}},
		{"/status", http.StatusOK, []string{`"stopped"`, "7.log at offset 512"}},
		{"/metrics", http.StatusOK, []string{"quorate_log_damaged 1"}},
	} {
		var res *http.Response
		for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
			if res, err = http.Get("http://" + address + tc.path); err == nil {
				break
			}
			time.Sleep(10 * time.Millisecond) // it has yet to listen
		}
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(res.Body)
		if err := errors.Join(err, res.Body.Close()); err != nil {
			t.Fatal(err)
		}
		if res.StatusCode != tc.code {
			t.Errorf("%s: %s", tc.path, res.Status)
		}
		for _, s := range tc.says {
			if !strings.Contains(string(text), s) {
				t.Errorf("%s does not say %q: %s", tc.path, s, text)
			}
		}
	}
	end()
	if err := <-ended; err != nil {
		t.Errorf("ended with %v", err)
	}
}
