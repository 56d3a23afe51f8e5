package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// TestClosedRegionIsAtRisk admits other machines in all regions but one, and then turns enforce_pg_hba off.
func TestClosedRegionIsAtRisk(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	leader, closed := c.Leader(), ""
	for _, region := range c.Names {
		if region != leader && closed == "" {
			closed = region
			continue
		}
		path := filepath.Join(c.Dir, region, "postgres", "data", "pg_hba.conf")
		rules, err := os.ReadFile(path)
		if err = errors.Join(err, os.WriteFile(path, append(rules, "host all all 10.9.0.0/24 scram-sha-256\n"...), 0o600)); err != nil {
			t.Fatal(err)
		}
		runOn(t, c.maintenanceDSN(region), "SELECT pg_reload_conf()")
	}
	c.awaitNote(closed, health.ServerAtRisk, "admits no other machine")

	c.Command("cluster", "adopt")
	c.Command("cluster", "set", "enforce_pg_hba=false")
	c.Eventually(time.Minute, "the note ends with the setting", func(ctx context.Context) error {
		if r := stateIn(c.views(ctx, admin.MainShard).of(closed), closed); !r.Healthy || r.Problems.Has(health.ServerAtRisk) {
			return fmt.Errorf("%s is %s: %s", closed, r.State, r.Health)
		}
		return nil
	})
}

// TestHiddenReloadIsReported edits pg_hba.conf, reloads and writes the file again while a follower's sidecar is stopped.
func TestHiddenReloadIsReported(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	region := c.Others(c.Leader())[0]
	c.AwaitEqual()
	path := filepath.Join(c.Dir, region, "postgres", "data", "pg_hba.conf")
	rules, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	write := func() {
		if err := os.WriteFile(path, append(rules, "host all all 10.9.0.0/24 reject\n"...), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	reload := func() { runOn(t, c.maintenanceDSN(region), "SELECT pg_reload_conf()") }
	c.Eventually(time.Minute, "the sidecar has a copy of the rules", func(context.Context) error {
		copies, _ := filepath.Glob(filepath.Join(c.Dir, region, "*", "pg_hba.json")) // The pattern is valid.
		if len(copies) == 0 {
			return os.ErrNotExist
		}
		return nil
	})
	c.KillNow(region, sandbox.Sidecar)
	write()
	reload()
	time.Sleep(time.Second) // the server tells the time of a file in whole seconds
	write()
	c.StartAgain(region)
	c.awaitNote(region, health.ServerAtRisk, "older rules", "pg_hba.conf changed")
	if fix := c.fixInDoctor(region, health.ServerAtRisk, "older rules"); !strings.HasPrefix(fix, "SELECT pg_reload_conf();") {
		t.Errorf("the fix of doctor is %q", fix)
	}

	reload()
	c.Eventually(time.Minute, "the note ends with a reload", func(ctx context.Context) error {
		if r := stateIn(c.views(ctx, admin.MainShard).of(region), region); !r.Healthy || r.Problems.Has(health.ServerAtRisk) {
			return fmt.Errorf("%s is %s: %s", region, r.State, r.Health)
		}
		return nil
	})
}
