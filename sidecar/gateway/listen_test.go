package gateway

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/errgroup"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/gateway/refusal"
	"quorate/test/eventually"
)

// hearing is a session that keeps what it is notified of.
type hearing struct {
	*pgconn.PgConn
	heard    []*pgconn.Notification
	warnings []string
}

func hear(t *testing.T, dsn string) *hearing {
	t.Helper()
	h := &hearing{}
	cfg, err := pgconn.ParseConfig(dsn)
	if err == nil {
		cfg.OnNotification = func(_ *pgconn.PgConn, n *pgconn.Notification) { h.heard = append(h.heard, n) }
		cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { h.warnings = append(h.warnings, n.Message) }
		h.PgConn, err = pgconn.ConnectConfig(t.Context(), cfg)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { h.Close(context.Background()) })
	return h
}

func (h *hearing) run(ctx context.Context, statements ...string) error {
	for _, sql := range statements {
		if _, err := h.Exec(ctx, sql).ReadAll(); err != nil {
			return fmt.Errorf("%s: %w", sql, err)
		}
	}
	return nil
}

func (h *hearing) must(t *testing.T, statements ...string) {
	t.Helper()
	if err := h.run(t.Context(), statements...); err != nil {
		t.Fatal(err)
	}
}

// until returns all payloads so far, when one of them has come.
func (h *hearing) until(ctx context.Context, payload string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for {
		var payloads []string
		for _, n := range h.heard {
			payloads = append(payloads, n.Payload)
		}
		if slices.Contains(payloads, payload) {
			return payloads, nil
		}
		if err := h.WaitForNotification(ctx); err != nil {
			return nil, fmt.Errorf("waiting for %q: %w", payload, err)
		}
	}
}

func (h *hearing) hears(t *testing.T, want ...string) {
	t.Helper()
	if got, err := h.until(t.Context(), want[len(want)-1]); err != nil || !slices.Equal(got, want) {
		t.Errorf("heard %q, %v; want %q", got, err, want)
	}
	h.heard = nil
}

func (h *hearing) ends(t *testing.T, detail string) {
	t.Helper()
	_, err := h.until(t.Context(), "nothing")
	if code(err) != refusal.CodeAdminShutdown || !strings.Contains(err.Error(), "may miss notifications") {
		t.Fatalf("got %v, want the end of the session because %s", err, detail)
	}
}

