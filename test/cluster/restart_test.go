package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"syscall"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

var restartWAN = flag.String("restart.wan", "none", "delays between the regions of TestRestarts: none, or global, to measure pauses")

// TestRestarts restarts parts of a region in place, as operators and crashes do, and
// gives a region another server than it had.
func TestRestarts(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, OrdinaryRole: true, WAN: *restartWAN})
	AppenderSchema(c, c.Leader())
	for _, r := range []struct {
		name string
		do   func(c *Cluster, leader string)
	}{
		{"the leader's sidecar", func(c *Cluster, leader string) { c.endSidecar(leader) }},
		{"the leader's server, fast", func(c *Cluster, leader string) { c.stopServer(leader, syscall.SIGINT) }},
		{"the leader's server, immediate", func(c *Cluster, leader string) { c.stopServer(leader, syscall.SIGQUIT) }},
		{"the leader's machine, beside a temporary table", (*Cluster).shutDownMachine},
		{"a backend of the leader's server killed", (*Cluster).killBackend},
		{"the sidecar's sessions ended", (*Cluster).endSessions},
	} {
		c.scenario(t, r.name, func(t *testing.T, c *Cluster) { restartedUnderLoad(t, c, r.do) })
	}
	c.scenario(t, "a former leader closes first", formerLeaderClosesFirst)
	c.scenario(t, "a repaired database opens for good", repairedDatabaseOpensForGood)
	c.scenario(t, "crashed without a quorum", crashedWithoutQuorum)
	c.scenario(t, "publication_changed", publicationChanged)
	c.scenario(t, "timeline_changed", timelineChanged)
	c.scenario(t, "another_server", anotherServer)
}

// TestRestartWhereNobodyElseLeads restarts the leader's sidecar while no other region
// has a running server. The region leads again without waiting for the end of its
// lease, which is long here.
func TestRestartWhereNobodyElseLeads(t *testing.T) {
	postgrestest.SkipIfShort(t)
	t.Parallel() // it mostly waits
	lease := time.Minute
	if *restartWAN != "none" {
		lease = 1500 * time.Millisecond // as it is by default, to measure pauses
	}
	c := Start(t, Options{Regions: 3, WAN: *restartWAN, Settings: map[string]string{"consensus.lease_duration": lease.String()}})
	leader := c.Leader()
	AppenderSchema(c, leader)
	others := c.without(leader)
	for _, region := range others {
		c.KillNow(region, sandbox.Postgres)
	}
	a := StartAppender(c, 4)
	defer a.Stop()
	for _, r := range []struct {
		name string
		end  func()
	}{
		{"ended", func() { c.endSidecar(leader) }},
		{"killed", func() { c.KillNow(leader, sandbox.Sidecar) }},
	} {
		a.AwaitProgress(t, 100, time.Minute)
		a.Forget()
		r.end()
		c.StartAgain(leader)
		// The clients may still learn of one commit each from before the restart.
		a.AwaitProgress(t, 5, 30*time.Second)
		a.AwaitProgress(t, 100, time.Minute)
		measured(t, "sidecar "+r.name+": the longest pause of writes", a.Gap(), lease)
	}
	a.Stop()
	for _, region := range others {
		c.StartAgain(region)
	}
	c.AwaitEqual()
	a.Check(t)
}

// restartedUnderLoad lets clients write while a part of the leader is restarted.
// Afterwards every acknowledged commit is in every region, and no transaction is there
// in part.
func restartedUnderLoad(t *testing.T, c *Cluster, do func(c *Cluster, leader string)) {
	leader := c.Leader()
	c.Exec(leader, "TRUNCATE appended", "UPDATE clients SET last = 0, appended = 0")
	a := StartAppender(c, 4)
	defer a.Stop()
	a.AwaitProgress(t, 100, time.Minute)
	before := c.replica(leader)
	a.Forget()
	do(c, leader)
	c.StartAgain(leader)
	a.AwaitProgress(t, 100, time.Minute)
	pause := a.Gap()
	a.Stop()
	c.AwaitEqual()
	a.Check(t)
	after := c.replica(leader)
	if after.Incarnation != before.Incarnation {
		t.Errorf("%s was re-seeded", leader)
	}
	t.Logf("%s led, and now %s; writes paused for %v; commits were undone: %v", leader, c.Leader(), pause.Round(time.Millisecond), after.Discarded != before.Discarded)
}

