package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
)

// TestMovingIn has a program apply the transactions of another server, and keep its position in a replication origin.
func TestMovingIn(t *testing.T) {
	t.Parallel() // it mostly waits
	c := Start(t, Options{Regions: 3, Backup: true, Feed: true})
	c.Exec(c.Leader(), "CREATE TABLE events (n int, id bigserial PRIMARY KEY, note text)", "CREATE ROLE mover")
	c.scenario(t, "origins answer as PostgreSQL's do", originsAreLikePostgreSQLs)
	c.scenario(t, "origins are refused", originsAreRefused)
	c.scenario(t, "subscribers get no echo", subscribersGetNoEcho)
	c.scenario(t, "a transfer ends the applier", transferEndsApplier)
	c.scenario(t, "the leader is killed", applierOutlivesLeader)
	c.scenario(t, "a repair takes the position back", repairTakesPositionBack)
	c.scenario(t, "a copy has the position", copyHasPosition)
	c.scenario(t, "a restore has the position", restoreHasPosition)
	c.scenario(t, "objects named after Quorate", namesakes)
	c.scenario(t, "beside shards", originsBesideShards)
}

// applier does what pgcopydb does to its target. Transaction n of the source has the position n, and inserts the row n.
type applier struct {
	conn *pgx.Conn
	at   int
}

func connectApplier(ctx context.Context, dsn string) (*applier, error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	a := &applier{conn: conn}
	_, err = conn.Exec(ctx, "SET session_replication_role = replica; SELECT pg_replication_origin_create('pgcopydb') WHERE pg_replication_origin_oid('pgcopydb') IS NULL")
	if err == nil {
		err = conn.QueryRow(ctx, "SELECT coalesce(pg_replication_origin_progress('pgcopydb', true) - '0/0', 0)::int").Scan(&a.at)
	}
	if err == nil {
		_, err = conn.Exec(ctx, "SELECT pg_replication_origin_session_setup('pgcopydb')")
	}
	if err != nil {
		a.close()
		return nil, err
	}
	return a, nil
}

func (a *applier) close() { a.conn.Close(context.Background()) }

// next returns the statements of the next transaction.
func (a *applier) next() []string {
	return []string{"BEGIN", fmt.Sprintf("SELECT pg_replication_origin_xact_setup('0/%X', now())", a.at+1), fmt.Sprintf("INSERT INTO events VALUES (%d)", a.at+1), "COMMIT"}
}

func (a *applier) apply(ctx context.Context, transactions int) error {
	for range transactions {
		for _, statement := range a.next() {
			if _, err := a.conn.Exec(ctx, statement); err != nil {
				return err
			}
		}
		a.at++
	}
	return nil
}

// applyMore connects through a region's gateway, as soon as the last applier's session has ended, and applies five transactions.
func (c *Cluster) applyMore(region string) (a *applier) {
	c.t.Helper()
	c.Eventually(time.Minute, "the applier connects", func(ctx context.Context) (err error) {
		a, err = connectApplier(ctx, c.GatewayAt(region, "gateway", ""))
		return err
	})
	c.t.Cleanup(a.close)
	if err := a.apply(c.t.Context(), 5); err != nil {
		c.t.Fatal(err)
	}
	return a
}

// appliedOnce is the number of transactions if each was applied once and the position counts exactly these, and otherwise -1.
const appliedOnce = `SELECT CASE WHEN count(*) = count(DISTINCT n) AND count(*) = max(n) AND count(*) = pg_replication_origin_progress('pgcopydb', true) - '0/0'
	THEN count(*) ELSE -1 END::int FROM events WHERE n > 0`

// finish ends an applier, and checks all regions.
func (c *Cluster) finish(a *applier) {
	c.t.Helper()
	must(c.t, a.conn, "SELECT pg_replication_origin_session_reset()")
	a.close()
	c.awaitValue(c.Names, "each transaction once", appliedOnce, a.at)
	c.awaitValue(c.Names, "the origin in the catalog", "SELECT count(*)::int FROM pg_replication_origin WHERE roname = 'pgcopydb'", 1)
}