func TestListen(t *testing.T) {
	t.Parallel()
	all := start(t)
	r1, r2 := postgrestest.Connect(t, all.servers["r1"], "app"), postgrestest.Connect(t, all.servers["r2"], "app")
	notify := func(t *testing.T, conn *pgx.Conn, channel, payload string) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), "SELECT pg_notify($1, $2)", channel, payload); err != nil {
			t.Fatal(err)
		}
	}
	reader := func(t *testing.T) *hearing { return hear(t, all.readDSN("r2", "client:secret")) }
	place := func(name, leader string) {
		all.place(name, name, leader)
		for _, g := range all.gateways {
			for now, _, moved := g.leaders.Get(name); now.Region != leader; now, _, moved = g.leaders.Get(name) {
				<-moved
			}
		}
	}

	t.Run("however it is run", func(t *testing.T) {
		all.exec(t, `CREATE FUNCTION subscribe(c text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE format('LISTEN %I', c); END $$`,
			`CREATE PROCEDURE wrapper(c text) LANGUAGE sql AS $$ SELECT subscribe(c) $$`,
			`CREATE FUNCTION joins() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM subscribe('a "B'); RETURN NULL; END $$;
			CREATE TABLE members (n int); CREATE TRIGGER joins AFTER INSERT ON members EXECUTE FUNCTION joins();
			CREATE PROCEDURE enrol() LANGUAGE sql AS 'INSERT INTO members VALUES (1)'`)
		eventually.True(t, time.Minute, "the gateway knows that the routine listens", func() bool {
			words := &all.gateways["r2"].first.listenRoutines.words
			return words.Load() != nil && words.Load().Has("wrapper") && words.Load().Has("enrol")
		})
		for _, statements := range [][]string{
			{`LISTEN "a ""B"`},
			{`/* why */ listen "a ""B"; SELECT 1`},
			{"BEGIN", `LISTEN "a ""B"`, "SAVEPOINT s", "LISTEN other", "ROLLBACK TO s", "COMMIT"},
			{`DO $$ BEGIN EXECUTE 'LISTEN "a ""B"'; END $$`},
			{`CALL wrapper('a "B')`},
			{`PREPARE p AS SELECT subscribe('a "B')`, "EXECUTE p"},
			{"SET default_transaction_read_only = off", `CREATE FUNCTION just_made() RETURNS void LANGUAGE sql AS $$ SELECT subscribe('a "B') $$`, "SELECT just_made()"},
			{"SET default_transaction_read_only = off", "INSERT INTO public.members VALUES (1)"},
			{"SET default_transaction_read_only = off", "CALL enrol()"},
			{"LISTEN other", "DISCARD ALL", `LISTEN "a ""B"`},
			{`LISTEN other; LISTEN "a ""B"`, "UNLISTEN other"},
		} {
			t.Run(statements[len(statements)-1], func(t *testing.T) {
				h := hear(t, all.readDSN("r2", "postgres:secret"))
				h.must(t, statements...)
				notify(t, r1, "other", "not for it")
				notify(t, r1, `a "B`, "heard")
				h.hears(t, "heard")
			})
		}
	})

	t.Run("a witness tells the replicated database by its slot", func(t *testing.T) {
		postgrestest.Exec(t, r1, "LISTEN c")
		defer postgrestest.Exec(t, r1, "UNLISTEN c")
		for want, step := range []string{"SELECT", "SELECT pg_create_logical_replication_slot('quorate_0000000000000001', 'pgoutput', true)"} {
			postgrestest.Exec(t, r1, step)
			if tag, err := r1.Exec(t.Context(), askChannels+ifReplicated); err != nil || tag.RowsAffected() != int64(want) {
				t.Errorf("%v, %v; want %d channels", tag, err, want)
			}
		}
	})

	t.Run("in a pipeline", func(t *testing.T) {
		h := reader(t)
		p := h.StartPipeline(t.Context())
		for _, sql := range []string{"LISTEN c", "SELECT pg_sleep(0.2)"} {
			p.SendQueryParams(sql, nil, nil, nil, nil)
			p.SendPipelineSync()
		}
		if err := p.Flush(); err != nil {
			t.Fatal(err)
		}
		for synced := false; !synced; {
			result, err := p.GetResults()
			if rows, ok := result.(*pgconn.ResultReader); ok {
				_, err = rows.Close()
			}
			if _, synced = result.(*pgconn.PipelineSync); err != nil {
				t.Fatal(err)
			}
		}
		notify(t, r1, "c", "heard")
		if err := p.Close(); err != nil {
			t.Fatal(err)
		}
		h.hears(t, "heard")
	})

	t.Run("between transactions, and when the region shows it", func(t *testing.T) {
		h, witness := reader(t), reader(t)
		h.must(t, "LISTEN c", "LISTEN gone", "BEGIN")
		witness.must(t, "LISTEN c")
		all.behind.Store(true)
		notify(t, r1, "gone", "too late")
		notify(t, r1, "c", "one")
		witness.must(t, "SELECT pg_sleep(0.2)", "SELECT 1")
		if all.behind.Store(false); len(witness.heard) > 0 {
			t.Error("notified of what the region does not show")
		}
		witness.hears(t, "one")
		if h.must(t, "UNLISTEN gone"); len(h.heard) > 0 {
			t.Error("notified within a transaction")
		}
		h.must(t, "COMMIT")
		h.hears(t, "one")
	})

	t.Run("LISTEN returns when the region shows what was notified before", func(t *testing.T) {
		h, returned := reader(t), make(chan error, 1)
		all.behind.Store(true)
		go func() { returned <- h.run(t.Context(), "LISTEN c") }()
		time.Sleep(200 * time.Millisecond)
		early := len(returned) > 0
		all.behind.Store(false)
		if err := <-returned; err != nil || early {
			t.Errorf("returned while replay was behind: %v; %v", early, err)
		}
	})

	// The leader's server has notified of such a commit, early or in doubt, and no other region shows it yet.
	t.Run("LISTEN returns when the commits that the leader shows are effective", func(t *testing.T) {
		h, returned, leader := reader(t), make(chan error, 1), all.gateways["r1"].local.Doubt()
		leader.Begin()
		notify(t, r1, "new", "before LISTEN")
		go func() { returned <- h.run(t.Context(), "LISTEN new") }()
		time.Sleep(500 * time.Millisecond)
		early := len(returned) > 0
		leader.End()
		if err := <-returned; err != nil || early {
			t.Errorf("returned before a commit that has notified was effective: %v; %v", early, err)
		}
		notify(t, r1, "new", "heard")
		h.hears(t, "heard")
	})

	t.Run("its own server does not overtake another", func(t *testing.T) {
		h := reader(t)
		h.must(t, "LISTEN c")
		all.behind.Store(true)
		notify(t, r1, "c", "first")
		time.Sleep(200 * time.Millisecond) // as a change of leader takes
		notify(t, r2, "c", "second")
		time.Sleep(50 * time.Millisecond)
		all.behind.Store(false)
		h.hears(t, "first", "second")
	})

	t.Run("a new leader does not overtake a commit that the former one still hides", func(t *testing.T) {
		h := reader(t)
		h.must(t, "LISTEN c")
		standbys := func(names string) {
			postgrestest.Exec(t, r1, "ALTER SYSTEM SET synchronous_standby_names = '"+names+"'", "SELECT pg_reload_conf()")
		}
		standbys("absent")
		defer all.elect("r1")
		committed := make(chan error, 1)
		sender := postgrestest.Connect(t, all.servers["r1"], "app")
		commit := func() {
			_, err := sender.Exec(t.Context(), "SET synchronous_commit = on; INSERT INTO content DEFAULT VALUES; NOTIFY c, 'first'")
			committed <- err
		}
		// The setting is in force when the checkpointer has read it, which only a commit that waits shows.
		probe := postgrestest.Connect(t, all.servers["r1"], "app")
		waiting := func() (n int) {
			if err := r1.QueryRow(t.Context(), "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").Scan(&n); err != nil {
				t.Error(err)
			}
			return n
		}
		var probing errgroup.Group
		var inForce atomic.Bool
		probing.Go(func() (err error) {
			for err == nil && !inForce.Load() {
				_, err = probe.Exec(t.Context(), "SET synchronous_commit = on; INSERT INTO content DEFAULT VALUES")
			}
			return err
		})
		eventually.True(t, time.Minute, "commits wait", func() bool { return waiting() == 1 })
		inForce.Store(true)
		go commit()
		eventually.True(t, time.Minute, "the sender waits", func() bool { return waiting() == 2 })

		all.elect("r2")
		notify(t, r2, "c", "second")
		early, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, _ = h.until(early, "second") // which would be too early
		standbys("")
		if err := errors.Join(<-committed, probing.Wait()); err != nil {
			t.Fatal(err)
		}
		h.hears(t, "first", "second")
	})

	t.Run("by a statement that is older than its routine's LISTEN", func(t *testing.T) {
		all.exec(t, "CREATE FUNCTION changing() RETURNS void LANGUAGE plpgsql AS 'BEGIN END'")
		h := reader(t)
		if _, err := h.Prepare(t.Context(), "old", "SELECT changing()", nil); err != nil {
			t.Fatal(err)
		}
		all.exec(t, "CREATE OR REPLACE FUNCTION changing() RETURNS void LANGUAGE plpgsql AS 'BEGIN LISTEN c; END'")
		eventually.True(t, time.Minute, "the gateway knows that the routine listens", func() bool {
			return all.gateways["r2"].first.listenRoutines.words.Load().Has("changing")
		})
		h.must(t, "SELECT pg_sleep(0.1)", "SELECT 1")
		if err := h.ExecPrepared(t.Context(), "old", nil, nil, nil).Read().Err; err != nil {
			t.Fatal(err)
		}
		notify(t, r1, "c", "heard")
		h.hears(t, "heard")
	})

	t.Run("in the client's encoding", func(t *testing.T) {
		h := reader(t)
		h.must(t, `LISTEN "é"`, "SET client_encoding = latin1")
		notify(t, r1, "é", "à")
		if _, err := h.until(t.Context(), "\xe0"); err != nil || h.heard[0].Channel != "\xe9" {
			t.Errorf("%v, %v", h.heard, err)
		}
		notify(t, r1, "é", "€")
		h.ends(t, "the payload has no equivalent")
	})

	t.Run("the next transaction begins with the commit", func(t *testing.T) {
		for _, commit := range []string{"COMMIT AND CHAIN", "COMMIT; BEGIN"} {
			h := reader(t)
			h.must(t, "LISTEN known", "BEGIN", "LISTEN known", commit)
			notify(t, r1, "known", "heard")
			h.must(t, "COMMIT")
			h.hears(t, "heard")

			h.must(t, "BEGIN", "LISTEN c", commit)
			notify(t, r1, "c", "missed")
			if err := h.run(t.Context(), "COMMIT"); code(err) != refusal.CodeAdminShutdown {
				t.Errorf("after %s: %v, want the end of the session", commit, err)
			}
		}
	})

	t.Run("a bound is passed", func(t *testing.T) {
		h := reader(t)
		h.must(t, "LISTEN c", "BEGIN")
		postgrestest.Exec(t, r1, "SELECT pg_notify('c', i || repeat('x', 7900)) FROM generate_series(1, 2200) i")
		h.ends(t, "too much waits")
	})

	const breakStreams = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'quorate notifications'"
	t.Run("a stream breaks", func(t *testing.T) {
		h, writer := hear(t, all.readDSN("r1", "client:secret")), hear(t, all.dsn("r2", "client:secret", ""))
		other := reader(t)
		for _, one := range []*hearing{h, writer, other} {
			one.must(t, "LISTEN c")
		}
		postgrestest.Exec(t, r1, breakStreams)
		postgrestest.Exec(t, r2, breakStreams)
		other.ends(t, "the leader's stream broke")
		h.ends(t, "a reader hears its own server through the stream too")
		notify(t, r1, "c", "heard")
		writer.hears(t, "heard") // it has its session with the leader, and needs no stream
	})

	t.Run("a shard is made", func(t *testing.T) {
		postgrestest.Exec(t, r2, breakStreams)
		began, h := time.Now(), hear(t, all.dsn("r1", "client:secret", ""))
		h.must(t, "LISTEN c")
		for streaming := false; !streaming; time.Sleep(50 * time.Millisecond) { // a shard takes longer to make
			err := r2.QueryRow(t.Context(), `SELECT EXISTS (SELECT FROM pg_stat_activity
				WHERE application_name = 'quorate notifications' AND query = ';' AND backend_start > $1)`, began).Scan(&streaming)
			if err != nil {
				t.Fatal(err)
			}
		}
		place("eu", "r2")
		notify(t, r2, "c", "heard")
		h.hears(t, "heard")
	})

	place("us", "r1")
	t.Run("generated", func(t *testing.T) { testGeneratedListeners(t, all) })
}

