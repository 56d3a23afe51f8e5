package chaos

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
)

// These scenarios are about what gateways show and notify of.

// holdCommit runs sql in a leader that can get no majority, and returns when its COMMIT waits.
// That COMMIT must never succeed. ended waits for the answer.
func (r *run) holdCommit(t *testing.T, conn *pgx.Conn, region, sql string) (ended func()) {
	ctx, cancel := context.WithTimeout(context.Background(), scenarioWithin)
	var waiting sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		waiting.Wait()
	})
	waits := fmt.Sprintf(`SELECT pid FROM pg_stat_activity WHERE pid = %d AND wait_event = 'SyncRep'`, conn.PgConn().PID())
	waiting.Go(func() {
		if _, err := conn.Exec(ctx, sql); err == nil {
			r.violate("a client got success for a commit that was not chosen")
		}
	})
	r.Eventually(time.Minute, "a COMMIT that waits", func(ctx context.Context) error { return r.maintenance(ctx, region, waits, new(int)) })
	return waiting.Wait
}

// listenAt returns a session on a region's port for reading that listens on the channel jobs.
func (r *run) listenAt(t *testing.T, region string) (conn *pgx.Conn) {
	r.Do("LISTEN in "+region, func(ctx context.Context) (err error) {
		if conn, err = pgx.Connect(ctx, r.GatewayAt(region, "gateway_read", "local")); err != nil {
			return err
		}
		t.Cleanup(func() { conn.Close(context.Background()) })
		_, err = conn.Exec(ctx, `LISTEN jobs`)
		return err
	})
	return conn
}

// hearUntil returns the payloads up to last, or up to an error.
func hearUntil(ctx context.Context, conn *pgx.Conn, last string) (heard []string, err error) {
	for !slices.Contains(heard, last) {
		n, err := conn.WaitForNotification(ctx)
		if err != nil {
			return heard, err
		}
		heard = append(heard, n.Payload)
	}
	return heard, nil
}

// A COMMIT waits at a leader that is cut off, and another region leads. The first region crashes and
// starts again, still cut off. Its server shows the row then, and its gateway must not.
func crashOfACutOffLeader(t *testing.T, r *run) {
	lead := r.Leader()
	r.Exec(lead, `CREATE TABLE job (id int PRIMARY KEY)`)
	r.AwaitEqual()
	count := func(ctx context.Context, level string) (n int, err error) {
		conn, err := pgx.Connect(ctx, r.GatewayAt(lead, "gateway_read", level))
		if err != nil {
			return 0, err
		}
		defer conn.Close(context.WithoutCancel(ctx))
		err = conn.QueryRow(ctx, `SELECT count(*) FROM job WHERE id = 1`).Scan(&n)
		return n, err
	}
	writer := r.Connect(lead)
	r.Do("partition", func(ctx context.Context) error { return r.Partition(ctx, lead) })
	ended := r.holdCommit(t, writer, lead, `INSERT INTO job VALUES (1)`)
	r.Exec(r.Leader(r.without(lead)...), `INSERT INTO job VALUES (2)`)
	r.KillNow(lead, sandbox.Both)
	ended()
	r.StartAgain(lead)
	r.Eventually(time.Minute, "the row, for a session that asks for unconfirmed ones", func(ctx context.Context) error {
		if n, err := count(ctx, "unconfirmed"); n != 1 {
			return errors.Join(fmt.Errorf("%d rows", n), err)
		}
		return nil
	})
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	if n, _ := count(ctx, "local"); n > 0 {
		r.violate("the gateway of %s shows a row that no majority has", lead)
	}
	r.Do("heal", func(ctx context.Context) error { return r.Heal(ctx) })
	r.same()
	r.Eventually(time.Minute, "the gateway of "+lead+" to answer again", func(ctx context.Context) error {
		n, err := count(ctx, "local")
		if n > 0 {
			r.violate("the gateway of %s shows a row that was undone", lead)
		}
		return err
	})
}

