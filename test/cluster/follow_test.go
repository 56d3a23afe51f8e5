package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/test/eventually"
)

// A session on the gateway's port follows its shard. Clients write in two shards while one of
// them is made, handed over, folded and unfolded, and no transaction fails. Then the region
// that leads it is killed: its clients repeat a transaction, and those of main notice nothing.
func TestSessionsFollowTheirShard(t *testing.T) {
	c := Start(t, Options{Regions: 3})
	main := c.Leader()
	others := c.without(main)
	for _, schema := range []string{"public", "eu"} {
		c.Exec(main, "CREATE SCHEMA IF NOT EXISTS "+schema, "CREATE TABLE "+schema+".journal (client text, n int, PRIMARY KEY (client, n))")
	}
	paxosctl := func(args ...string) {
		t.Helper()
		out, err := c.Paxosctl(args...)
		if err != nil {
			t.Fatalf("paxosctl %s: %v\n%s", strings.Join(args, " "), err, out)
		}
		t.Logf("%s: %s", strings.Join(args, " "), strings.TrimSpace(out))
	}
	leads := func(region string) {
		t.Helper()
		c.Eventually(time.Minute, region+" leads eu", func(context.Context) error {
			out, err := c.Paxosctl("shard", "list", "-o", "json")
			if err != nil {
				return err
			}
			var shards []struct{ Name, Leader string }
			if err := json.Unmarshal([]byte(out), &shards); err != nil {
				return err
			}
			for _, s := range shards {
				if s.Name == "eu" && s.Leader == region {
					return nil
				}
			}
			return errors.New(out)
		})
	}

	var all followers
	defer func() { all.stop() }()
	follow := func(schema, gateway, options string) {
		f := &follower{name: fmt.Sprintf("%s through %s with %s", schema, gateway, options), table: schema + ".journal", dsn: c.GatewayAt(gateway, "gateway", "") + "?" + options}
		all = append(all, f)
		f.start(t)
	}
	// Some begin before there is a shard. None is connected to the region that will be killed.
	for _, gateway := range []string{main, others[1]} {
		follow("public", gateway, "application_name=main")
		follow("eu", gateway, "search_path=eu")
	}
	all.progress(t)
	paxosctl("shard", "create", "eu", "--schema", "eu", "--leader", others[0])
	leads(others[0])
	all.progress(t)
	for _, gateway := range []string{main, others[1]} {
		follow("eu", gateway, "options=-cquorate.shard%3Deu")
	}
	all.progress(t)

	t.Run("drivers", func(t *testing.T) { testShardDrivers(t, c, others) })
	for _, to := range []string{others[1], main, others[0]} {
		c.HandOverShard("eu", to)
		leads(to)
		all.progress(t)
	}
	paxosctl("shard", "fold", "eu")
	leads(main)
	all.progress(t)
	paxosctl("shard", "unfold", "eu")
	leads(others[0])
	all.progress(t)
	for _, f := range all {
		if n := f.failures.Load(); n > 0 {
			t.Errorf("%s: %d transactions failed", f.name, n)
		}
	}

	for _, f := range all {
		f.mayFail.Store(strings.HasPrefix(f.table, "eu."))
	}
	killed := time.Now()
	c.KillNow(others[0], sandbox.Both)
	all.progress(t)
	t.Logf("all write again %v after the kill", time.Since(killed).Round(time.Millisecond))
	c.StartAgain(others[0])
	all.progress(t)
	all.stop()
	for _, f := range all {
		if n := f.failures.Load(); n > 0 && strings.HasPrefix(f.table, "public.") {
			t.Errorf("%s: %d transactions failed while another shard lost its leader", f.name, n)
		}
	}
	c.AwaitEqual()
	for _, f := range all {
		f.check(t, c.Connect(main))
	}
}

