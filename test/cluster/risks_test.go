package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
	"quorate/sidecar/status/health"
)

// TestRisksStopNoRegion does to all servers at once what may cost a region later, but can make no acknowledgement false.
func TestRisksStopNoRegion(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, OrdinaryRole: true})
	c.Exec(c.Leader(), "CREATE TABLE written (id serial PRIMARY KEY)")
	write := func() {
		t.Helper()
		c.Exec(c.Leader(), "INSERT INTO written DEFAULT VALUES")
		c.AwaitEqual()
	}
	for _, region := range c.Names {
		runOn(t, c.maintenanceDSN(region), asOperator, "ALTER SYSTEM SET max_slot_wal_keep_size = '100GB'", "SELECT pg_reload_conf()",
			`SELECT pg_create_physical_replication_slot('standby' || n)
			FROM generate_series(1, current_setting('max_replication_slots')::int - (SELECT count(*)::int FROM pg_replication_slots WHERE NOT temporary)) n`)
	}
	for _, region := range c.Names {
		c.awaitNote(region, health.ServerAtRisk, "max_slot_wal_keep_size is 102400", "free replication slots: 1")
	}
	write()
	for _, region := range c.Names {
		c.Do("stop the server", func(ctx context.Context) error { return c.StopPostgres(ctx, region, syscall.SIGINT) })
		c.KillNow(region, sandbox.Sidecar)
		c.StartAgain(region)
		c.AwaitEqual()
	}
	write()

	mended, refused := c.Names[0], c.Names[1]
	runOn(t, c.maintenanceDSN(refused), asOperator, "ALTER ROLE quorate NOLOGIN")
	runOn(t, c.maintenanceDSN(mended), "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_type = 'physical'")
	runOn(t, c.maintenanceDSN(mended), strings.Split(strings.TrimSuffix(c.fixInDoctor(mended, health.ServerAtRisk, "max_slot_wal_keep_size"), ";"), "; ")...)
	c.awaitNote(refused, health.ServerAtRisk, "will stop at its next connection", "not permitted to log in")
	runOn(t, c.maintenanceDSN(refused), asOperator, "ALTER ROLE quorate LOGIN")
	c.Eventually(time.Minute, "the note ends with its causes", func(ctx context.Context) error {
		if r := stateIn(c.views(ctx, admin.MainShard).of(mended), mended); !r.Healthy || r.Problems.Has(health.ServerAtRisk) {
			return fmt.Errorf("%s is %s: %s", mended, r.State, r.Health)
		}
		return nil
	})
	write()
}

// awaitNote waits until a region works, and its HEALTH has a problem of a kind and some words.
func (c *Cluster) awaitNote(region string, kind health.Kind, words ...string) {
	c.t.Helper()
	c.Eventually(2*time.Minute, fmt.Sprintf("%s in the HEALTH of %s", kind, region), func(ctx context.Context) error {
		if r := stateIn(c.views(ctx, admin.MainShard).of(region), region); !r.Healthy || !r.Problems.Has(kind) || !holds(r.Health, words) {
			return fmt.Errorf("it is %s: %s", r.State, r.Health)
		}
		return nil
	})
}

// fixInDoctor returns the fix that paxosctl doctor prints for a problem of a region's HEALTH.
func (c *Cluster) fixInDoctor(region string, kind health.Kind, word string) (fix string) {
	c.t.Helper()
	c.Eventually(time.Minute, fmt.Sprintf("a finding %s of %s", kind, region), func(context.Context) error {
		out, _ := c.Paxosctl("doctor", "-o", "json") // it fails because it has findings
		var told struct {
			Findings []struct{ Region, Code, Problem, Fix string }
		}
		if err := json.NewDecoder(strings.NewReader(out)).Decode(&told); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		for _, f := range told.Findings {
			if f.Region == region && f.Code == string(kind) && strings.Contains(f.Problem, word) {
				fix = f.Fix
				return nil
			}
		}
		return fmt.Errorf("it is not in %s", out)
	})
	return fix
}
