package cluster

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
)

var snapshotsSeed = flag.Uint64("snapshots.seed", 1, "the seed of the transactions in TestSnapshotsInFollowers")

// snapshotCalls are the ways in which a reader asks for the snapshot.
var snapshotCalls = []string{"pg_current_snapshot()", "txid_current_snapshot()::text::pg_snapshot", "(TABLE horizon)", "assembled()"}

// sighting is what one statement in a follower has seen: the ids in the rows, and the snapshot.
type sighting struct {
	region, call string
	rows         []int64
	xmax         int64
	running      []int64
}

func (s sighting) shows(id int64) bool { return id < s.xmax && !slices.Contains(s.running, id) }

// TestSnapshotsInFollowers compares each snapshot of a follower with the rows that the same statement sees, while transactions
// overlap, roll back and write nothing, and across a transfer and a failover.
func TestSnapshotsInFollowers(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, SteadyLeader: true}).InFurther("outbox")
	first := c.Leader()
	second, third := c.without(first)[0], c.without(first)[1]
	c.Exec(first, "CREATE TABLE events (id xid8 PRIMARY KEY DEFAULT pg_current_xact_id())", "INSERT INTO events DEFAULT VALUES",
		"CREATE VIEW horizon AS SELECT pg_current_snapshot()",
		`CREATE FUNCTION assembled(OUT s pg_snapshot) STABLE LANGUAGE plpgsql AS $$BEGIN EXECUTE 'SELECT pg_current_' || 'snapshot()' INTO s; END$$`)
	c.AwaitEqual()
	c.awaitValue(c.Names, "no snapshot before a client asks", "SELECT count(*)::int FROM quorate.leader_snapshot", 0)
	c.gatewayClient(third, "gateway_read", "outbox", "").gets("TABLE horizon", "40001")
	c.awaitValue(c.Names, "a snapshot", "SELECT count(*)::int FROM quorate.leader_snapshot WHERE complete", 1)

	seen := c.sightUnderLoad(t, third, func(more func()) {
		more()
		c.HandOver(second)
		more()
		c.KillNow(second, sandbox.Postgres)
		c.KillNow(second, sandbox.Sidecar)
		c.Leader(first, third)
		more()
	})
	leader := c.Leader(first, third)
	c.StartAgain(second)
	c.AwaitEqual()
	committed := query[[]int64](c, leader, "SELECT array_agg(id::text::bigint) FROM events")
	for _, s := range seen {
		for _, id := range committed {
			switch has := slices.Contains(s.rows, id); {
			case s.shows(id) && !has:
				t.Fatalf("%s in %s shows transaction %d without its row: xmax %d, running %v", s.call, s.region, id, s.xmax, s.running)
			case has && !s.shows(id) && s.region == third: // a former leader may show its own last commits late
				t.Fatalf("%s in %s lacks transaction %d, whose row is there: xmax %d, running %v", s.call, s.region, id, s.xmax, s.running)
			}
		}
	}
	t.Logf("%d snapshots agree with %d commits", len(seen), len(committed))

	// The reader of an outbox gets past a transaction that was rolled back, although nothing commits afterwards.
	slow := c.Connect(leader)
	must(t, slow, "BEGIN", "INSERT INTO events DEFAULT VALUES")
	c.Exec(leader, "INSERT INTO events DEFAULT VALUES")
	const held = "SELECT count(*)::int FROM events WHERE id >= pg_snapshot_xmin(pg_current_snapshot())"
	c.awaitValue(c.Names, "one row behind an open transaction", held, 1)
	must(t, slow, "ROLLBACK")
	c.awaitValue(c.Names, "no row behind it", held, 0)
	c.Eventually(time.Minute, "the end of the snapshots", func(context.Context) error {
		before := c.Region(leader).Chosen
		if time.Sleep(2 * time.Second); c.Region(leader).Chosen != before {
			return errors.New("the log still grows")
		}
		return nil
	})
}