// endSidecar stops a region's sidecar as systemctl does, and waits for its end.
func (c *Cluster) endSidecar(region string) {
	c.t.Helper()
	if err := syscall.Kill(c.Region(region).SidecarPID, syscall.SIGTERM); err != nil {
		c.t.Fatal(err)
	}
	c.Eventually(30*time.Second, "the end of the sidecar of "+region, func(context.Context) error {
		if pid := c.Region(region).SidecarPID; pid != 0 {
			return fmt.Errorf("process %d runs", pid)
		}
		return nil
	})
}

// shutDownMachine stops the sidecar and then the server, as the systemd units and the chart do. A client has a temporary table.
func (c *Cluster) shutDownMachine(region string) {
	c.t.Helper()
	must(c.t, c.Connect(region), "CREATE TEMPORARY TABLE scratch AS SELECT 1 AS n")
	if err := os.WriteFile(filepath.Join(c.Region(region).DataDirs["sidecar"], "server-stops"), nil, 0o600); err != nil {
		c.t.Fatal(err)
	}
	c.endSidecar(region)
	c.stopServer(region, syscall.SIGINT)
}

func (c *Cluster) stopServer(region string, sig syscall.Signal) {
	c.t.Helper()
	c.Do("stop the server", func(ctx context.Context) error { return c.StopPostgres(ctx, region, sig) })
}

// killBackend kills a client's backend, so that the server terminates all others and
// recovers.
func (c *Cluster) killBackend(region string) {
	c.t.Helper()
	client := c.Connect(region)
	if err := syscall.Kill(int(client.PgConn().PID()), syscall.SIGKILL); err != nil {
		c.t.Fatal(err)
	}
}

// endSessions ends all sessions of the region's sidecar; clients notice nothing.
func (c *Cluster) endSessions(region string) {
	c.t.Helper()
	if n := query[int](c, region, "SELECT count(pg_terminate_backend(pid))::int FROM pg_stat_activity WHERE application_name LIKE 'quorate%' AND pid <> pg_backend_pid()"); n == 0 {
		c.t.Fatal("the sidecar has no sessions")
	}
}