// A COMMIT with a notification waits at a leader whose sidecar is paused until another region leads. The
// sidecar then ends the session, and its server notifies. No listener may hear of that. A pause that is
// as short as an election leaves the streams of notifications in place, which a partition may not.
func notificationOfADeposedLeader(t *testing.T, r *run) {
	lead := r.Leader()
	r.Exec(lead, `CREATE TABLE job (id int PRIMARY KEY)`)
	r.AwaitEqual()
	ctx, cancel := context.WithTimeout(context.Background(), scenarioWithin)
	var hearing sync.WaitGroup
	defer hearing.Wait()
	defer cancel()
	for _, region := range r.without(lead) {
		listener := r.listenAt(t, region)
		hearing.Go(func() {
			heard, err := hearUntil(ctx, listener, "last") // its session may be ended instead
			r.note("the listener in %s has heard %q: %v", region, heard, err)
			if slices.Contains(heard, "lost") {
				r.violate("a listener in %s has heard of a commit that %s has undone", region, lead)
			}
		})
	}
	writer := r.Connect(lead)
	r.Do("pause", func(ctx context.Context) error { return r.Pause(ctx, lead, sandbox.Sidecar) })
	r.note("%s is paused", lead)
	ended := r.holdCommit(t, writer, lead, `INSERT INTO job VALUES (1); NOTIFY jobs, 'lost'`)
	// Leader would wait for the status of the paused sidecar.
	r.Eventually(time.Minute, "a write in another region", func(context.Context) (err error) {
		for _, region := range r.without(lead) {
			if _, err = ask[int](r, region, `INSERT INTO job VALUES (2) ON CONFLICT (id) DO UPDATE SET id = 2 RETURNING id`); err == nil {
				break
			}
		}
		return err
	})
	r.Do("resume", func(ctx context.Context) error { return r.Resume(ctx, lead, sandbox.Sidecar) })
	r.note("%s goes on", lead)
	ended()
	r.same()
	r.Exec(r.Leader(), `NOTIFY jobs, 'last'`)
	hearing.Wait()
}

// A session notifies, its shard is handed over, and it notifies again. In the shard's new region the first
// notification still waits, because the replay of main is held up. A listener there must hear the two in their order.
func notificationBehindReplay(t *testing.T, r *run) {
	r.split(2)
	r.Eventually(time.Minute, "a region for each shard", r.spread)
	lead, moved, home := r.Names[0], r.shards[1], r.Names[2]
	r.Exec(lead, `CREATE TABLE job (id int PRIMARY KEY)`)
	r.AwaitEqual()
	ctx, cancel := context.WithTimeout(context.Background(), scenarioWithin)
	defer cancel()
	must := func(conn *pgx.Conn, sql string) {
		if _, err := conn.Exec(ctx, sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
	sender, err := pgx.Connect(ctx, moved.gateway(home, "gateway", ""))
	if err != nil {
		t.Fatal(err)
	}
	defer sender.Close(context.Background())
	listener, blocker := r.listenAt(t, home), r.Connect(home)
	must(blocker, `BEGIN; SELECT FROM job`) // a hand-over would end a session with a stronger lock
	r.Exec(lead, `TRUNCATE job`)
	must(sender, `NOTIFY jobs, 'first'`)
	r.Eventually(time.Minute, "the hand-over", func(ctx context.Context) error { return moved.handShard(ctx, home) })
	r.Eventually(time.Minute, "the sender in "+home, func(ctx context.Context) error {
		return sender.QueryRow(ctx, `SELECT true WHERE current_setting('port') = $1`, fmt.Sprint(blocker.Config().Port)).Scan(new(bool))
	})
	must(sender, `NOTIFY jobs, 'second'`)
	sleep(ctx, time.Second) // for it to overtake
	must(blocker, `COMMIT`)
	if heard, err := hearUntil(ctx, listener, "second"); err != nil {
		t.Fatalf("the listener has heard %q: %v", heard, err)
	} else if !slices.Equal(heard, []string{"first", "second"}) {
		r.violate("a listener in %s has heard %q of a session that has sent first and second", home, heard)
	}
	r.same()
}
