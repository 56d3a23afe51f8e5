package cluster

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
)

// TestNeighbours has the first database commit while another one is created, locked or dropped. Each scenario holds
// that work at one of its steps, so none depends on a time.
func TestNeighbours(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3})
	c.Exec(c.Leader(), "CREATE TABLE sale (n int)")
	c.gatewayClient(c.Leader(), "gateway", "postgres", "").run("CREATE DATABASE staging").leave()
	c.gatewayClient(c.Leader(), "gateway", "staging", "").run("CREATE TABLE t AS SELECT repeat(md5(n::text), 2) AS v FROM generate_series(1, 60000) n").leave()

	c.scenario(t, "no commit waits for a creation", commitsPassACreation)
	c.scenario(t, "a lock on a catalog", commitsPassACatalogLock)
	c.scenario(t, "upkeep of a catalog beside a new password", commitsPassUpkeep)
	c.scenario(t, "all tables are locked beside a new password", commitsPassLockedTables)
	c.scenario(t, "upkeep of a catalog in database postgres", loginsPassUpkeep)
	c.scenario(t, "a database is closed and given a setting at once", commitsPassAClosing)
	c.scenario(t, "a lock on a catalog in the next leader", promotionPassesACatalogLock)
	c.scenario(t, "a lock that stops logins in the next leader", failoverPassesALockInPostgres)
	c.scenario(t, "sessions are ended before a drop", commitsPassADrop)
	c.scenario(t, "an unanswered creation is undone", unansweredCreationIsUndone)
}

// later runs a statement in the background.
func later(t *testing.T, conn *pgx.Conn, sql string) <-chan error {
	done := make(chan error, 1)
	go func() { done <- conn.PgConn().Exec(t.Context(), sql).Close() }()
	return done
}

// holdCreation begins a CREATE DATABASE through a gateway, and returns when the leader waits to record the database.
func (c *Cluster) holdCreation(t *testing.T, leader, sql string) (holder *pgx.Conn, done <-chan error) {
	holder = c.Connect(leader)
	postgrestest.Exec(t, holder, "BEGIN", "LOCK quorate.database IN SHARE MODE")
	done = later(t, c.gatewayClient(c.Others(leader)[0], "gateway", "postgres", "").Conn, sql)
	c.awaitCountIn(leader, 1, fmt.Sprintf("pg_stat_activity WHERE pg_blocking_pids(pid) = '{%d}' AND query ~ 'INSERT INTO quorate.database'", holder.PgConn().PID()))
	return holder, done
}

func commitsPassACreation(t *testing.T, c *Cluster) {
	leader := c.Leader()
	holder, first := c.holdCreation(t, leader, "CREATE DATABASE review TEMPLATE template1")
	second := later(t, c.gatewayClient(leader, "gateway", "postgres", "").Conn, "CREATE DATABASE preview")
	c.awaitCountIn(leader, 2, "pg_database WHERE datname IN ('review', 'preview')")
	c.Exec(leader, "INSERT INTO sale VALUES (1)")
	select {
	case err := <-first:
		t.Fatalf("the creation has returned before the log had it: %v", err)
	default:
	}
	// The second database has no fence yet.
	if _, err := c.connectIn(leader, "preview").Exec(t.Context(), "CREATE VIEW early AS SELECT 1"); err == nil {
		t.Error("a commit was acknowledged in a database that no other region has")
	}
	holder.Close(t.Context())
	if err := errors.Join(<-first, <-second); err != nil {
		t.Fatal(err)
	}
	c.gatewayClient(leader, "gateway", "postgres", "").run("CREATE DATABASE copy TEMPLATE staging").leave()
	postgrestest.Exec(t, c.connectIn(leader, "copy"), "INSERT INTO t VALUES ('')")
	c.awaitIn("copy", "SELECT count(*) FROM t", "60001", c.Names...)
	c.awaitIn("postgres", "SELECT count(*) FROM pg_database WHERE datname ~ 'review'", "2", c.Names...)
}

