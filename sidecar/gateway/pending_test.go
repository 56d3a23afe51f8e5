package gateway

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
	"quorate/sidecar/gateway/routing"
	"quorate/test/skip"
)

// TestPendingLoginsMakeRoom: those who keep the gateway waiting make room for others, and nobody else
// does but the newest.
func TestPendingLoginsMakeRoom(t *testing.T) {
	const most = 4
	now := time.Unix(1000, 0)
	later := now.Add(patience + time.Second)
	for name, tc := range map[string]struct {
		from    []string // the address of each, in order of arrival
		waiting []int    // for whom the gateway has waited since they came
		want    int      // who must go
	}{
		"a crowd":                         {[]string{"a", "a", "a", "a", "a"}, nil, 4},
		"one who says nothing":            {[]string{"a", "a", "a", "a", "a"}, []int{2}, 2},
		"several, the oldest first":       {[]string{"a", "a", "a", "a", "a"}, []int{1, 2, 3}, 1},
		"a crowd beside another address":  {[]string{"a", "b", "a", "a", "b"}, nil, 3},
		"silence from another address":    {[]string{"a", "b", "a", "a", "b"}, []int{1}, 3},
		"a stranger who was first inside": {[]string{"a", "a", "a", "b", "b"}, []int{0}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			n := newPendingLogins(nil, most)
			var all []*pendingLogin
			for i, from := range tc.from {
				c := &pendingLogin{among: n, host: from}
				c.listen(now)
				if !slices.Contains(tc.waiting, i) {
					c.heard(now.Add(time.Millisecond))
				}
				all = append(all, c)
				surplus := n.add(c, later)
				switch last := i == len(tc.from)-1; {
				case !last && surplus != nil:
					t.Fatalf("login %d has to go, though there is room", slices.Index(all, surplus))
				case last && surplus != all[tc.want]:
					t.Errorf("login %d has to go, want %d", slices.Index(all, surplus), tc.want)
				}
			}
			for _, c := range all {
				c.leave()
				c.leave()
			}
			if left := n.unknown.Len(); left != 0 {
				t.Errorf("%d are left", left)
			}
		})
	}
}

// TestKeptWaiting: who says a byte now and then keeps the gateway waiting too.
func TestKeptWaiting(t *testing.T) {
	now := time.Unix(1000, 0)
	c := &pendingLogin{}
	for range 3 {
		c.listen(now)
		now = now.Add(time.Second)
		c.heard(now)
		now = now.Add(time.Hour) // the client waits
	}
	if got := c.keptWaiting(now); got != 3*time.Second {
		t.Errorf("got %s, want 3s", got)
	}
}

// TestCrowdWaitsForLeader: after a failover many clients are there before the next leader. All
// of them get in, or are told by the server why not.
func TestCrowdWaitsForLeader(t *testing.T) {
	skip.Unless(t, skip.Long)
	all := start(t, func(c *Config) { c.leaderWait = startupWithin })
	// This is the password "secret" with one iteration. With the usual 4096, the clients need so much processor
	// time that on a busy machine they do not answer within startupWithin.
	all.exec(t, "ALTER ROLE client PASSWORD 'SCRAM-SHA-256$1:YSBzYWx0IGZvciB0ZXN0cw==$pZDQLhLM/rQT6skSpe5sUifkMlqL9wIMkWKPJ/ZTRgw=:yd+uAe1tGzxTGVmT4AR6X944C0+HuT0dUGUuqmqCeQQ='")
	all.elect("")
	const crowd = 700
	g := all.gateways["r1"]
	dsn := "postgres://client:secret@" + g.cfg.Region.Listen.Postgres + "/app?sslmode=disable"
	var mu sync.Mutex
	in := 0
	var clients sync.WaitGroup
	for range crowd {
		clients.Go(func() {
			conn, err := pgx.Connect(t.Context(), dsn)
			var told *pgconn.PgError
			switch {
			case err == nil:
				mu.Lock()
				in++
				mu.Unlock()
				conn.Close(context.Background())
			case !errors.As(err, &told) || told.Code != refusal.CodeTooMany:
				t.Error(err)
			}
		})
	}
	port := g.listeners[0].pending
	for deadline := time.Now().Add(routing.LeaderWait / 2); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		if port.unknown.Len() == crowd {
			break
		}
	}
	all.elect("r1")
	clients.Wait()
	if in == 0 {
		t.Error("nobody got in")
	}
	t.Logf("%d of %d got in", in, crowd)

	// A lookup of the password that outlasts one attempt to reach the leader refuses nobody.
	admin := postgrestest.Connect(t, all.servers["r1"], "app")
	postgrestest.Exec(t, admin, "BEGIN", "LOCK pg_authid")
	clients.Go(func() {
		time.Sleep(routing.AttemptWithin + time.Second)
		if _, err := admin.Exec(t.Context(), "ROLLBACK"); err != nil {
			t.Error(err)
		}
	})
	conn, err := pgx.Connect(t.Context(), dsn)
	if err != nil {
		t.Fatalf("behind a slow lookup: %v", err)
	}
	conn.Close(t.Context())
	clients.Wait()
}