// originsAreLikePostgreSQLs makes the same random calls in the cluster, and in a database without wrappers.
func originsAreLikePostgreSQLs(t *testing.T, c *Cluster) {
	leader := c.Leader()
	sessions := map[string][]*pgx.Conn{}
	for prefix, in := range map[string]*Cluster{"ours": c, "plain": c.In("postgres")} {
		sessions[prefix] = []*pgx.Conn{in.Connect(leader), in.Connect(leader)}
	}
	answer := func(prefix string, session int, sql string) string {
		row, err := firstRow(t.Context(), sessions[prefix][session].PgConn(), strings.ReplaceAll(sql, "NAME", prefix))
		if refused, ok := errors.AsType[*pgconn.PgError](err); ok {
			must(t, sessions[prefix][session], "ROLLBACK")
			return refused.Code
		} else if err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
		return strings.Join(row, "|")
	}
	const positions = "SELECT string_agg(right(external_id, 1) || remote_lsn, ' ' ORDER BY external_id) FROM pg_replication_origin_status WHERE external_id LIKE 'NAME%' AND remote_lsn > '0/0'"
	random := rand.New(rand.NewPCG(1, 1))
	for step := range 250 {
		name, position := fmt.Sprintf("'NAME%d'", random.IntN(3)), func() string { return fmt.Sprintf("'0/%X'", 1+step+random.IntN(40)) }
		setUp := func() string { return "SELECT pg_replication_origin_xact_setup(" + position() + ", now()); " }
		const writes, resets, shows = "SELECT pg_current_xact_id(); ", "SELECT pg_replication_origin_xact_reset(); ", "SELECT pg_replication_origin_session_progress(false)"
		calls := []string{
			"SELECT pg_replication_origin_create(" + name + ") IS NULL",
			"SELECT pg_replication_origin_create(" + name + ") IS NULL",
			"SELECT pg_replication_origin_drop(" + name + ")",
			"SELECT pg_replication_origin_oid(" + name + ") = (SELECT roident FROM pg_replication_origin WHERE roname = " + name + ")",
			"SELECT pg_replication_origin_advance(" + name + ", " + position() + ")",
			"SELECT pg_replication_origin_progress(" + name + ", true)",
			"SELECT pg_replication_origin_session_setup(" + name + ")",
			"BEGIN; SELECT pg_replication_origin_session_setup(" + name + "); ROLLBACK",
			"SELECT pg_replication_origin_session_reset()",
			"RESET ALL; SELECT pg_replication_origin_session_is_setup()",
			"BEGIN; " + setUp() + writes + "COMMIT; " + shows,
			"BEGIN; " + writes + setUp() + setUp() + "COMMIT; " + shows,
			"BEGIN; " + setUp() + writes + resets + "COMMIT; " + shows,
			"BEGIN; " + setUp() + writes + "SELECT pg_replication_origin_session_reset(); COMMIT",
			"BEGIN; " + setUp() + writes + "SELECT set_config('app.seen', pg_replication_origin_session_progress(false)::text, false); COMMIT; SHOW app.seen",
		}
		session, call := random.IntN(2), calls[random.IntN(len(calls))]
		for _, sql := range []string{call, positions} {
			if got, want := answer("ours", session, sql), answer("plain", session, sql); got != want {
				t.Fatalf("step %d, %s: %s gives %q, and PostgreSQL %q", step, call, sql, got, want)
			}
		}
	}
	for _, region := range c.Names {
		c.awaitAnswer(t, region, "SELECT coalesce(("+strings.ReplaceAll(positions, "NAME", "ours")+"), '')", answer("plain", 0, positions))
	}
	for prefix := range sessions {
		for session := range 2 {
			answer(prefix, session, "SELECT pg_replication_origin_session_reset()")
		}
		answer(prefix, 0, "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin WHERE roname LIKE 'NAME%'")
	}
	c.awaitValue(c.Names, "the end of the origins", "SELECT count(*)::int FROM pg_replication_origin WHERE roname ~ '^(ours|plain)'", 0)
}