// sightUnderLoad has writers run through one region's gateway, and readers in all regions, while it calls steps. more returns
// after further commits, and further sightings in that region.
func (c *Cluster) sightUnderLoad(t *testing.T, via string, steps func(more func())) (seen []sighting) {
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	// keep repeats a step, in a new session after each error. A step is never interrupted.
	keep := func(dsn string, step func(*pgx.Conn) error) {
		running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
				if conn, err := pgx.Connect(ctx, dsn); err == nil {
					for ctx.Err() == nil && step(conn) == nil {
						time.Sleep(20 * time.Millisecond)
					}
					conn.Close(t.Context())
				}
			}
		})
	}
	var commits, sightings atomic.Int64
	for writer := range uint64(4) {
		random := rand.New(rand.NewPCG(*snapshotsSeed, writer))
		keep(c.GatewayAt(via, "gateway", ""), func(conn *pgx.Conn) error {
			work := []string{"INSERT INTO events DEFAULT VALUES", "SAVEPOINT s; INSERT INTO events DEFAULT VALUES", "SELECT pg_current_xact_id()"}[random.IntN(3)]
			end := []string{"COMMIT", "COMMIT", "ROLLBACK"}[random.IntN(3)]
			_, err := conn.Exec(t.Context(), fmt.Sprintf("BEGIN; %s; SELECT pg_sleep(%d / 1000.0); %s", work, random.IntN(1<<random.IntN(10)), end))
			if err == nil {
				commits.Add(1)
			}
			return err
		})
	}
	var mu sync.Mutex
	for _, region := range c.Names {
		for _, dsn := range []string{c.DSN(region), c.GatewayAt(region, "gateway_read", "")} {
			turn := 0
			keep(dsn, func(conn *pgx.Conn) error {
				turn++
				s := sighting{region: region, call: snapshotCalls[turn%len(snapshotCalls)]}
				err := conn.QueryRow(t.Context(), `SELECT ARRAY(SELECT id::text::bigint FROM events), pg_snapshot_xmax(s)::text::bigint,
					ARRAY(SELECT x::text::bigint FROM pg_snapshot_xip(s) x) FROM (SELECT `+s.call+` OFFSET 0) one (s)`).Scan(&s.rows, &s.xmax, &s.running)
				if refusal, is := errors.AsType[*pgconn.PgError](err); is && refusal.Severity == "ERROR" {
					t.Errorf("%s in %s: %v", s.call, region, err)
				}
				if err != nil {
					return err
				}
				if region == via {
					sightings.Add(1)
				}
				mu.Lock()
				defer mu.Unlock()
				seen = append(seen, s)
				return nil
			})
		}
	}
	steps(func() {
		written, sighted := commits.Load(), sightings.Load()
		c.Eventually(2*time.Minute, "transactions and sightings", func(context.Context) error {
			if a, b := commits.Load()-written, sightings.Load()-sighted; a < 100 || b < 100 {
				return fmt.Errorf("%d and %d", a, b)
			}
			return nil
		})
	})
	stop()
	running.Wait()
	return seen
}

// TestSnapshotsBesideAShard has two leaders, which assign the same ids to different transactions.
func TestSnapshotsBesideAShard(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, SteadyLeader: true})
	leader := c.Leader()
	eu, follower := c.without(leader)[0], c.without(leader)[1]
	const ask = "SELECT pg_snapshot_xmin(pg_current_snapshot()) > '3'"
	c.Exec(leader, "CREATE SCHEMA eu", "CREATE TABLE t (id xid8)", ask)
	c.awaitValue(c.Names, "a snapshot after a call on the leader", "SELECT count(*)::int FROM quorate.leader_snapshot WHERE complete", 1)
	c.gatewayClient(follower, "gateway_read", "app", "").gets(ask, "t")
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", eu)
	c.awaitValue(c.Names, "the shard", "SELECT count(*)::int FROM quorate.shard WHERE apart", 1)
	c.gatewayClient(follower, "gateway", "app", "").gets(ask, "t")
	c.gatewayClient(follower, "gateway", "app", "options=-cquorate.shard%3Deu").gets(ask, "t")
	for _, region := range c.Names {
		c.gatewayClient(region, "gateway_read", "app", "").gets(ask, "0A000")
	}
}
