package pools

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/url"
	"sync"
	"testing"
	"time"

	"quorate/deploy/sandbox"
	"quorate/test/cluster"
	"quorate/test/eventually"
	"quorate/test/skip"
)

var (
	wanted = flag.Bool("pools", false, "take drivers and pools through failovers")
	kills  = flag.Int("pools.kills", 15, "how often the leader is killed")
	warmUp = flag.Int("pools.statements", 100_000, "how many different statements a long-lived session has run before a failover")
)

// hangsAfter ends a wait for clients that make no progress.
const hangsAfter = 10 * time.Minute

// The key is the server's, so a write that is committed twice leaves two rows.
const createTable = `CREATE TABLE written (
	id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, client text, n int, part int,
	tenant text DEFAULT coalesce(nullif(current_setting('app.tenant', true), ''), current_setting('application_name')))`

func TestPools(t *testing.T) {
	if !*wanted {
		skip.Because(t, skip.NotAsked, "make test-release PART=pools")
	}
	kinds := allKinds(t)
	c := cluster.Start(t, cluster.Options{Regions: 4, Gateways: []string{"r4"}, WAN: sandbox.WANGlobal})
	setUp := []string{createTable, "GRANT SELECT, INSERT ON written TO PUBLIC"}
	for _, mode := range []string{safe, always} {
		setUp = append(setUp, fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD '%s'", mode, password),
			fmt.Sprintf("ALTER ROLE %s SET quorate.keep_session = %[1]s", mode))
	}
	c.Exec(c.Leader(), setUp...)
	c.AwaitEqual()

	var working sync.WaitGroup
	t.Cleanup(working.Wait)
	var clients []*client
	var p pace
	gateway := c.Region("r4").Addresses["gateway"]
	for _, mode := range []string{safe, always} {
		for _, k := range kinds {
			for _, style := range []string{statements, transactions} {
				cl := &client{kind: k, mode: mode, style: style, tap: startTap(t, gateway), errors: map[string]int{}}
				cl.program = k.start(t, cl, url.URL{Scheme: "postgres", User: url.UserPassword(mode, password), Host: cl.tap.address, Path: "/app"})
				clients = append(clients, cl)
				working.Go(func() {
					if err := cl.work(t.Context(), &p); err != nil && t.Context().Err() == nil {
						t.Errorf("%s has ended: %v", cl.name(), err)
					}
				})
			}
		}
	}
	for i := 1; i <= *kills; i++ {
		if deadline, ok := t.Deadline(); ok && time.Until(deadline) < 45*time.Second { // A timeout would lose the table.
			t.Errorf("the time is up after %d of %d failovers: raise -timeout", i-1, *kills)
			break
		}
		t.Logf("failover %d: killed %s", i, failOver(t, c, clients, &p))
	}
	p.stopped.Store(true)
	working.Wait()
	c.AwaitEqual()
	judge(t, c.Connect(c.Leader()), clients)
}

// failOver kills the leader while all clients are busy in warm sessions. It returns that region, which runs again.
func failOver(t *testing.T, c *cluster.Cluster, clients []*client, p *pace) (killed string) {
	for _, cl := range clients {
		await(t, cl, "warms its session up", func() bool { return cl.lacking() <= 0 })
	}
	c.Eventually(hangsAfter, "all regions follow or lead", func(ctx context.Context) error {
		for _, r := range c.Status(ctx).Regions {
			if r.Kind != sandbox.KindGateway && r.State != "following" && r.State != "leading" {
				return fmt.Errorf("%s is %s: %s", r.Region, r.State, r.Health)
			}
		}
		return nil
	})
	killed = c.Leader()
	p.busy.Store(true)
	awaitWrites(t, clients)
	time.Sleep(rand.N(200 * time.Millisecond)) // The kill is to meet each client at any step of a write.
	for _, cl := range clients {
		cl.meetFailover()
	}
	c.KillNow(killed, sandbox.Both)
	c.Leader(c.Others(killed)...)
	awaitWrites(t, clients)
	p.busy.Store(false)
	c.StartAgain(killed)
	return killed
}

// awaitWrites waits until each client has had two more successes, of which the second began after the call.
func awaitWrites(t *testing.T, clients []*client) {
	before := make([]int, len(clients))
	for i, cl := range clients {
		before[i], _ = cl.progress()
	}
	for i, cl := range clients {
		await(t, cl, "writes", func() bool {
			successes, _ := cl.progress()
			return successes >= before[i]+2
		})
	}
}

func await(t *testing.T, cl *client, what string, done func() bool) {
	t.Helper()
	eventually.NoError(t, hangsAfter, cl.name()+" "+what, func(context.Context) error {
		if t.Failed() {
			t.FailNow()
		}
		if done() {
			return nil
		}
		successes, errors := cl.progress()
		return fmt.Errorf("it has had %d successes, and the errors %s", successes, errors)
	})
}
