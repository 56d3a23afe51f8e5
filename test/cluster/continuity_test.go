package cluster

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestIDsAndNotificationsGoOn moves a shard's writes in every way. Transaction ids go on rising, and
// listeners hear each commit or are told that they may not.
func TestIDsAndNotificationsGoOn(t *testing.T) {
	postgrestest.SkipIfShort(t)
	c, writes := startWithShard(t)
	writes(t)
	id := func(region string) (id uint64) {
		t.Helper()
		conn := c.Connect(region)
		defer conn.Close(t.Context())
		if err := conn.QueryRow(t.Context(), "SELECT pg_current_xact_id()::text::bigint").Scan(&id); err != nil {
			t.Fatal(err)
		}
		return id
	}
	// show has a region hand out ids that are in no commit, and returns the last.
	show := func(region string, n int) uint64 {
		t.Helper()
		c.Exec(region, fmt.Sprintf("DO $$ BEGIN FOR i IN 1..%d LOOP PERFORM pg_current_xact_id(); ROLLBACK; END LOOP; END $$", n))
		return id(region)
	}
	above := func(what, region string, shown uint64) {
		t.Helper()
		if now := id(region); now <= shown {
			t.Errorf("after %s, %s hands out id %d, and %d was shown", what, region, now, shown)
		}
	}
	var listeners []*pgx.Conn
	for _, port := range []string{"gateway", "gateway_read"} {
		conn, err := pgx.Connect(t.Context(), c.GatewayAt("r3", port, ""))
		if err == nil {
			defer conn.Close(t.Context())
			_, err = conn.Exec(t.Context(), "LISTEN orders")
		}
		if err != nil {
			t.Fatal(err)
		}
		listeners = append(listeners, conn)
	}
	order := 100
	heard := func(region string) {
		t.Helper()
		order++
		c.Exec(region, fmt.Sprintf("INSERT INTO eu.orders VALUES (%d); NOTIFY orders, '%[1]d'", order))
		for i, conn := range listeners {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			n, err := conn.WaitForNotification(ctx)
			if err != nil || n.Payload != fmt.Sprint(order) {
				t.Fatalf("listener %d, order %d: %+v, %v", i, order, n, err)
			}
			if err := conn.QueryRow(ctx, "SELECT FROM eu.orders WHERE id = $1", order).Scan(); err != nil {
				t.Errorf("listener %d does not see order %d: %v", i, order, err)
			}
		}
	}

	heard("r2")
	shown := show("r2", 30_000)
	c.Command("shard", "fold", "eu")
	above("a fold", "r1", shown)
	heard("r1")

	shown = show("r1", 30_000)
	c.Command("shard", "unfold", "eu")
	above("an unfold", "r2", shown)
	heard("r2")

	shown = show("r1", 30_000)
	c.HandOver("r3")
	above("a transfer", "r3", shown)
	heard("r2")

	c.Exec("r2", "INSERT INTO eu.orders VALUES (-1)")
	shown = show("r2", 2000)
	c.KillNow("r2", sandbox.Both)
	for i, conn := range listeners {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := conn.WaitForNotification(ctx); err == nil || !strings.Contains(err.Error(), "may miss notifications") {
			t.Errorf("listener %d after the leader was killed: %v", i, err)
		}
	}
	c.Eventually(time.Minute, "another region takes orders", func(ctx context.Context) (err error) {
		for _, region := range c.Others("r2") {
			conn := c.Connect(region)
			defer conn.Close(ctx)
			if _, err = conn.Exec(ctx, "INSERT INTO eu.orders VALUES (-2)"); err == nil {
				above("a failover", region, shown)
				break
			}
		}
		return err
	})

	shown = show("r3", 30_000)
	c.Do("wipe r2", func(ctx context.Context) error { return c.Wipe(ctx, "r2") })
	c.StartAgain("r2")
	c.HandOver("r2")
	above("seeding", "r2", shown)
}

// A region whose ids are far behind says so, and gets no leadership until it has caught up. If all followers are, the leader says so too.
func TestIDsFarBehind(t *testing.T) {
	c := Start(t, Options{Regions: 3, Postgres: map[string]string{"autovacuum": "off"}})
	leader := c.Leader()
	behind := c.Others(leader)[0]
	// A database that seems near to wraparound keeps a region from catching up.
	age := func(id string) {
		for _, region := range c.Others(leader) {
			c.Exec(region, "SET default_transaction_read_only = off; SET synchronous_commit = local; UPDATE pg_database SET datfrozenxid = "+id+" WHERE datname = 'template0'")
		}
	}
	age("'3000000000'")
	c.Exec(leader, "DO $$ BEGIN FOR i IN 1..160000 LOOP PERFORM pg_current_xact_id(); ROLLBACK; END LOOP; END $$")
	// A follower may have been some ids ahead of the leader, so it can lack fewer than were used up.
	c.Eventually(time.Minute, "HEALTH tells of it", func(context.Context) error {
		if out, _ := c.Paxosctl("status", "-o", "json"); !regexp.MustCompile(`caught up: 1[5-9]\d{4} to go, paused`).MatchString(out) {
			return errors.New(out)
		}
		return nil
	})
	// Each follower learns of the gap by itself, so the transfer waits until both have.
	c.awaitOutput(`(?m)^`+leader+` .* ok, but no other region could lead if `+leader+` failed now: r\d is far behind in transaction ids, r\d is far`, "status")
	if out, err := c.Paxosctl("leader", "transfer", "--to", behind); err == nil || !strings.Contains(out, "transaction ids") {
		t.Fatalf("a transfer there: %v, %s", err, out)
	}
	c.awaitOutput("writes stop if one more region fails: of 3 voting regions, 3 take part and 1 can lead", "doctor")
	age("(SELECT datfrozenxid FROM pg_database WHERE datname = 'template1')")
	c.awaitOutput(`(?m)^`+leader+` .*leading .* ok$`, "status")
	c.HandOver(behind)
	var id int
	if err := c.Connect(behind).QueryRow(t.Context(), "SELECT pg_current_xact_id()::text::int").Scan(&id); err != nil || id < 160000 {
		t.Errorf("id %d, %v", id, err)
	}
}