func originsAreRefused(t *testing.T, c *Cluster) {
	leader := c.Leader()
	conn := c.Connect(leader)
	wantRefusal(t, conn.PgConn(), "SELECT pg_replication_origin_create('quorate_0123456789abcdef')", "42939")
	wantRefusal(t, conn.PgConn(), "SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin", "42939")
	wantRefusal(t, conn.PgConn(), "SET LOCAL ROLE mover; SELECT pg_replication_origin_create('granted')", "42501")
	must(t, conn, "GRANT EXECUTE ON FUNCTION pg_replication_origin_create TO mover", "SET LOCAL ROLE mover; SELECT pg_replication_origin_create('granted')")
	wantRefusal(t, conn.PgConn(), "SET LOCAL ROLE mover; SELECT quorate.origin_advance('granted', '0/1')", "42501")

	follower := c.Others(leader)[0]
	c.awaitValue([]string{follower}, "the origin", "SELECT count(pg_replication_origin_oid('granted'))::int", 1)
	there := c.Connect(follower)
	must(t, there, "SET default_transaction_read_only = off")
	for _, call := range []string{"create('other')", "session_setup('granted')", "advance('granted', '0/1')", "drop('granted')"} {
		wantRefusal(t, there.PgConn(), "SELECT pg_replication_origin_"+call, "25006")
	}

	must(t, conn, "SELECT pg_replication_origin_session_setup('granted')")
	wantRefusal(t, conn.PgConn(), "SELECT pg_replication_origin_xact_setup('0/5', now())", "25P01")
	wantRefusal(t, conn.PgConn(), "BEGIN; COMMIT; SELECT pg_replication_origin_xact_setup('0/5', now())", "25P01")
	earlier := c.Connect(leader)
	must(t, earlier, "BEGIN ISOLATION LEVEL REPEATABLE READ", "SELECT pg_replication_origin_progress('granted', false)")
	_, err := conn.Exec(t.Context(), "SELECT pg_replication_origin_xact_setup($1, now())", "0/5")
	wantCode(t, "a position outside a transaction, by the extended protocol", err, "25P01")
	must(t, conn, "SELECT pg_replication_origin_xact_setup('0/6', now()); INSERT INTO events VALUES (0)",
		"BEGIN", "SELECT pg_replication_origin_xact_setup('0/7', now())", "/* nothing but the position */ COMMIT",
		"BEGIN", "SELECT pg_replication_origin_xact_setup('0/8', now())", "ROLLBACK")
	wantRow(t, conn.PgConn(), "SELECT pg_replication_origin_session_progress(true)", "0/7")
	wantRefusal(t, earlier.PgConn(), "SELECT pg_replication_origin_progress('granted', false)", "40001")
	must(t, earlier, "ROLLBACK")
	must(t, conn, "SELECT pg_replication_origin_session_reset()", "SELECT pg_replication_origin_drop('granted')")

	// An origin of the server, as an earlier version has left it.
	must(t, c.In("postgres").Connect(leader), "SELECT pg_replication_origin_create('earlier')", "SELECT pg_replication_origin_advance('earlier', '0/9')")
	wantRefusal(t, conn.PgConn(), "SELECT pg_replication_origin_progress('earlier', true)", "0A000")
	wantRefusal(t, conn.PgConn(), "SELECT pg_replication_origin_session_setup('earlier')", "0A000")
	must(t, conn, "SELECT pg_replication_origin_advance('earlier', '0/9')")
	c.awaitValue(c.Names, "its position", "SELECT (pg_replication_origin_progress('earlier', true) - '0/0')::int", 9)
	must(t, conn, "SELECT pg_replication_origin_drop('earlier')")
}

func transferEndsApplier(t *testing.T, c *Cluster) {
	others := c.Others(c.Leader())
	a := c.applyMore(others[0])
	must(t, a.conn, "DISCARD ALL") // which keeps the origin
	c.HandOver(others[1])
	if _, err := a.conn.Exec(t.Context(), "SELECT 1"); err == nil {
		t.Error("the session goes on in a server where it has no origin")
	}
	c.finish(c.applyMore(others[0]))
}

func applierOutlivesLeader(t *testing.T, c *Cluster) {
	leader := c.Leader()
	through := c.Others(leader)[0]
	a := c.applyMore(through)
	ended, before := make(chan error), a.at
	go func() { ended <- a.apply(t.Context(), 1<<30) }()
	c.awaitValue([]string{through}, "more transactions", fmt.Sprintf("SELECT (max(n) > %d)::int FROM events", before+10), 1)
	c.KillNow(leader, sandbox.Both)
	t.Logf("the applier ends with: %v", <-ended)
	a.close()
	next := c.applyMore(through)
	if found := next.at - 5; found != a.at && found != a.at+1 {
		t.Errorf("COMMIT has succeeded for %d transactions, and the next leader has the position %d", a.at, found)
	}
	c.StartAgain(leader)
	c.AwaitEqual()
	c.finish(next)
}

func repairTakesPositionBack(t *testing.T, c *Cluster) {
	a := c.applyMore(c.Leader())
	c.finish(a)
	// The commit does not wait. The question does, after which the applier would let its source forget the transaction.
	o := c.cutOff("SET synchronous_commit = off; SELECT pg_replication_origin_session_setup('pgcopydb'); " + strings.Join(a.next(), "; ") +
		"; SELECT pg_replication_origin_progress('pgcopydb', true)")
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	o.recovered()
	o.repaired()
	c.awaitValue(c.Names, "the position without the lost transaction", appliedOnce, a.at)
	c.HandOver(o.region)
	c.finish(c.applyMore(o.region))
}

