package cluster

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
)

// connectIn opens a direct session with one database of a region.
func (c *Cluster) connectIn(region, database string) *pgx.Conn {
	c.t.Helper()
	conn, err := pgx.Connect(c.t.Context(), pgserver.WithDatabase(c.DSN(region), database))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// awaitIn waits until a query gives one text in a database of each region.
func (c *Cluster) awaitIn(database, sql, want string, regions ...string) {
	c.t.Helper()
	for _, region := range regions {
		c.Eventually(2*time.Minute, region+": "+sql, func(ctx context.Context) error {
			got, err := queryIn[string](ctx, pgserver.WithDatabase(c.DSN(region), database), "SELECT ("+sql+")::text")
			if err == nil && got != want {
				err = fmt.Errorf("got %q, want %q", got, want)
			}
			return err
		})
	}
}

// TestFurtherDatabases has the promises of the first database hold in another one, on direct connections.
func TestFurtherDatabases(t *testing.T) {
	c := startWithShop(t)
	c.scenario(t, "a commit waits for its own stream", commitWaitsForItsStream)
	c.scenario(t, "a follower is killed within a batch", killedWithinABatch)
	c.scenario(t, "a cut-off leader is repaired", furtherDatabaseIsRepaired)
	c.scenario(t, "a missing database is no dropped one", missingDatabaseIsSeeded)
}

// TestCommandsOnDatabases creates, alters and renames databases on direct connections, also where the cluster must refuse that.
func TestCommandsOnDatabases(t *testing.T) {
	c := startWithShop(t)
	c.scenario(t, "no client keeps the sidecar out", sidecarIsNotKeptOut)
	c.scenario(t, "a follower refuses", followerRefusesDatabases)
	c.scenario(t, "an empty stray is dropped", emptyStrayIsDropped)
	c.scenario(t, "a follower has no room", followerHasNoRoom)
	c.scenario(t, "a sidecar starts beside a waiting renaming", startBesideWaitingRenaming)
	c.scenario(t, "a local database is replicated on request", localDatabaseIsReplicated)
}

// startWithShop starts a cluster with the further database shop, and imports rows there.
func startWithShop(t *testing.T) *Cluster {
	t.Parallel()
	c := Start(t, Options{Regions: 3, OrdinaryRole: true})
	leader := c.Leader()
	c.Exec(leader, "CREATE TABLE item (n int)", "CREATE DATABASE shop")
	postgrestest.Exec(t, c.connectIn(leader, "shop"), "BEGIN; CREATE ROLE clerk; CREATE TABLE item (id bigserial PRIMARY KEY, note text); GRANT SELECT ON item TO clerk; COMMIT",
		"INSERT INTO item (note) VALUES ('first')", "ALTER DATABASE shop SET work_mem = '5MB'", "ALTER DATABASE shop IS_TEMPLATE true CONNECTION LIMIT 50",
		"CREATE TABLE bulk AS SELECT 0 AS n, '' AS filler", "INSERT INTO bulk SELECT n, repeat('x', 200) FROM generate_series(1, 30000) n")
	c.awaitIn("shop", "concat_ws(' ', (SELECT count(*) FROM bulk), has_table_privilege('clerk', 'item', 'SELECT'), current_setting('work_mem'))", "30001 t 5MB", c.Names...)

	c.Eventually(time.Minute, "the import in quorate.log", func(ctx context.Context) error {
		const largest = "SELECT concat_ws(' ', tables, rows, bytes > 6000000) FROM quorate.log ORDER BY bytes DESC LIMIT 1"
		own, err := queryIn[string](ctx, pgserver.WithDatabase(c.DSN(leader), "shop"), largest)
		other, otherErr := queryIn[string](ctx, c.DSN(leader), largest)
		if own != "{public.bulk} 30000 t" || other != "t" {
			return fmt.Errorf("its own database shows %q (%v), and the first one %q (%v)", own, err, other, otherErr)
		}
		return nil
	})
	return c
}

func localDatabaseIsReplicated(t *testing.T, c *Cluster) {
	leader := c.Leader()
	c.Exec(leader, "CREATE DATABASE test_old")
	old := c.connectIn(leader, "test_old")
	postgrestest.Exec(t, old, "CREATE TABLE kept AS SELECT generate_series(1, 7) AS n")
	old.Close(t.Context())
	c.Exec(leader, "BEGIN; SET LOCAL synchronous_commit = local; ALTER DATABASE test_old RENAME TO older; COMMIT", "CREATE ROLE vetted", "ALTER DATABASE older RENAME TO legacy")
	c.awaitIn("postgres", "SELECT count(*) FROM pg_replication_slots WHERE database = 'legacy'", "0", leader)
	c.Command("database", "replicate", "legacy")
	postgrestest.Exec(t, c.connectIn(leader, "legacy"), "INSERT INTO kept VALUES (8)")
	c.awaitIn("legacy", "SELECT count(*) FROM kept", "8", c.Names...)
}

const propertiesOfShop = "SELECT concat_ws(' ', datistemplate, datallowconn, datconnlimit) FROM pg_database WHERE datname = 'shop'"

func sidecarIsNotKeptOut(t *testing.T, c *Cluster) {
	leader := c.Leader()
	if _, err := c.connectIn(leader, "postgres").Exec(t.Context(), "BEGIN; SAVEPOINT s; ALTER DATABASE shop CONNECTION LIMIT 1; COMMIT"); err == nil {
		t.Error("a limit that keeps the sidecar out is accepted")
	}
	c.awaitIn("postgres", propertiesOfShop, "t t 50", c.Names...)

	// A sidecar whose role is no superuser enters a closed database too.
	c.Exec(leader, "ALTER DATABASE shop ALLOW_CONNECTIONS false")
	c.awaitIn("postgres", propertiesOfShop, "t f 50", c.Names...)
	c.Exec(leader, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'shop'", "INSERT INTO item VALUES (0)", "DELETE FROM item WHERE n = 0")
	c.Command("verify")
	c.Exec(leader, "ALTER DATABASE shop ALLOW_CONNECTIONS true")
	c.awaitIn("postgres", propertiesOfShop, "t t 50", c.Names...)
}

func followerRefusesDatabases(t *testing.T, c *Cluster) {
	follower := c.Others(c.Leader())[0]
	for _, sql := range []string{"CREATE DATABASE here", "ALTER DATABASE shop SET work_mem = '6MB'", "SELECT nextval('item_id_seq')", "INSERT INTO bulk VALUES (-1)"} {
		conn := c.connectIn(follower, "shop")
		postgrestest.Exec(t, conn, "SET default_transaction_read_only = off")
		if _, err := conn.Exec(t.Context(), sql); err == nil {
			t.Errorf("%s succeeds in a follower", sql)
		}
	}
	c.Eventually(time.Minute, "the metric of ended sessions", func(context.Context) error {
		if n := c.metric(follower, `quorate_ended_sessions_total\{.*reason="nextval".*\}`); n != 1 {
			return fmt.Errorf("it counts %d for nextval", n)
		}
		return nil
	})
	c.awaitIn("shop", "concat_ws(' ', current_setting('work_mem'), (SELECT count(*) FROM pg_database WHERE oid >= 16384))", "5MB 2", follower)
	for _, option := range []string{"IS_TEMPLATE", "ALLOW_CONNECTIONS"} {
		conn := c.connectIn(follower, "postgres")
		if _, err := conn.Exec(t.Context(), "BEGIN READ WRITE; ALTER DATABASE shop "+option+" false; COMMIT"); err == nil {
			t.Errorf("a follower changes %s", option)
		}
		c.awaitIn("postgres", propertiesOfShop, "t t 50", follower)
	}
}

// A crash within CREATE DATABASE leaves the same: a database that the cluster lacks, and for which no session waits.
func emptyStrayIsDropped(t *testing.T, c *Cluster) {
	follower := c.Others(c.Leader())[0]
	c.Exec(follower, "SET default_transaction_read_only = off", "SET synchronous_commit = local", "CREATE DATABASE unawaited")
	c.awaitIn("postgres", "SELECT count(*) FROM pg_database WHERE oid >= 16384", "2", follower)
}

// withoutRoom runs f while replication slots of somebody else leave a region's server no room for a third database.
func withoutRoom(c *Cluster, region string, f func()) {
	c.Exec(region, "SELECT pg_create_physical_replication_slot('taken_' || n) FROM generate_series(1, current_setting('max_replication_slots')::int - 5) n")
	f()
	c.Exec(region, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name LIKE 'taken%'")
}

// No gateway has checked the command beforehand, so the leader ends the session and removes the database.
func followerHasNoRoom(t *testing.T, c *Cluster) {
	leader := c.Leader()
	withoutRoom(c, c.Others(leader)[0], func() {
		if _, err := c.Connect(leader).Exec(t.Context(), "CREATE DATABASE crowded"); err == nil {
			t.Error("the leader has a database for which a follower has no room")
		}
	})
	c.awaitIn("postgres", "SELECT concat_ws(' ', count(*), (SELECT count(*) FROM pg_replication_slots)) FROM pg_database WHERE oid >= 16384", "2 2", c.Names...)
}

// The first database's stream passes the commit at once, and its confirmation would release it.
func commitWaitsForItsStream(t *testing.T, c *Cluster) {
	leader := c.Leader()
	writer := c.connectIn(leader, "shop")
	sender := query[int](c, leader, "SELECT active_pid FROM pg_replication_slots WHERE database = 'shop'")
	if err := syscall.Kill(sender, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() {
		_, err := writer.Exec(t.Context(), "INSERT INTO item (note) VALUES ('waited')")
		done <- err
	}()
	select {
	case err := <-done:
		t.Errorf("a COMMIT has returned that no stream has sent: %v", err)
		done <- nil
	case <-time.After(time.Second):
	}
	if err := syscall.Kill(sender, syscall.SIGCONT); err != nil {
		t.Fatal(err)
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	c.awaitIn("shop", "SELECT count(*) FROM item", "2", c.Names...)
}

// connectAsSidecar opens a session that the sidecar takes for its own, and so does not end before a repair.
func (c *Cluster) connectAsSidecar(region string) *pgx.Conn {
	c.t.Helper()
	cfg, err := config.Load(filepath.Join(c.Dir, region, "region.yaml"))
	if err != nil {
		c.t.Fatal(err)
	}
	conn, err := pgx.Connect(c.t.Context(), cfg.Postgres.DSN)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close(context.Background()) })
	postgrestest.Exec(c.t, conn, "SET application_name = 'quorate test'", "SET ROLE postgres")
	return conn
}

func furtherDatabaseIsRepaired(t *testing.T, c *Cluster) {
	former := c.Leader()
	incarnation, lost := c.replica(former).Incarnation, c.connectIn(former, "shop")
	var drawn, next int64
	if err := lost.QueryRow(t.Context(), "SELECT max(nextval('item_id_seq')) FROM generate_series(1, 5000)").Scan(&drawn); err != nil {
		t.Fatal(err)
	}
	c.Do("partition", func(ctx context.Context) error { return c.Partition(ctx, former) })
	done := make(chan error, 1)
	go func() {
		_, err := lost.Exec(t.Context(), "UPDATE item SET note = 'lost'")
		done <- err
	}()
	leader := c.Leader(c.Others(former)...)
	if err := c.connectIn(leader, "shop").QueryRow(t.Context(), "INSERT INTO item (note) VALUES ('later') RETURNING id").Scan(&next); err != nil || next <= drawn {
		t.Errorf("the new leader hands out %d after %d: %v", next, drawn, err)
	}
	c.Exec(leader, "INSERT INTO item VALUES (1)")
	// The repair is interrupted after the further database, in the first one.
	holder := c.connectAsSidecar(former)
	postgrestest.Exec(t, holder, "BEGIN READ WRITE", "LOCK quorate.repair IN SHARE MODE")
	c.Do("heal", func(ctx context.Context) error { return c.Heal(ctx) })
	if <-done == nil {
		t.Error("a COMMIT has returned that no majority had")
	}
	c.awaitIn("postgres", fmt.Sprintf("SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE pg_blocking_pids(pid) = '{%d}'", holder.PgConn().PID()), "1", former)
	holder.Close(t.Context())
	c.AwaitEqual()
	c.awaitIn("shop", "SELECT string_agg(note, ' ' ORDER BY id) FROM item", "first waited later", c.Names...)
	if text := c.discarded(former); c.replica(former).Incarnation != incarnation || !strings.Contains(text, "in database shop") {
		t.Errorf("%s was seeded, or has not saved what it discarded: %s", former, text)
	}
}

// One batch has a row of the further database, and a later one of the first. The sidecar is killed while the earlier
// row waits for a lock. If the first database had committed by then, replay would go on behind both.
func killedWithinABatch(t *testing.T, c *Cluster) {
	leader := c.Leader()
	follower := c.Others(leader)[0]
	c.AwaitEqual()
	inFirst, inShop := c.Connect(follower), c.connectIn(follower, "shop")
	postgrestest.Exec(t, inFirst, "BEGIN READ WRITE", "LOCK item IN SHARE MODE")
	postgrestest.Exec(t, inShop, "BEGIN READ WRITE", "LOCK bulk IN SHARE MODE")
	awaitReplayBehind := func(holder *pgx.Conn) {
		c.awaitIn("postgres", fmt.Sprintf("SELECT count(*) FROM pg_stat_activity WHERE pg_blocking_pids(pid) = '{%d}' AND application_name ~ 'replay'", holder.PgConn().PID()), "1", follower)
	}
	c.Exec(leader, "INSERT INTO item VALUES (2)")
	awaitReplayBehind(inFirst)
	postgrestest.Exec(t, c.connectIn(leader, "shop"), "INSERT INTO bulk VALUES (40000)")
	c.Exec(leader, "INSERT INTO item VALUES (3)")
	chosen := c.Region(leader).Chosen
	c.Eventually(time.Minute, "both rows in the log of "+follower, func(context.Context) error {
		if has := c.Region(follower).Chosen; has < chosen {
			return fmt.Errorf("it has slot %d of %d", has, chosen)
		}
		return nil
	})
	inFirst.Close(t.Context())
	awaitReplayBehind(inShop)
	c.KillNow(follower, sandbox.Sidecar)
	inShop.Close(t.Context())
	c.StartAgain(follower)
	c.AwaitEqual()
	postgrestest.Exec(t, c.connectIn(follower, "shop"), "DO $$ BEGIN ASSERT (SELECT count(*) FROM bulk WHERE n = 40000) = 1, 'the row is lost or doubled'; END $$")
}

// The renaming keeps everybody out of the database, and waits for the sidecar.
func startBesideWaitingRenaming(t *testing.T, c *Cluster) {
	follower := c.Others(c.Leader())[0]
	c.KillNow(follower, sandbox.Sidecar)
	c.awaitIn("postgres", "SELECT count(*) FROM pg_stat_activity WHERE datname = 'shop'", "0", follower)
	renamer := c.connectIn(follower, "postgres")
	postgrestest.Exec(t, renamer, asOperator)
	done := make(chan error, 1)
	go func() {
		_, err := renamer.Exec(t.Context(), "ALTER DATABASE shop RENAME TO store")
		done <- err
	}()
	c.awaitIn("postgres", "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query ~ 'RENAME'", "1", follower)
	c.StartAgain(follower)
	c.AwaitEqual()
	if <-done == nil {
		t.Error("a follower has acknowledged a renaming")
	}
	c.awaitIn("shop", "SELECT current_database()", "shop", follower)
}

func missingDatabaseIsSeeded(t *testing.T, c *Cluster) {
	leader := c.Leader()
	damaged, crashed := c.Others(leader)[0], c.Others(leader)[1]
	postgrestest.Exec(t, c.connectIn(leader, "shop"), "DELETE FROM bulk WHERE n > 10")
	c.awaitIn("shop", "SELECT count(*) FROM bulk", "11", crashed)
	c.KillNow(crashed, sandbox.Both)
	c.StartAgain(crashed)
	c.awaitIn("shop", "SELECT count(*) FROM bulk", "11", crashed)

	c.AllowCopy(damaged)
	c.KillNow(damaged, sandbox.Sidecar)
	c.awaitIn("postgres", "SELECT count(*) FROM pg_replication_slots WHERE active", "0", damaged)
	postgrestest.Exec(t, c.connectIn(damaged, "postgres"), "SET default_transaction_read_only = off", "SET synchronous_commit = local",
		"ALTER DATABASE shop IS_TEMPLATE false", "DROP DATABASE shop WITH (FORCE)")
	c.StartAgain(damaged)
	c.awaitIn("shop", "SELECT count(*) FROM bulk", "11", c.Names...)
	c.awaitIn("postgres", propertiesOfShop, "t t 50", damaged)
	c.HandOver(damaged)
	postgrestest.Exec(t, c.connectIn(damaged, "shop"), "INSERT INTO item (note) VALUES ('last')")
	c.awaitIn("shop", "SELECT count(*) FROM item WHERE note IN ('first', 'last')", "2", c.Names...)
}