// A leader without a quorum has COMMITs waiting when its server crashes. After that the
// server shows their rows, but its gateway does not, and no client can write there before the outcome of these
// transactions is known.
func crashedWithoutQuorum(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE waited (id int PRIMARY KEY)")
	c.AwaitEqual()
	const waiters = 5
	conns := make([]func(context.Context) error, waiters)
	for i := range conns {
		conn := c.Connect(leader)
		conns[i] = func(ctx context.Context) error {
			_, err := conn.Exec(ctx, "INSERT INTO waited VALUES ($1)", i)
			return err
		}
	}
	others := c.without(leader)
	for _, r := range others {
		c.KillNow(r, sandbox.Sidecar)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var waiting sync.WaitGroup
	for _, insert := range conns {
		waiting.Go(func() {
			if insert(ctx) == nil {
				t.Error("a COMMIT returned without a quorum")
			}
		})
	}
	c.Eventually(30*time.Second, "waiters", func(ctx context.Context) error {
		n, err := queryIn[int](ctx, c.maintenanceDSN(leader), "SELECT count(*)::int FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE 'INSERT INTO waited%'")
		if err != nil || n < waiters {
			return fmt.Errorf("%d wait, %w", n, err)
		}
		return nil
	})
	c.stopServer(leader, syscall.SIGQUIT)
	waiting.Wait()
	c.StartAgain(leader)
	conn := c.Connect(leader)
	if _, err := conn.Exec(ctx, "INSERT INTO waited VALUES (100)"); !Refused(err) {
		t.Errorf("a write after the crash gave %v, want the fence's refusal", err)
	}
	shown := func(level string, within time.Duration) (int, error) {
		ctx, cancel := context.WithTimeout(ctx, within)
		defer cancel()
		return queryIn[int](ctx, c.GatewayAt(leader, "gateway_read", level), "SELECT count(*)::int FROM waited")
	}
	c.Eventually(30*time.Second, "the gateway's answer to a reader who takes the risk", func(context.Context) error {
		_, err := shown("unconfirmed", 5*time.Second)
		return err
	})
	if n, err := shown("", time.Second); err == nil {
		t.Errorf("the gateway shows %d rows that no majority has", n)
	}
	for _, r := range others {
		c.StartAgain(r)
	}
	next := c.Leader()
	here := query[int](c, next, "SELECT count(*)::int FROM waited")
	c.Exec(next, "INSERT INTO waited VALUES (101)")
	c.AwaitEqual()
	if n := query[int](c, c.Leader(), "SELECT count(*)::int FROM waited"); n != here+1 {
		t.Errorf("%d rows were there when %s took writes, and with one more %d", here, next, n)
	}
	t.Logf("%s leads after %s crashed; %d of %d rows that waited are in the log", next, leader, here, waiters)
}

// replaced waits until a region has another incarnation and the same content as the
// others.
func (c *Cluster) replaced(region string, was uint64, why string) {
	c.t.Helper()
	c.Eventually(time.Minute, region+" to be re-seeded", func(context.Context) error {
		if now := c.replica(region); now.Incarnation == was || now.Incarnation == 0 {
			return errors.New(now.State)
		}
		return nil
	})
	c.AwaitEqual()
	if c.logged(region, why) == 0 {
		c.t.Errorf("the log of %s does not say %q", region, why)
	}
}

// A user removes updates from the leader's publication, evading the trigger that
// refuses it. From then on the log may lack committed changes.
func publicationChanged(t *testing.T, c *Cluster) {
	leader := c.Leader()
	was := c.replica(leader).Incarnation
	conn := c.Connect(leader)
	if _, err := conn.Exec(context.Background(), "ALTER PUBLICATION quorate SET (publish = 'insert')"); sqlState(err) != "0A000" {
		t.Errorf("a change of the publication gave %v, want 0A000", err)
	}
	c.AllowCopy(leader)
	must(t, conn, "SET quorate.bookkeeping = on", "SET synchronous_commit = local", "ALTER PUBLICATION quorate SET (publish = 'insert')")
	c.replaced(leader, was, "publication quorate was changed")
}

// A follower's server goes through archive recovery, as after a restore from backup.
func timelineChanged(t *testing.T, c *Cluster) {
	region := c.other(c.Leader())
	was := c.replica(region).Incarnation
	c.AllowCopy(region)
	c.stopServer(region, syscall.SIGINT)
	data := c.Region(region).DataDirs["postgres"]
	settings := filepath.Join(data, "postgresql.auto.conf")
	text, err := os.ReadFile(settings)
	if err == nil {
		err = errors.Join(os.WriteFile(settings, append(text, "restore_command = 'false'\n"...), 0o600), os.WriteFile(filepath.Join(data, "recovery.signal"), nil, 0o644))
	}
	if err != nil {
		t.Fatal(err)
	}
	c.StartAgain(region)
	c.replaced(region, was, "its WAL is on timeline 00000002, it was on 00000001")
}

// A follower's sidecar finds another server instead of the one it knew.
func anotherServer(t *testing.T, c *Cluster) {
	region := c.other(c.Leader())
	was := c.replica(region).Incarnation
	c.AllowCopy(region)
	c.KillNow(region, sandbox.Sidecar)
	file := filepath.Join(c.Region(region).DataDirs["sidecar"], "identity.json")
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	// No second server can be given the first one's data and another identifier, so
	// the sidecar is given the memory of another.
	changed := regexp.MustCompile(`"system": "\d+"`).ReplaceAll(text, []byte(`"system": "1"`))
	if string(changed) == string(text) {
		t.Fatalf("no system identifier in %s", text)
	}
	if err := os.WriteFile(file, changed, 0o600); err != nil {
		t.Fatal(err)
	}
	c.StartAgain(region)
	c.replaced(region, was, "this is a different server: its system identifier is")
}
