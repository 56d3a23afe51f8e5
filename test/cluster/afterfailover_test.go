package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/sidecar/status/admin"
)

// An operator asks one sidecar, as on an installed machine, while the former leader is down and after it is back.
func TestWhatAnOperatorSeesAfterAFailover(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	c.HandOver("r1")
	one := []string{"--addr", c.desc.Regions[1].Address("admin")}
	ask := func(into any, args ...string) error {
		out, err := c.Paxosctl(slices.Concat(args, one, []string{"-o", "json"})...)
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return json.Unmarshal([]byte(out), into)
	}
	c.Exec("r1", "CREATE TABLE orders (id int PRIMARY KEY)")
	var xid string
	if err := c.Connect("r1").QueryRow(t.Context(), "INSERT INTO orders VALUES (1) RETURNING pg_current_xact_id()::text").Scan(&xid); err != nil {
		t.Fatal(err)
	}
	c.AwaitEqual()
	c.Eventually(time.Minute, "one sidecar knows the size of every log", func(context.Context) error {
		var status struct{ Regions []logSize }
		if err := ask(&status, "status"); err != nil || len(status.Regions) != 3 || slices.Contains(status.Regions, logSize{}) {
			return fmt.Errorf("%v, %v", status, err)
		}
		return nil
	})

	c.KillNow("r1", sandbox.Both)
	c.Exec(c.Leader("r2", "r3"), "INSERT INTO orders VALUES (2)")
	status, _ := c.Paxosctl(append([]string{"status"}, one...)...)
	doctor, _ := c.Paxosctl(append([]string{"doctor"}, one...)...)
	if said := status + "\n" + doctor; strings.Contains(said, "handshake") || strings.Contains(said, "desc =") || !strings.Contains(doctor, "what is listed for r1") {
		t.Errorf("with r1 down, the operator reads:\n%s", said)
	}

	c.StartAgain("r1")
	c.AwaitEqual()
	// r1 has confirmed nothing since its start. It only receives the commits from before the kill again.
	var slowest admin.SlowestView
	c.Eventually(time.Minute, "all regions list their slowest commits", func(context.Context) error {
		slowest = admin.SlowestView{}
		if err := ask(&slowest, "trace", "--slowest"); err != nil || len(slowest.Unanswered) > 0 {
			return fmt.Errorf("%v, %v", slowest.Unanswered, err)
		}
		return nil
	})
	var trace admin.TraceView
	if err := ask(&trace, "trace", "--xid", xid); err != nil {
		t.Fatal(err)
	}
	for _, commit := range slowest.Commits {
		if commit.Region == "r1" && commit.Slot <= trace.Slot {
			t.Errorf("r1 reports a wait of %.0f ms for slot %d, which it confirmed before it was killed", commit.Wait.MS, commit.Slot)
		}
	}
	for _, e := range trace.Events {
		if e.Region == "r1" && (e.Event == "chosen" || e.Event == "confirmed") {
			t.Errorf("r1 has a time for %q, which it cannot have measured", e.Event)
		}
	}
	c.awaitAnswer(t, "r2", "SELECT concat(rows, ' ', bytes) FROM quorate.log WHERE slot = "+fmt.Sprint(trace.Slot), fmt.Sprint(trace.Rows, " ", trace.Bytes))
}

// The commit is confirmed only by the next sidecar, long after its client has gone.
func TestSidecarsDowntimeIsNoCommitsWait(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE orders (id int PRIMARY KEY)")
	c.AwaitEqual()
	for _, region := range c.without(leader) { // so that the same region leads again, and the commit becomes effective
		c.KillNow(region, sandbox.Postgres)
	}
	writer := c.Connect(leader)
	must(t, writer, "BEGIN", "INSERT INTO orders VALUES (1)")
	var xid uint64
	if err := writer.QueryRow(t.Context(), "SELECT pg_current_xact_id()::text::bigint").Scan(&xid); err != nil {
		t.Fatal(err)
	}
	c.KillNow(leader, sandbox.Sidecar)
	returned := c.waitsIn(leader, writer, "COMMIT")
	must(t, c.Connect(leader), fmt.Sprint("SELECT pg_terminate_backend(", writer.PgConn().PID(), ")"))
	if returned() == nil {
		t.Fatal("the COMMIT of a terminated session has succeeded")
	}
	c.StartAgain(leader)
	c.Exec(c.Leader(leader), "INSERT INTO orders VALUES (2)")

	var slowest admin.SlowestView
	if err := json.Unmarshal([]byte(c.Command("trace", "--slowest", "--since", "10m", "-o", "json")), &slowest); err != nil {
		t.Fatal(err)
	}
	if len(slowest.Commits) == 0 || slices.ContainsFunc(slowest.Commits, func(commit admin.SlowCommitView) bool { return commit.Xid == xid }) {
		t.Errorf("the list should have the commit after the restart, and not transaction %d: %+v", xid, slowest.Commits)
	}
	if slowest.CoveredMS >= float64((10 * time.Minute).Milliseconds()) {
		t.Errorf("the list claims to be complete for %.0f ms, although the leader has restarted", slowest.CoveredMS)
	}
}

type logSize struct {
	Bytes uint64 `json:"log_bytes"`
}