// Both servers notify all the time, while main goes back and forth between them. Listeners on both
// ports of both gateways do all sorts of things, and must hear each sender's numbers once and in order.
func testGeneratedListeners(t *testing.T, all *regions) {
	const transfers = 6
	var listeners []*hearing
	for _, region := range all.names {
		listeners = append(listeners, hear(t, all.dsn(region, "client:secret", "")), hear(t, all.readDSN(region, "client:secret")))
	}
	for _, h := range listeners {
		h.must(t, "LISTEN numbers")
	}
	var over atomic.Bool
	g, ctx := errgroup.WithContext(t.Context())
	sent := make([][]string, len(all.names))
	for i, region := range all.names {
		conn := postgrestest.Connect(t, all.servers[region], "app")
		g.Go(func() (err error) {
			for last := false; err == nil && !last; time.Sleep(time.Millisecond) {
				payload := fmt.Sprint(region, " ", len(sent[i]))
				if last = over.Load(); last {
					payload = region + " end"
				}
				sent[i] = append(sent[i], payload)
				_, err = conn.Exec(ctx, "SELECT pg_notify('numbers', $1)", payload)
			}
			return err
		})
	}
	for i, h := range listeners {
		random := rand.New(rand.NewPCG(72, uint64(i)))
		senders := []*pgx.Conn{postgrestest.Connect(t, all.servers["r1"], "app"), postgrestest.Connect(t, all.servers["r2"], "app")}
		g.Go(func() (err error) {
			for round := 0; err == nil && !over.Load(); round++ {
				switch own := fmt.Sprintf("own_%d_%d", i, round); random.IntN(4) {
				case 0:
					err = h.run(ctx, "BEGIN", "SELECT pg_sleep(0.005)", "COMMIT")
				case 1:
					err = h.run(ctx, "SELECT 1")
				case 2:
					time.Sleep(time.Duration(random.IntN(20)) * time.Millisecond)
				case 3: // what is sent when LISTEN has returned arrives
					if err = h.run(ctx, "LISTEN "+own); err == nil {
						_, err = senders[random.IntN(2)].Exec(ctx, "SELECT pg_notify($1, $1)", own)
					}
					if err == nil {
						_, err = h.until(ctx, own)
					}
					if err == nil {
						err = h.run(ctx, "UNLISTEN "+own)
					}
				}
			}
			for _, region := range all.names {
				if err == nil {
					_, err = h.until(ctx, region+" end")
				}
			}
			return err
		})
	}
	overdue := time.After(2 * time.Minute)
	for i := range transfers {
		time.Sleep(150 * time.Millisecond)
		moved := all.moved(t)
		all.transfer(t, all.names[i%2], all.names[1-i%2], false)
		// A listener that is overtaken by the next transfer may miss notifications, and is ended.
		for all.moved(t) < moved+len(all.names) && ctx.Err() == nil {
			select {
			case <-overdue:
				t.Fatal("the listeners on listen.postgres do not move")
			case <-time.After(5 * time.Millisecond):
			}
		}
	}
	time.Sleep(150 * time.Millisecond)
	over.Store(true)
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
	for n, h := range listeners {
		bySender := map[string][]string{}
		for _, one := range h.heard {
			sender, _, _ := strings.Cut(one.Payload, " ")
			bySender[sender] = append(bySender[sender], one.Payload)
		}
		for i, region := range all.names {
			if got := bySender[region]; !slices.Equal(got, sent[i]) {
				t.Errorf("listener %d heard %d notifications of %s, which sent %d", n, len(got), region, len(sent[i]))
			}
			delete(bySender, region)
		}
		for payload, got := range bySender {
			if len(got) != 1 {
				t.Errorf("listener %d heard %s %d times", n, payload, len(got))
			}
		}
	}
}

// moved returns how many sessions the gateways have moved so far.
func (r *regions) moved(t *testing.T) (n int) {
	t.Helper()
	for _, g := range r.gateways {
		families, err := g.cfg.Registry.(prometheus.Gatherer).Gather()
		if err != nil {
			t.Fatal(err)
		}
		for _, family := range families {
			if family.GetName() == "quorate_gateway_moved_total" {
				n += int(family.GetMetric()[0].GetCounter().GetValue())
			}
		}
	}
	return n
}