func commitsPassACatalogLock(t *testing.T, c *Cluster) {
	leader := c.Leader()
	reader, upkeep, job := c.connectIn(leader, "staging"), c.connectIn(leader, "staging"), c.connectIn(leader, "staging")
	const lock = "LOCK pg_publication_rel"

	// The walsender reads that catalog for a table that it has not seen yet, and queues behind the second lock.
	postgrestest.Exec(t, job, "CREATE TABLE one (n int)", "CREATE TABLE two (n int)", "BEGIN", "INSERT INTO one VALUES (1)")
	postgrestest.Exec(t, reader, "BEGIN", lock+" IN ACCESS SHARE MODE")
	queued := later(t, upkeep, "BEGIN; "+lock)
	c.awaitCountIn(leader, 1, "pg_stat_activity WHERE wait_event_type = 'Lock' AND query ~ 'LOCK pg_'")
	committed := later(t, job, "COMMIT")
	if pg, _ := errors.AsType[*pgconn.PgError](<-queued); pg == nil || pg.Code != "57P01" {
		t.Errorf("the statement that keeps all commits waiting ends with %v", pg)
	}
	if err := <-committed; err != nil {
		t.Fatal(err)
	}
	c.Exec(leader, "INSERT INTO sale VALUES (2)")

	// A session that has its lock gives way too.
	postgrestest.Exec(t, job, "BEGIN", "INSERT INTO two VALUES (1)")
	postgrestest.Exec(t, reader, lock)
	committed = later(t, job, "COMMIT")
	if err := <-committed; err != nil {
		t.Fatal(err)
	}
	if reader.Ping(t.Context()) == nil {
		t.Error("the session that has locked the catalog goes on")
	}
	if now := c.Leader(); now != leader {
		t.Errorf("%s leads instead of %s", now, leader)
	}
}

// The vetting of a new password reads the catalogs of all databases, and queues behind VACUUM FULL in one of them.
func commitsPassUpkeep(t *testing.T, c *Cluster) {
	leader := c.Leader()
	tool := c.connectIn(leader, "staging")
	postgrestest.Exec(t, tool, "BEGIN", "SELECT count(*) FROM information_schema.tables")
	upkeep := later(t, c.connectIn(leader, "staging"), "VACUUM FULL pg_class")
	c.awaitCountIn(leader, 1, "pg_stat_activity WHERE wait_event_type = 'Lock' AND query ~ '^VACUUM'")
	c.Exec(leader, "CREATE ROLE reporter PASSWORD 'secret'", "INSERT INTO sale VALUES (4)")
	if pg, _ := errors.AsType[*pgconn.PgError](<-upkeep); pg == nil || pg.Code != "57014" {
		t.Errorf("VACUUM FULL ends with %v", pg)
	}
	postgrestest.Exec(t, tool, "ROLLBACK")
	if now := c.Leader(); now != leader {
		t.Errorf("%s leads instead of %s", now, leader)
	}
}

// The sidecar checks logins in database postgres, and queues behind VACUUM FULL there.
func loginsPassUpkeep(t *testing.T, c *Cluster) {
	leader := c.Leader()
	tool, operator := c.connectIn(leader, "postgres"), c.connectIn(leader, "postgres")
	postgrestest.Exec(t, tool, "BEGIN", "SELECT count(*) FROM pg_class")
	upkeep := later(t, operator, "VACUUM FULL pg_class")
	var ended error
	c.Eventually(time.Minute, "VACUUM FULL gives way to a login", func(ctx context.Context) error {
		_, err := queryIn[int](ctx, c.GatewayAt(leader, "gateway", ""), "SELECT 1")
		select {
		case ended = <-upkeep:
			return nil
		default:
			return errors.Join(errors.New("it still waits"), err)
		}
	})
	if pg, _ := errors.AsType[*pgconn.PgError](ended); pg == nil || pg.Code != "57014" {
		t.Errorf("VACUUM FULL ends with %v", pg)
	}
	postgrestest.Exec(t, tool, "ROLLBACK")
	if now := c.Leader(); now != leader {
		t.Errorf("%s leads instead of %s", now, leader)
	}
}

// A script that locks all tables also locks those of schema quorate, which the vetting reads.
func commitsPassLockedTables(t *testing.T, c *Cluster) {
	leader := c.Leader()
	script := c.connectIn(leader, "staging")
	postgrestest.Exec(t, script, "BEGIN", `DO $$BEGIN EXECUTE (SELECT 'LOCK ' || string_agg(oid::regclass::text, ', ') FROM pg_class
		WHERE relnamespace = 'quorate'::regnamespace AND relkind = 'r'); END$$`)
	c.Exec(leader, "CREATE ROLE auditor PASSWORD 'secret'", "INSERT INTO sale VALUES (7)")
	if script.Ping(t.Context()) == nil {
		t.Error("the session that has locked the tables goes on")
	}
	if now := c.Leader(); now != leader {
		t.Errorf("%s leads instead of %s", now, leader)
	}
}