// testShardDrivers reaches shard eu, which the first of the regions leads, as users do.
func testShardDrivers(t *testing.T, c *Cluster, regions []string) {
	ctx := t.Context()
	psql := func(dsn, sql string) (string, error) {
		out, err := exec.CommandContext(ctx, "psql", dsn, "-qAtX", "-v", "ON_ERROR_STOP=1", "-c", sql).CombinedOutput()
		return strings.TrimSpace(string(out)), err
	}
	const where = "SELECT region FROM quorate.status WHERE shard = 'main'"
	for i, options := range []string{"?options=-cquorate.shard%3Deu", "?options=-csearch_path%3Deu"} {
		dsn := c.GatewayAt(regions[1], "gateway", "") + options
		if out, err := psql(dsn, fmt.Sprintf("INSERT INTO eu.journal VALUES ('psql', %d)", i)); err != nil {
			t.Errorf("psql with %s: %v: %s", options, err, out)
		}
		if out, err := psql(dsn, where); err != nil || out != regions[0] {
			t.Errorf("psql with %s is in region %s: %v", options, out, err)
		}
	}
	// A role's own setting is known in every region, whichever leads main later.
	c.Exec(c.without(regions...)[0], "CREATE ROLE europe LOGIN PASSWORD 'secret'", "ALTER ROLE europe SET quorate.shard = eu")
	c.Eventually(30*time.Second, "the role's setting leads to the shard", func(ctx context.Context) error {
		cfg, err := pgx.ParseConfig(c.GatewayAt(regions[1], "gateway", ""))
		if err != nil {
			return err
		}
		cfg.User, cfg.Password = "europe", "secret"
		conn, err := pgx.ConnectConfig(ctx, cfg)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		var at string
		if err := conn.QueryRow(ctx, "SELECT region || coalesce(current_setting('quorate.shard', true), '') FROM quorate.status WHERE shard = 'main'").Scan(&at); err != nil || at != regions[0]+"eu" {
			return fmt.Errorf("the session is at %s: %w", at, err)
		}
		return nil
	})
	plain := c.GatewayAt(regions[1], "gateway", "")
	if out, err := psql(plain, "INSERT INTO eu.journal VALUES ('psql', 9)"); err == nil || !strings.Contains(out, "-cquorate.shard=eu") {
		t.Errorf("a write from a session of main does not say how to reach the shard: %s", out)
	}
	if out, err := psql(plain+"?options=-cquorate.shard%3Dasia", "SELECT 1"); err == nil || !strings.Contains(out, `no shard "asia"`) || !strings.Contains(out, "quorate.shards") {
		t.Errorf("an unknown shard: %s", out)
	}

	// What a session of the shard was told, its role reads next door, at once if it asks so.
	writer, err := pgx.Connect(ctx, plain+"?quorate.shard=eu")
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close(context.Background())
	for _, level := range []string{"own", "linearizable"} {
		reader, err := pgx.Connect(ctx, c.GatewayAt(regions[1], "gateway_read", level))
		if err != nil {
			t.Fatal(err)
		}
		defer reader.Close(context.Background())
		for n := range 50 {
			var found bool
			if _, err := writer.Exec(ctx, "INSERT INTO eu.journal VALUES ($1, $2)", level, n); err != nil {
				t.Fatal(err)
			}
			if err := reader.QueryRow(ctx, "SELECT EXISTS (SELECT FROM eu.journal WHERE client = $1 AND n = $2)", level, n).Scan(&found); err != nil || !found {
				t.Fatalf("%s does not show row %d: %v", level, n, err)
			}
		}
	}

	// The id of its transactions is as good as one of main's.
	tx, err := writer.Begin(ctx)
	if err != nil {
		t.Fatal(err)
	}
	var id, outcome string
	if _, err := tx.Exec(ctx, "INSERT INTO eu.journal VALUES ('id', 1)"); err != nil {
		t.Fatal(err)
	}
	if err := tx.QueryRow(ctx, "SELECT quorate.transaction_id()").Scan(&id); err != nil {
		t.Fatal(err)
	}
	if err := tx.Commit(ctx); err != nil {
		t.Fatal(err)
	}
	reader := c.Connect(regions[1])
	if _, err := reader.Exec(ctx, "SELECT quorate.read_after($1)", id); err != nil {
		t.Errorf("read_after %s: %v", id, err)
	}
	if err := reader.QueryRow(ctx, "SELECT quorate.outcome($1)", id).Scan(&outcome); err != nil || outcome != "committed" {
		t.Errorf("the outcome of %s is %s: %v", id, outcome, err)
	}

	sleeping := writer.PgConn().Exec(ctx, "SELECT pg_sleep(10)")
	c.in(t).awaitCountIn(regions[0], 1, "pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%pg_sleep(10)%'")
	if err := writer.PgConn().CancelRequest(ctx); err != nil {
		t.Fatal(err)
	}
	var pg *pgconn.PgError
	if err := sleeping.Close(); !errors.As(err, &pg) || pg.Code != "57014" {
		t.Errorf("a cancelled statement ends with %v", err)
	}
}

