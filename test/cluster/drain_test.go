package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
)

// TestMaintenance drains regions and changes the lease, while clients write in two shards.
func TestMaintenance(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	c.HandOver("r1")
	c.Exec("r1", "CREATE SCHEMA eu", "CREATE TABLE counted (id bigint PRIMARY KEY)", "GRANT ALL ON counted TO PUBLIC")
	appenderIn(c, "r1", "public")
	appenderIn(c, "r1", "eu")
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", "r1")
	c.awaitOutput(`eu .*r1`, "shard", "list")
	c.Command("cluster", "adopt")
	appenders := []*Appender{startIn(c, 1, "public"), startIn(c, 1, "eu")}
	for _, a := range appenders {
		defer a.Stop()
	}
	progress := func(t *testing.T) {
		t.Helper()
		for _, a := range appenders {
			a.AwaitProgress(t, 20, time.Minute)
		}
	}
	run := func(name string, f func(t *testing.T, c *Cluster)) {
		if !t.Run(name, func(t *testing.T) { f(t, c.in(t)); progress(t) }) {
			t.FailNow() // each begins where the last has ended
		}
	}

	run("drain_under_load", func(t *testing.T, c *Cluster) {
		c.HandOver("r1")
		ctx := t.Context()
		open, idle, busy, elsewhere := c.viaGateway("r1"), c.viaGateway("r1"), c.viaGateway("r1"), c.viaGateway("r3")
		if _, err := open.Exec(ctx, "BEGIN; INSERT INTO counted VALUES (0)"); err != nil {
			t.Fatal(err)
		}
		acknowledged, ended := 0, make(chan error, 1)
		go func() { // it leaves no gap between its transactions
			for {
				if _, err := busy.Exec(ctx, fmt.Sprintf("BEGIN; INSERT INTO counted VALUES (%d); COMMIT", acknowledged+1)); err != nil {
					ended <- err
					return
				}
				acknowledged++
			}
		}()
		draining := c.background("member", "drain", "r1", "--addr", c.desc.Regions[2].Admin)
		draining.await(t, "it leads shard main.*1 session in a transaction")
		c.awaitReady("r1", http.StatusServiceUnavailable)
		_, refused := pgx.Connect(ctx, c.GatewayAt("r1", "gateway", ""))
		_, dismissed := idle.WaitForNotification(ctx)
		for code, err := range map[string]error{"57P03": refused, "57P01": dismissed} {
			if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != code || !strings.Contains(e.Message, "r1 is drained") {
				t.Errorf("got %v, want %s", err, code)
			}
		}
		if err := <-ended; !strings.Contains(err.Error(), "r1 is drained") {
			t.Errorf("the busy client got %v", err)
		}
		if _, err := open.Exec(ctx, "COMMIT"); err != nil {
			t.Errorf("the open transaction was ended: %v", err)
		}
		draining.ends(t, "")
		c.refuses("it is drained", "leader", "transfer", "--to", "r1")
		counted, logged := c.metric("r1", `quorate_ended_sessions_total\{.*reason="gateway".*\}`), c.logged("r1", "its gateway could not let it go on")
		if counted < 3 || logged != counted {
			t.Errorf("r1 has counted %d closed sessions and logged %d, want a line for each of its three or more", counted, logged)
		}
		c.KillNow("r1", sandbox.Both)
		var rows int
		if err := elsewhere.QueryRow(ctx, "SELECT count(*) FROM counted").Scan(&rows); err != nil || rows != acknowledged+1 {
			t.Errorf("a session of another region sees %d rows, of %d that were acknowledged: %v", rows, acknowledged+1, err)
		}
		progress(t)
		c.StartAgain("r1")
		c.awaitOutput(`(?m)^r1 .*following.*the region is drained`, "status")
		if n := c.logged("r1", "discarded"); n > 0 {
			t.Errorf("r1 has discarded transactions")
		}
	})
	run("second_drain_refused", func(t *testing.T, c *Cluster) {
		c.refuses("r1, r2 would be drained", "member", "drain", "r2")
		c.refuses("r1 would be drained", "member", "remove", "r2", "--dry-run")
		c.refuses("remote_apply", "cluster", "set", "remote_apply_regions=r1")
	})
	run("drained_region_leads_if_no_other_can", func(t *testing.T, c *Cluster) {
		c.KillNow("r2", sandbox.Both)
		c.refuses("there is no answer from r2", "member", "drain", "r1", "--timeout", "10s")
		c.KillNow("r3", sandbox.Postgres)
		c.Leader("r1")
		progress(t)
		c.StartAgain("r2")
		c.StartAgain("r3")
		c.background("member", "drain", "r1").ends(t, "")
	})
	run("undrain", func(t *testing.T, c *Cluster) {
		c.ctl("member", "undrain", "r1")
		c.awaitReady("r1", http.StatusOK)
		c.viaGateway("r1")
		c.awaitOutput("^r1$", "leader", "--shard", "eu")
	})
	run("restart_of_a_shards_leader", func(t *testing.T, c *Cluster) {
		// The lease keeps eu with r1, which learns meanwhile that main is led elsewhere.
		c.ctl("cluster", "set", "consensus.lease_duration=4s")
		c.KillNow("r1", sandbox.Sidecar)
		c.StartAgain("r1")
	})
	run("lease_change_under_load", func(t *testing.T, c *Cluster) {
		for _, lease := range []time.Duration{2 * time.Second, 4 * time.Second} {
			c.ctl("cluster", "set", "consensus.lease_duration="+lease.String())
			c.Eventually(time.Minute, "a lease of "+lease.String(), func(context.Context) error {
				if left := c.leaseLeft(); left > lease || left < lease*3/4 {
					return fmt.Errorf("%v are left", left)
				}
				return nil
			})
			progress(t)
		}
		// The voters honour what they have granted, also those that restart meanwhile.
		leader := c.Leader()
		c.ctl("cluster", "set", "consensus.lease_duration=8s")
		var left time.Duration
		var asked time.Time
		c.Eventually(time.Minute, "the longer lease", func(context.Context) error {
			if asked, left = time.Now(), c.leaseLeft(); left < 6*time.Second {
				return fmt.Errorf("%v are left", left)
			}
			return nil
		})
		c.ctl("cluster", "set", "consensus.lease_duration=")
		others := c.Others(leader)
		c.Do("pause the leader", func(ctx context.Context) error { return c.Pause(ctx, leader, sandbox.Sidecar) })
		c.KillNow(others[0], sandbox.Sidecar)
		c.StartAgain(others[0])
		c.Leader(others...)
		if early := left - time.Since(asked); early > 0 {
			t.Errorf("another region leads %v before the lease of %s has ended", early, leader)
		}
		c.Do("resume it", func(ctx context.Context) error { return c.Resume(ctx, leader, sandbox.Sidecar) })
	})
	for _, a := range appenders {
		a.Stop()
	}
	c.AwaitEqual()
	for _, a := range appenders {
		a.Check(t)
	}
}

