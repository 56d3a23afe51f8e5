package cluster

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// local returns the arguments of paxosctl on this machine, which has no certificate but its region's.
func (m *machine) local(args ...string) []string {
	return append(args, "--addr", m.Address("admin"), "--cert", filepath.Join(m.dir, m.Name+".crt"))
}

// invites runs paxosctl member add on this machine, and returns when the others vote.
func (m *machine) invites(ca string, others ...*machine) {
	args := []string{"member", "add", "--ca-dir", ca}
	for _, other := range others {
		args = append(args, other.Name, "--peer", other.Address("peer"))
	}
	adding := m.cluster.background(m.local(args...)...)
	for _, other := range others {
		other.join(m.t, adding.tokenFor(m.t, other.Name)).ends(m.t, "")
		other.start()
	}
	adding.ends(m.t, "")
}

// TestRunbooks follows the pages on members and on recovery, on machines that were set up as the page on installing
// prints it. One region is away while the others move to new machines, and is later the only survivor.
func TestRunbooks(t *testing.T) {
	postgrestest.SkipIfShort(t)
	c := &Cluster{t: t, Dir: t.TempDir(), desc: &sandbox.Description{}}
	c.watch()
	r1, r2, r3, r4, r5 := c.newMachine("r1"), c.newMachine("r2"), c.newMachine("r3"), c.newMachine("r4"), c.newMachine("r5")
	ca, otherCA := filepath.Join(c.Dir, "ca"), filepath.Join(c.Dir, "other")
	r1.setUp(t, "", "init", "--region", "r1", "--peer", "r1="+r1.Address("peer"), "--ca-dir", ca).ends(t, "")
	r1.start()
	c.awaitOutput("(?m)^r1 .*leading .* ok$", r1.local("status")...)
	c.Exec("r1", "CREATE TABLE orders AS SELECT 1 AS id")
	c.ctl("cert", "init", "main", "--ca-dir", otherCA)
	c.refuses("do not trust this CA", r1.local("member", "add", "r2", "--peer", r2.Address("peer"), "--ca-dir", otherCA)...)
	c.refuses("is no address", r1.local("member", "add", "r2", "--peer", "0.0.0.0:7460", "--dry-run")...)
	r1.invites(ca, r2, r3)
	c.awaitOutput("this leaves 1 voting region", r2.local("member", "remove", "r2", "r3", "--dry-run")...)

	r3.sidecar.kill()
	r2.invites(ca, r4, r5)
	c.ctl(r4.local("member", "remove", "r1", "r2")...)
	r1.sidecar.kill()
	r2.sidecar.kill()
	launch(t, filepath.Join(r1.dir, "uninstall.log"), "", Daemon(t), "uninstall", "--config", filepath.Join(r1.dir, "region.yaml")).ends(t, "")
	if conn, err := pgx.Connect(t.Context(), r1.DSN()+"?target_session_attrs=read-write"); err == nil {
		conn.Close(t.Context())
		t.Error("a driver that looks for a writer takes the server that has left")
	}
	c.Eventually(time.Minute, "a write in r4 or r5", func(ctx context.Context) error {
		const insert = "INSERT INTO orders SELECT 2 WHERE NOT EXISTS (SELECT FROM orders WHERE id = 2)"
		_, in4 := queryIn[int](ctx, r4.DSN(), "WITH i AS ("+insert+") SELECT 1")
		_, in5 := queryIn[int](ctx, r5.DSN(), "WITH i AS ("+insert+") SELECT 1")
		if in4 != nil && in5 != nil {
			return errors.Join(in4, in5)
		}
		return nil
	})

	// It knows only r1 and r2, and catches up because r4 and r5 call it.
	r3.start()
	c.awaitSameRows("r4", "r3")
	c.refuses("r1, which is no member", r3.local("recover", "plan", "--lost", "r1,r2")...)

	r4.sidecar.kill()
	r5.sidecar.kill()
	c.awaitOutput(`(?s)the majority is lost.*recover plan .*--lost r4,r5`, r3.local("status")...)
	c.awaitOutput(`(?s)the majority is lost.*recover plan .*--lost r4,r5`, r3.local("doctor")...)
	plan := filepath.Join(c.Dir, "plan")
	if err := os.WriteFile(plan, []byte(c.ctl(r3.local("recover", "plan", "--lost", "r4,r5")...)), 0o600); err != nil {
		t.Fatal(err)
	}
	c.ctl(r3.local("recover", "apply", plan, "--accept-data-loss")...)
	if got := query[int](c, "r3", "WITH i AS (INSERT INTO orders VALUES (3)) SELECT sum(id) FROM orders"); got != 3 {
		t.Errorf("the orders before the recovery add up to %d, want 3", got)
	}
	c.refuses("stopped waiting", r3.local("member", "add", "r6", "--peer", r1.Address("peer"), "--timeout", "2s")...)
	history := strings.Split(c.ctl(r3.local("history")...), "\n")
	if last := history[len(history)-2:]; !strings.HasSuffix(last[0], " done") || !strings.Contains(last[0], "recover apply") || !strings.Contains(last[1], "failed: stopped waiting") {
		t.Errorf("the history ends with %q", last)
	}
	r4.start()
	c.awaitOutput("region r4 has retired", r4.local("status")...)
}
