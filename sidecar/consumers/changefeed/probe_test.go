package changefeed

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"quorate/replication/feed"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

func TestHealthTellsOfAFailedProbe(t *testing.T) {
	var f Feed
	verdict, tries := fmt.Errorf("%w, because of a test", feed.ErrNoConversion), 0
	f.store.try = func(context.Context) error { tries++; return verdict }
	report := func() string {
		var r health.Report
		if f.ReportHealth(admin.MainShard, time.Now(), &r); !r.Healthy() {
			t.Errorf("the region counts as unhealthy: %s", &r)
		}
		return r.String()
	}
	if err := f.store.check(t.Context()); !errors.Is(err, feed.ErrNoConversion) {
		t.Fatalf("a conversion gets %v", err)
	}
	if got, want := report(), "ok, but "+verdict.Error(); got != want {
		t.Errorf("HEALTH is %q, want %q", got, want)
	}
	f.setServer(serverState{err: fmt.Errorf("NATS server: %w", verdict)})
	if got := report(); !strings.Contains(got, "does not run") || strings.Count(got, verdict.Error()) != 1 {
		t.Errorf("after a refused conversion HEALTH is %q", got)
	}
	f.setServer(serverState{})
	verdict = nil
	for range 2 {
		if err := f.store.check(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if got := report(); got != "ok" || tries != 2 {
		t.Errorf("after %d probes, of which the second passed, HEALTH is %q", tries, got)
	}
}
