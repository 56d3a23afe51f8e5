package cluster

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// TestSidecarsSessionsAreEnded terminates the sessions of all sidecars under writes, as jobs and operators do. That
// costs no term, no commit and no client's session, and no sidecar connects anew.
func TestSidecarsSessionsAreEnded(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, OrdinaryRole: true})
	leader := c.Leader()
	shop := c.InFurther("shop")
	r := &reaper{c: c, leader: leader, servers: map[string]*pgx.Conn{}}
	for _, in := range []*Cluster{c, shop} {
		r.loads = append(r.loads, StartLoad(in, Load{Clients: 2, Pause: 5 * time.Millisecond}))
		in.Exec(leader, "CREATE TABLE drawn (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY)")
		r.clients = append(r.clients, in.Connect(leader))
	}
	r.write(t)
	stops := map[string]int{}
	for _, region := range c.Names {
		conn, err := pgx.Connect(t.Context(), c.maintenanceDSN(region))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(context.Background())
		r.servers[region], stops[region] = conn, c.logged(region, outOfService)
	}
	ballot, stream := c.replica(leader).BallotCounter, r.stream(t)

	var names []string
	if err := r.servers[leader].QueryRow(t.Context(), "SELECT array_agg(DISTINCT application_name) FROM pg_stat_activity WHERE "+sidecars+" AND backend_type = 'client backend'").Scan(&names); err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		r.end(t, "application_name = '"+name+"'")
	}
	for range 2 {
		r.end(t, "backend_type = 'client backend'")
	}
	if now := r.stream(t); now != stream {
		t.Errorf("process %d serves the stream instead of %d, which nobody has ended", now, stream)
	}
	for range 2 {
		r.end(t, "application_name = 'quorate'")
		r.end(t, "application_name = 'quorate stream'")
		r.end(t, "true")
	}
	r.endAwaitedStream(t)
	if now := c.replica(leader).BallotCounter; now != ballot || c.Leader() != leader {
		t.Errorf("%s leads, and %s has ballot %d instead of %d", c.Leader(), leader, now, ballot)
	}
	for _, region := range c.Names {
		if n := c.logged(region, outOfService) - stops[region]; n > 0 {
			t.Errorf("the sidecar of %s has lost its server %d times", region, n)
		}
	}

	// The new sessions also serve the next leader, which must repeat no value of a sequence.
	c.HandOver(c.other(leader))
	for i, in := range []*Cluster{c, shop} {
		in.Exec(c.Leader(), "INSERT INTO drawn DEFAULT VALUES")
		r.loads[i].Finish()
	}
	for i, in := range []*Cluster{c, shop} {
		in.AwaitEqual()
		r.loads[i].Check(t)
	}
	c.awaitIn("app", "SELECT count(*) FROM pg_roles WHERE rolname LIKE 'turn\\_%'", fmt.Sprint(r.turns*len(r.clients)), c.Names...)
}

const (
	sidecars     = "application_name LIKE 'quorate%'"
	outOfService = "neither leads nor applies transactions"
)

// reaper ends the sidecars' sessions in all regions.
type reaper struct {
	c       *Cluster
	leader  string
	servers map[string]*pgx.Conn // by region
	loads   []*Appender
	clients []*pgx.Conn // with the leader; they never connect again
	turns   int
}

// end terminates the sessions for which a condition holds, and returns when all regions work again.
func (r *reaper) end(t *testing.T, which string) {
	t.Helper()
	for _, conn := range r.servers {
		must(t, conn, "WITH chosen AS MATERIALIZED (SELECT pid FROM pg_stat_activity WHERE "+sidecars+" AND "+which+") SELECT pg_terminate_backend(pid) FROM chosen")
	}
	r.write(t)
}

// endAwaitedStream terminates the walsender of the further database while a commit of the first one waits for it.
func (r *reaper) endAwaitedStream(t *testing.T) {
	t.Helper()
	var pid int
	if err := r.servers[r.leader].QueryRow(t.Context(), "SELECT pid FROM pg_stat_replication WHERE application_name = 'quorate stream'").Scan(&pid); err != nil {
		t.Fatal(err)
	}
	signal := func(s syscall.Signal) {
		if err := syscall.Kill(pid, s); err != nil {
			t.Fatal(err)
		}
	}
	signal(syscall.SIGSTOP)
	committed := make(chan error, 1)
	go func() {
		_, err := r.clients[0].Exec(t.Context(), "CREATE TABLE awaited ()")
		committed <- err
	}()
	r.c.awaitIn("app", "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%awaited ()'", "1", r.leader)
	signal(syscall.SIGTERM)
	signal(syscall.SIGCONT)
	if err := <-committed; err != nil {
		t.Fatalf("the commit that has waited for the stream: %v", err)
	}
	r.write(t)
}

// write commits what needs the sampler and the vetting in each database, and waits until all regions have that.
func (r *reaper) write(t *testing.T) {
	t.Helper()
	r.turns++
	for i, client := range r.clients {
		must(t, client, fmt.Sprintf("CREATE ROLE turn_%d_%d", r.turns, i), "INSERT INTO drawn SELECT FROM generate_series(1, 100)")
		r.loads[i].AwaitProgress(t, 5, time.Minute)
	}
	for _, database := range []string{"app", "shop"} {
		r.c.awaitIn(database, "SELECT count(*) FROM drawn", fmt.Sprint(100*r.turns), r.c.Names...)
	}
}

// stream returns the process that sends the commits of the leader's first database.
func (r *reaper) stream(t *testing.T) (pid int) {
	t.Helper()
	r.c.Eventually(time.Minute, "the leader's stream", func(ctx context.Context) error {
		err := r.servers[r.leader].QueryRow(ctx, "SELECT coalesce(min(pid), 0) FROM pg_stat_replication WHERE sync_state <> 'async'").Scan(&pid)
		if err == nil && pid == 0 {
			return errors.New("there is none")
		}
		return err
	})
	return pid
}