func copyHasPosition(t *testing.T, c *Cluster) {
	c.finish(c.applyMore(c.Leader()))
	fresh := c.Others(c.Leader())[0]
	c.Do("wipe", func(ctx context.Context) error { return c.Wipe(ctx, fresh) })
	c.StartAgain(fresh)
	c.AwaitEqual()
	c.awaitValue([]string{fresh}, "the origin in the catalog", "SELECT count(*)::int FROM pg_replication_origin WHERE roname = 'pgcopydb'", 1)
	c.awaitVotes()
	c.HandOver(fresh)
	c.finish(c.applyMore(fresh))
}

func subscribersGetNoEcho(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE PUBLICATION everything FOR ALL TABLES")
	c.AllowSlots("copier", "--tables", "by-name")
	streams := map[string]*pgconn.PgConn{"none": c.replicate("copier", leader), "any": c.replicate("copier", leader)}
	for origin, conn := range streams {
		createSlot(t, conn, "origin_"+origin, "TEMPORARY", "nothing")
	}
	a := c.applyMore(leader)
	must(t, a.conn, "INSERT INTO events (n, note) VALUES (0, 'without a position')",
		"BEGIN", "SELECT pg_logical_emit_message(true, 'first', '')", "INSERT INTO events (n, note) SELECT 0, 'largexx' || (SELECT string_agg(md5(n || ' ' || i), '') FROM generate_series(1, 500) i) FROM generate_series(1, 150) n", "COMMIT")
	c.finish(a)
	c.Exec(leader, "INSERT INTO events (n, note) VALUES (0, 'of the application')")
	for origin, conn := range streams {
		options := []string{"proto_version '1'", "publication_names 'everything'", "origin '" + origin + "'"}
		if err := pglogrepl.StartReplication(t.Context(), conn, "origin_"+origin, 0, pglogrepl.StartReplicationOptions{PluginArgs: options}); err != nil {
			t.Fatal(err)
		}
		received, _ := receiveUntil(t, conn, "of the application")
		for text, want := range map[string]bool{"without a position": origin == "any", "largexx": origin == "any", "remote_lsn": false} {
			if strings.Contains(received, text) != want {
				t.Errorf("with origin = %s the stream has %q: %t", origin, text, !want)
			}
		}
		conn.Close(t.Context())
	}
	c.Exec(leader, "DROP PUBLICATION everything", "DELETE FROM events WHERE n = 0")
	c.Eventually(time.Minute, "the feed has passed the applier's rows", func(ctx context.Context) error {
		rows, err := c.FeedRows(ctx, leader, "main", "public", "events")
		if err == nil && (len(rows) == 0 || rows[len(rows)-1]["note"] != "of the application") {
			err = fmt.Errorf("it has %d rows", len(rows))
		}
		return err
	})
	if rows, err := c.FeedRows(t.Context(), leader, "main", "quorate", "origin"); err != nil || len(rows) > 0 {
		t.Errorf("the feed has %d positions: %v", len(rows), err)
	}
}

func restoreHasPosition(t *testing.T, c *Cluster) {
	c.finish(c.applyMore(c.Leader()))
	c.Backup(true)
	a := c.applyMore(c.Leader())
	c.finish(a)
	c.Backup(false)
	spare := Spare(t)
	if out, err := c.Restore(spare.DSN("restored"), "--latest"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if got, err := queryIn[int](t.Context(), spare.DSN("restored"), appliedOnce); err != nil || got != a.at {
		t.Errorf("the restored database has %d transactions, want %d: %v", got, a.at, err)
	}
}

func originsBesideShards(t *testing.T, c *Cluster) {
	c.Exec(c.Leader(), "CREATE SCHEMA eu", "SELECT pg_replication_origin_create('before_shards')")
	c.Command("shard", "create", "eu", "--schema", "eu", "--leader", c.Leader())
	conn := c.Connect(c.Leader())
	wantRefusal(t, conn.PgConn(), "SELECT pg_replication_origin_session_setup('before_shards')", "0A000")
	wantRefusal(t, conn.PgConn(), "SELECT pg_replication_origin_create('other')", "0A000")
	must(t, conn, "SELECT pg_replication_origin_drop('before_shards')")
}
