package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"quorate/deploy/sandbox"
	"quorate/replication/feed"
)

// TestNoCauseChoosesARegionThatDiffers changes r1 without the log. It is the preferred region, and the first of equals. Yet
// leadership goes back and forth between the others when the leader's server crashes, it is drained, or it stalls.
func TestNoCauseChoosesARegionThatDiffers(t *testing.T) {
	// If a successor is late, there is an election. The others are ahead in it by two thirds of the lease.
	c := Start(t, Options{Regions: 3, Settings: map[string]string{"verify.every": "2s", "consensus.lease_duration": "6s"}})
	const wrong = "r1"
	c.Command("cluster", "adopt")
	c.HandOver("r2")
	c.Exec("r2", "CREATE TABLE prices (id int PRIMARY KEY, cents int NOT NULL)", "INSERT INTO prices VALUES (1, 100)")
	c.AwaitEqual()
	c.behindReplay(wrong, "UPDATE prices SET cents = 999")
	c.awaitHealth(wrong, "following", "the regions differ", true)
	follows := func(cause, want string) {
		t.Helper()
		if leader := c.Leader(wrong, want); leader != want {
			t.Fatalf("after %s, %s leads, whose database differs", cause, leader)
		}
	}

	c.awaitSuccessor("main", "r3")
	c.KillNow("r2", sandbox.Postgres)
	follows("a crash", "r3")
	c.StartAgain("r2")

	c.awaitSuccessor("main", "r2")
	c.Command("member", "drain", "r3")
	follows("a drain", "r2")

	// Even a drained region comes first.
	c.awaitHealth("r3", "following", "the region is drained", true)
	// Only the postmaster is suspended: a server whose sessions hang too counts as lost, and not as stalled.
	postmaster := c.Region("r2").PostgresPID
	resume := sync.OnceValue(func() error { return syscall.Kill(postmaster, syscall.SIGCONT) })
	defer resume()
	c.Do("suspend r2's postmaster", func(context.Context) error { return syscall.Kill(postmaster, syscall.SIGSTOP) })
	follows("a stall", "r3")
	c.awaitOutput("r1 differs from the leader", "member", "drain", "r3", "--timeout", "5s")
	c.Do("resume r2's postmaster", func(context.Context) error { return resume() })

	// It does not give the leadership back to the region whose stall may return, unless an operator asks for that.
	c.awaitOutput("r2 gave way for a stall", "member", "drain", "r3", "--timeout", "2s")
	c.HandOver("r2")
}

// TestNewLeaderPublishesWhatItsLogLacks replaces a region while NATS is down, and has it lead when NATS is there.
func TestNewLeaderPublishesWhatItsLogLacks(t *testing.T) {
	client, routes := freeAddress(t), []string{freeAddress(t), freeAddress(t), freeAddress(t)}
	c := Start(t, Options{Regions: 3, Feed: true, Settings: map[string]string{"feed.external_url": "nats://" + client}})
	c.HandOver("r1")
	const small, large = 20, 300 // the large transaction travels in pieces
	c.Exec("r1", "CREATE TABLE orders (id serial PRIMARY KEY, note text)", "ALTER TABLE orders ALTER note SET STORAGE EXTERNAL")
	c.Exec("r1", slices.Repeat([]string{"INSERT INTO orders DEFAULT VALUES"}, small)...)
	c.Exec("r1", fmt.Sprintf("INSERT INTO orders (note) SELECT repeat('x', 10000) FROM generate_series(1, %d)", large))
	c.AwaitEqual()
	c.Do("wipe r2", func(ctx context.Context) error { return c.Wipe(ctx, "r2") })
	c.StartAgain("r2")
	c.HandOver("r2")
	c.Exec("r2", "INSERT INTO orders DEFAULT VALUES")

	for i, listen := range []string{client, "127.0.0.1:0", "127.0.0.1:0"} {
		server, err := feed.StartServer(feed.ServerConfig{
			Logger: slog.New(slog.DiscardHandler), ServerName: fmt.Sprint("n", i), ListenAddr: listen, StoreDir: t.TempDir(),
			ClusterName: "external", ClusterListen: routes[i], Routes: slices.Delete(slices.Clone(routes), i, i+1),
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(server.Close)
	}
	nc, err := nats.Connect("nats://" + client)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	c.Eventually(2*time.Minute, "all rows in the feed", func(ctx context.Context) error {
		messages, err := readFeed(ctx, js, "quorate_demo_main", "quorate.demo.main.public.orders", "quorate.demo.main.gap")
		if slices.ContainsFunc(messages, func(m feedMessage) bool { return m.Op == "gap" }) {
			t.Fatal("the feed has a gap, although two logs have all entries")
		}
		if want := small + large + 1; err == nil && len(messages) != want {
			err = fmt.Errorf("it has %d of %d", len(messages), want)
		}
		return err
	})
}
