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
	"quorate/test/skip"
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

// uninstall runs quorate uninstall on this machine.
func (m *machine) uninstall() {
	launch(m.t, filepath.Join(m.dir, "uninstall.log"), "", Daemon(m.t), "uninstall", "--config", filepath.Join(m.dir, "region.yaml")).ends(m.t, "")
}

// passedOver returns nil if a driver that looks for a writer would go on to the next host after this machine's server.
func (m *machine) passedOver(ctx context.Context) error {
	conn, err := pgx.Connect(ctx, m.DSN()+"?target_session_attrs=read-write")
	if err == nil {
		conn.Close(ctx)
		return errors.New("the server passes for a writer")
	}
	if strings.Contains(err.Error(), "read only") {
		return nil
	}
	return err
}

// TestRunbooks follows the pages on members and on recovery, on machines that were set up as the page on installing
// prints it. The first machine fails. One region is away while the others move to new machines, and is later the only survivor.
func TestRunbooks(t *testing.T) {
	skip.Unless(t, skip.Heavy)
	postgrestest.SkipIfShort(t)
	c := &Cluster{t: t, Dir: t.TempDir(), desc: &sandbox.Description{}}
	c.watch()
	r1, r2, r3, r4, r5 := c.newMachine("r1"), c.newMachine("r2"), c.newMachine("r3"), c.newMachine("r4"), c.newMachine("r5")
	ca, otherCA := filepath.Join(c.Dir, "ca"), filepath.Join(c.Dir, "other")
	initR1 := []string{"init", "--region", "r1", "--peer", "r1=" + r1.Address("peer"), "--ca-dir", ca}
	r1.setUp(t, "", initR1...).ends(t, "")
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

	// The first machine fails while it leads. Whatever set it up runs again at its address, and creates no second cluster.
	c.awaitOutput("(?m)^r1 .*(following|leading) .* ok", r4.local("status")...)
	c.ctl(r4.local("leader", "transfer", "--to", "r1")...)
	c.awaitOutput("(?m)^r1 .*leading +yes", r4.local("status")...)
	r1.sidecar.kill()
	c.awaitOutput(`2 of 5 regions do not answer \(r1 since .*; r[245] leads`, r2.local("status")...)
	repeated := c.newMachine("repeated")
	repeated.setUp(t, "", initR1...).ends(t, "")
	repeated.start()
	repeated.sidecar.await(t, "cluster main exists already")
	repeated.sidecar.kill()

	// It is removed, and is switched on again.
	c.ctl(r4.local("member", "remove", "r1", "r2")...)
	r2.sidecar.kill()
	r1.start()
	c.Eventually(time.Minute, "drivers pass over the removed leader", r1.passedOver)
	c.awaitOutput("the other regions refuse this machine", r1.local("status")...)
	r1.sidecar.kill()
	r1.uninstall()
	if err := r1.passedOver(t.Context()); err != nil {
		t.Errorf("after quorate uninstall: %v", err)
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

	// r3 knows only r1 and r2, and catches up because r4 and r5 call it.
	c.AllowCopy("r3") // their logs begin after its own has ended
	r3.start()
	c.awaitSameRows("r4", "r5", "r3")
	c.awaitOutput("r1, which is no member", r3.local("recover", "plan", "--lost", "r1,r2")...)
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
	c.ctl(r3.local("member", "remove", "r6")...)

	// A lost region returns, retires, and its machine is used again.
	r4.start()
	c.awaitOutput("region r4 has retired", r4.local("status")...)
	r4.sidecar.kill()
	r4.uninstall()
	if err := r4.passedOver(t.Context()); err != nil {
		t.Errorf("after quorate uninstall in a retired region: %v", err)
	}
	server, err := pgx.Connect(t.Context(), strings.Replace(r4.DSN(), "/app", "/postgres", 1))
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close(context.Background())
	postgrestest.Exec(t, server, "DROP DATABASE app", "CREATE DATABASE app")
	moveAway := func(name string) {
		if err := os.Rename(filepath.Join(r4.dir, name), filepath.Join(r4.dir, name+".old")); err != nil {
			t.Fatal(err)
		}
	}
	moveAway("region.yaml")
	adding := c.background(r3.local("member", "add", "r4", "--peer", r4.Address("peer"), "--ca-dir", ca)...)
	token := adding.tokenFor(t, "r4")
	r4.join(t, token).ends(t, "is that of an earlier replica")
	moveAway("quorate")
	c.AllowCopy("r4")
	r4.join(t, token).ends(t, "")
	r4.start()
	adding.ends(t, "")

	// The other lost region reaches no survivor, but only a region that joined later.
	r3.sidecar.kill()
	r5.start()
	c.awaitOutput("region r5 has retired", r5.local("status")...)
}
