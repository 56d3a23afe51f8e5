package region

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"quorate/sidecar/host/config"
)

// TestSeedingAskedInVain: an operator who asked for a copy of another region is told why none is
// loaded, because the region goes on with its old database meanwhile.
func TestSeedingAskedInVain(t *testing.T) {
	const full = "write /tmp/x: no space left on device"
	for _, tc := range []struct {
		asked  bool
		failed string
		told   bool
	}{{false, "", false}, {true, "", false}, {false, full, false}, {true, full, true}} {
		r := &Region{database: incarnation{seedAsked: tc.asked, seedFailed: tc.failed}}
		if got := r.askedInVain(); (got != "") != tc.told {
			t.Errorf("%+v: HEALTH says %q", tc, got)
		}
	}
}

// TestWaitAfterFailedLoads: the wait doubles with each failure, but stays short while a failover depends on the region.
func TestWaitAfterFailedLoads(t *testing.T) {
	for _, tc := range []struct {
		failures      int
		usual, urgent time.Duration
	}{
		{1, time.Second, time.Second},
		{5, 16 * time.Second, 16 * time.Second},
		{6, 32 * time.Second, 30 * time.Second},
		{11, 10 * time.Minute, 30 * time.Second},
		{1000, 10 * time.Minute, 30 * time.Second},
	} {
		if usual, urgent := retryAfter(tc.failures, false), retryAfter(tc.failures, true); usual != tc.usual || urgent != tc.urgent {
			t.Errorf("after %d failures the wait is %v, or %v if urgent; want %v and %v", tc.failures, usual, urgent, tc.usual, tc.urgent)
		}
	}
}

func TestAWitnessIsNotSeeded(t *testing.T) {
	r := newRegion(&config.Config{Region: "r3", Regions: []config.Region{{Name: "r3", Kind: config.KindWitness}}})
	if _, err := r.AskSeeding(); err == nil || !strings.Contains(err.Error(), "r3 is a witness") {
		t.Error(err)
	}
}

func TestSeedingWaitsForPostgreSQL(t *testing.T) {
	r := newRegion(&config.Config{Region: "r3", Regions: []config.Region{{Name: "r3"}}})
	if _, err := r.AskSeeding(); err == nil || !strings.Contains(err.Error(), "repeat the command") {
		t.Error(err)
	}
}

func TestARegionThatLeadsSaysThatItLoadsNoCopy(t *testing.T) {
	r, _ := withShard(t)
	var log strings.Builder
	r.log, r.database.seedAsked = slog.New(slog.NewTextHandler(&log, nil)), true
	for range 2 {
		if wanted, _ := r.healDue(time.Now(), false); wanted != nil {
			t.Fatal("a leader wants an image")
		}
	}
	if strings.Count(log.String(), "repeat paxosctl replay seed") != 1 {
		t.Errorf("want one warning, got %q", log.String())
	}
}