// The sidecar adds a setting of its own to a closed database, and meets the row of the commit that waits.
func commitsPassAClosing(t *testing.T, c *Cluster) {
	leader := c.Leader()
	<-later(t, c.Connect(leader), "ALTER DATABASE staging SET statement_timeout = '5min'; ALTER DATABASE staging ALLOW_CONNECTIONS false") // its session may end
	c.Exec(leader, "INSERT INTO sale VALUES (5)")
	c.awaitIn("postgres", "SELECT count(*) FROM pg_database WHERE datname = 'staging' AND NOT datallowconn", "1", c.Names...)
	if now := c.Leader(); now != leader || c.logged(leader, "neither leads nor applies") > 0 {
		t.Errorf("%s has gone out of service, and %s leads", leader, now)
	}
	c.Exec(leader, "ALTER DATABASE staging ALLOW_CONNECTIONS true")
	c.awaitIn("staging", "SELECT current_setting('statement_timeout')", "5min", c.Names...)
}

func promotionPassesACatalogLock(t *testing.T, c *Cluster) {
	next := c.Others(c.Leader())[0]
	holder := c.connectIn(next, "staging")
	postgrestest.Exec(t, holder, "BEGIN READ WRITE", "LOCK pg_sequence")
	c.HandOver(next)
	c.Exec(next, "INSERT INTO sale VALUES (6)")
	if holder.Ping(t.Context()) == nil {
		t.Error("the session that has locked the catalog goes on")
	}
}

// After a failover the next leader advances its transaction ids, in new sessions with database postgres.
func failoverPassesALockInPostgres(t *testing.T, c *Cluster) {
	leader := c.Leader()
	var holders []*pgx.Conn
	for _, region := range c.Others(leader) {
		follows(c, region)
		holder, err := pgx.Connect(t.Context(), c.maintenanceDSN(region))
		if err != nil {
			t.Fatal(err)
		}
		holders = append(holders, holder)
	}
	c.KillNow(leader, sandbox.Sidecar)
	for _, holder := range holders {
		postgrestest.Exec(t, holder, "BEGIN READ WRITE", "LOCK pg_proc")
	}
	c.Leader(c.Others(leader)...)
	for _, holder := range holders {
		holder.Close(t.Context())
	}
	c.StartAgain(leader)
	c.Do("all regions", c.AwaitReady)
}

func commitsPassADrop(t *testing.T, c *Cluster) {
	leader := c.Leader()
	sale, admin := c.Connect(leader), c.gatewayClient(leader, "gateway", "postgres", "")
	postgrestest.Exec(t, sale, "BEGIN", "INSERT INTO sale VALUES (3)")
	for _, name := range []string{"review", "preview", "copy"} {
		c.gatewayClient(leader, "gateway", name, "")
		admin.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = '"+name+"'", "DROP DATABASE "+name)
	}
	postgrestest.Exec(t, sale, "COMMIT")
	c.awaitIn("postgres", "SELECT count(*) FROM pg_database WHERE oid >= 16384", "2", c.Names...)
}

// The database has rows, so only the sidecar's note tells it from one that a client has used.
func unansweredCreationIsUndone(t *testing.T, c *Cluster) {
	former := c.Leader()
	c.Exec(former, "CREATE DATABASE test_filled")
	filled := c.connectIn(former, "test_filled")
	postgrestest.Exec(t, filled, "CREATE TABLE t AS SELECT 1")
	filled.Close(t.Context())
	holder, done := c.holdCreation(t, former, "CREATE DATABASE lost TEMPLATE test_filled")
	queued := later(t, c.gatewayClient(c.Others(former)[0], "gateway", "postgres", "").Conn, "CREATE DATABASE repeated TEMPLATE test_filled")
	c.awaitCountIn(former, 1, "pg_database WHERE datname = 'repeated'")
	c.KillNow(former, sandbox.Sidecar)
	holder.Close(t.Context())
	leader := c.Leader(c.Others(former)...)
	if <-done == nil || <-queued == nil {
		t.Error("a creation was acknowledged that no other region has")
	}
	c.gatewayClient(leader, "gateway", "postgres", "").run("CREATE DATABASE repeated")
	c.StartAgain(former)
	c.AwaitEqual()
	c.awaitIn("postgres", "SELECT string_agg(datname, ' ') FROM pg_database WHERE datname ~ '^(lost|repeated|quorate_)'", "repeated", c.Names...)
	c.awaitIn("repeated", "SELECT to_regclass('t') IS NULL", "true", c.Names...)
}
