package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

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