// follower is a client that writes one row after the other, in a transaction each.
type follower struct {
	name, table, dsn string

	mayFail  atomic.Bool
	failures atomic.Int64
	written  atomic.Int64 // acknowledged, or found there when the answer was lost

	cancel context.CancelFunc
	ended  sync.WaitGroup
}

func (f *follower) start(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	f.cancel = cancel
	f.ended.Go(func() {
		var conn *pgx.Conn
		defer func() {
			if conn != nil {
				conn.Close(context.Background())
			}
		}()
		for n := 0; ctx.Err() == nil; {
			var err error
			if conn == nil || conn.IsClosed() {
				conn, err = pgx.Connect(ctx, f.dsn)
			}
			if err == nil {
				err = f.write(conn, n)
			}
			var pg *pgconn.PgError
			if errors.As(err, &pg) && pg.Code == "08007" {
				err = f.settle(ctx, n, pg.Detail)
			}
			switch {
			case err == nil:
				n++
				f.written.Store(int64(n))
				sleep(ctx, 5*time.Millisecond)
			case ctx.Err() == nil:
				f.failures.Add(1)
				if !f.mayFail.Load() {
					t.Errorf("%s, row %d: %v", f.name, n, err)
				}
				sleep(ctx, 50*time.Millisecond)
			}
		}
	})
}

func (f *follower) write(conn *pgx.Conn, n int) error {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		// It has locks and an id before it writes.
		if _, err := tx.Exec(ctx, "SELECT FROM "+f.table+" WHERE client = $1 AND n = $2 FOR UPDATE", f.name, n-1); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, "INSERT INTO "+f.table+" VALUES ($1, $2)", f.name, n)
		return err
	})
}

// settle finds out whether a row was written: err is nil if it was. What quorate.outcome says
// must be true.
func (f *follower) settle(ctx context.Context, n int, id string) error {
	for {
		conn, err := pgx.Connect(ctx, f.dsn)
		if err != nil {
			return err
		}
		var outcome string
		var there bool
		err = conn.QueryRow(ctx, "SELECT quorate.outcome($1)", id).Scan(&outcome)
		if err == nil {
			err = conn.QueryRow(ctx, "SELECT EXISTS (SELECT FROM "+f.table+" WHERE client = $1 AND n = $2)", f.name, n).Scan(&there)
		}
		conn.Close(ctx)
		switch {
		case err != nil:
			return err
		case outcome == "unsettled":
			sleep(ctx, 50*time.Millisecond)
		case outcome != "unknown" && there != (outcome == "committed"):
			f.mayFail.Store(false)
			return fmt.Errorf("the outcome of %s is %s, and the row is there: %t", id, outcome, there)
		case there:
			return nil
		default:
			return errors.New("not committed")
		}
	}
}

// check looks for the rows of all transactions that succeeded.
func (f *follower) check(t *testing.T, conn *pgx.Conn) {
	t.Helper()
	var rows int64
	if err := conn.QueryRow(t.Context(), "SELECT count(*) FROM "+f.table+" WHERE client = $1", f.name).Scan(&rows); err != nil {
		t.Fatal(err)
	}
	if written := f.written.Load(); rows < written || rows > written+1 || written == 0 { // the last one may have been interrupted
		t.Errorf("%s: %d rows of %d", f.name, rows, written)
	}
}

type followers []*follower

// progress returns when each has written more.
func (all followers) progress(t *testing.T) {
	t.Helper()
	before := make([]int64, len(all))
	for i, f := range all {
		before[i] = f.written.Load()
	}
	eventually.NoError(t, time.Minute, "all clients write", func(context.Context) error {
		for i, f := range all {
			if n := f.written.Load() - before[i]; n < 10 {
				return fmt.Errorf("%s has written %d", f.name, n)
			}
		}
		return nil
	})
}

func (all followers) stop() {
	for _, f := range all {
		f.cancel()
	}
	for _, f := range all {
		f.ended.Wait()
	}
}
