package upgrade

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/sidecar/postgres/pgserver"
)

// Release 0.9 takes each name that ends in _test for that of a scratch database. Such databases stay whole and
// writable in the leader and in a follower, while a new one is replicated.
func TestScratchDatabasesOutlastTheirPattern(t *testing.T) {
	ctx, r := found(t, release09)
	leader := r.Leader()
	follower := r.Others(leader)[0]
	const writable = "SET default_transaction_read_only = off"
	run := func(dsn, database string, statements ...string) (warnings string) {
		t.Helper()
		cfg, err := pgx.ParseConfig(pgserver.WithDatabase(dsn, database))
		if err != nil {
			t.Fatal(err)
		}
		cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { warnings += n.Message }
		conn, err := pgx.ConnectConfig(ctx, cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(ctx)
		for _, sql := range statements {
			if _, err := conn.Exec(ctx, sql); err != nil {
				t.Fatalf("%s in %s: %v", sql, database, err)
			}
		}
		return warnings
	}
	holds := func(region, database string, rows int) {
		t.Helper()
		r.Eventually(time.Minute, region+" has the rows of "+database, func(ctx context.Context) error {
			conn, err := pgx.Connect(ctx, pgserver.WithDatabase(r.DSN(region), database))
			if err != nil {
				return err
			}
			defer conn.Close(ctx)
			return conn.QueryRow(ctx, "SELECT FROM results HAVING count(*) = $1", rows).Scan()
		})
	}
	for region, database := range map[string]string{leader: "old_test", follower: "test_aside"} {
		run(r.DSN(region), "postgres", writable, "CREATE DATABASE "+database)
		run(r.DSN(region), database, writable, "CREATE TABLE results AS SELECT 1 AS id")
		r.awaitTrue(pgserver.WithDatabase(r.DSN(region), database), "SELECT to_regproc('quorate_guard') IS NOT NULL")
	}

	r.upgradeCold(ctx)
	r.upgrade(ctx, leader) // the second start finds the guard of this release
	if r.Leader() != leader {
		r.HandOver(leader)
	}
	gateway := r.GatewayAt(follower, "gateway", "")
	if warnings := run(gateway, "old_test", "INSERT INTO results VALUES (2)", "CREATE TABLE more ()"); !strings.Contains(warnings, "scratch database") {
		t.Errorf("a session of a scratch database begins with the warnings %q", warnings)
	}
	run(r.DSN(follower), "test_aside", writable, "INSERT INTO results VALUES (2)")
	holds(follower, "test_aside", 2)
	r.says(`(?s)database old_test is still a scratch database.*paxosctl database replicate`, "doctor")

	run(gateway, "postgres", "CREATE DATABASE blood_test")
	run(gateway, "blood_test", "CREATE TABLE results AS SELECT 1 AS id")
	r.Command("database", "replicate", "old_test")
	for _, region := range r.Others(leader) {
		holds(region, "blood_test", 1)
		holds(region, "old_test", 2)
	}
}