// viaGateway opens a session on a region's listen.postgres.
func (c *Cluster) viaGateway(region string) (conn *pgx.Conn) {
	c.t.Helper()
	c.Eventually(time.Minute, "a session through "+region, func(ctx context.Context) (err error) {
		conn, err = pgx.Connect(ctx, c.GatewayAt(region, "gateway", ""))
		return err
	})
	c.t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// awaitReady fails the test unless a region's /readyz soon has a status.
func (c *Cluster) awaitReady(region string, want int) {
	c.t.Helper()
	c.Eventually(time.Minute, fmt.Sprint("/readyz of ", region, " says ", want), c.readiness(region, want))
}

// readiness returns a probe that fails unless a region's /readyz has a status.
func (c *Cluster) readiness(region string, want int) func(context.Context) error {
	c.t.Helper()
	r, err := c.desc.Region(region)
	if err != nil {
		c.t.Fatal(err)
	}
	return func(ctx context.Context) error {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.Address("probes")+"/readyz", nil)
		if err != nil {
			return err
		}
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			return err
		}
		if response.Body.Close(); response.StatusCode != want {
			return errors.New(response.Status)
		}
		return nil
	}
}

// leaseLeft returns what paxosctl status says of the lease of main's leader; 0 if there is none.
func (c *Cluster) leaseLeft() (left time.Duration) {
	var status struct {
		Regions []struct {
			Left int64 `json:"lease_left_ms"`
		}
	}
	out, _ := c.Paxosctl("status", "-o", "json") // it fails while a region is unwell
	_ = json.NewDecoder(strings.NewReader(out)).Decode(&status)
	for _, r := range status.Regions {
		left = max(left, time.Duration(r.Left)*time.Millisecond)
	}
	return left
}
