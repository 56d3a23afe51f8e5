package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres"
	"quorate/test/skip"
)

// exporterLag is the query with which Prometheus's postgres_exporter measures the lag of a standby.
const exporterLag = `SELECT CASE WHEN NOT pg_is_in_recovery() THEN 0 WHEN pg_last_wal_receive_lsn() = pg_last_wal_replay_lsn() THEN 0
	ELSE GREATEST(0, EXTRACT(EPOCH FROM (now() - pg_last_xact_replay_timestamp()))) END`

// exporterQueries are the forms in which exporters ask for positions in the WAL.
var exporterQueries = []string{
	exporterLag,
	`SELECT slot_name, active, CASE WHEN pg_is_in_recovery() THEN pg_last_wal_receive_lsn() - '0/0' ELSE pg_current_wal_lsn() - '0/0' END FROM pg_replication_slots`,
	`SELECT *, CASE pg_is_in_recovery() WHEN 't' THEN NULL ELSE pg_wal_lsn_diff(pg_current_wal_lsn(), replay_lsn)::float END FROM pg_stat_replication`,
	`SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END`,
	`SELECT count(*), sum(size) FROM pg_ls_waldir()`,
}

// TestToolsInCutOffFollower runs what must not depend on the other regions: dumps, physical backups, heartbeats and monitoring.
func TestToolsInCutOffFollower(t *testing.T) {
	t.Parallel()
	c := Start(t, Options{Regions: 3, SteadyLeader: true, Postgres: map[string]string{"archive_mode": "on"}})
	leader := c.Leader()
	follower := c.other(leader)
	c.Exec(leader, "CREATE ROLE reader LOGIN PASSWORD 'secret'", "CREATE ROLE monitor LOGIN PASSWORD 'secret' IN ROLE pg_monitor", "CREATE ROLE connector LOGIN REPLICATION PASSWORD 'secret'",
		"CREATE TABLE orders (name text)", "INSERT INTO orders VALUES ('first order')")
	c.awaitValue([]string{follower}, "the row", "SELECT count(*)::int FROM quorate.log WHERE 'public.orders' = ANY (tables) AND slot <= quorate.applied_slot()", 1)
	c.Do("cut off "+follower, func(ctx context.Context) error { return c.Partition(ctx, follower) })
	c.Exec(leader, "INSERT INTO orders VALUES ('second order')")
	c.awaitValue([]string{follower}, "the lag", "SELECT count(*)::int FROM quorate.status WHERE lag_seconds > 3", 1)
	reads := func(c *Cluster, region, role string) *gatewayClient {
		return c.gatewayClient(region, "gateway_read", "app", "password=secret&user="+role)
	}
	direct := func(t *testing.T, role, sql string) {
		if out, err := exec.CommandContext(t.Context(), "psql", "-X", "-c", sql, c.DSN(follower)+"?user="+role).CombinedOutput(); err != nil {
			t.Errorf("%s on a direct connection: %v\n%s", sql, err, out)
		}
	}

	t.Run("a program that compares positions", func(t *testing.T) {
		const position = "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_insert_lsn() END > '0/0'"
		reads(c.in(t), follower, "reader").gets("SELECT pg_is_in_recovery()", "t").gets(position, "55000").gets("SELECT pg_current_wal_lsn()", "55000")
		reads(c.in(t), leader, "reader").gets("SELECT pg_is_in_recovery()", "f").gets(position, "t")
	})
	t.Run("an exporter", func(t *testing.T) {
		reads(c.in(t), follower, "monitor").run(exporterQueries...).gets("SELECT ("+exporterLag+") > 3", "t")
		direct(t, "monitor", strings.Join(exporterQueries, "; "))
	})
	t.Run("Debezium", func(t *testing.T) {
		const position = "SELECT CASE pg_is_in_recovery() WHEN 't' THEN pg_last_wal_receive_lsn() ELSE pg_current_wal_lsn() END > '0/0'"
		const heartbeat = "SELECT pg_logical_emit_message(%v, 'heartbeat', now()::varchar) > '0/0'"
		reads(c.in(t), follower, "connector").gets(position, "t").gets(fmt.Sprintf(heartbeat, false), "t").gets(fmt.Sprintf(heartbeat, true), "25006")
		for _, sql := range []string{position, fmt.Sprintf(heartbeat, false), fmt.Sprintf(heartbeat, true)} {
			direct(t, "connector", sql)
		}
	})
	t.Run("pg_dump", func(t *testing.T) {
		for _, dsn := range []string{c.GatewayAt(follower, "gateway_read", ""), c.DSN(follower)} {
			if out, err := exec.CommandContext(t.Context(), "pg_dump", dsn).CombinedOutput(); err != nil || !strings.Contains(string(out), "first order") {
				t.Errorf("pg_dump %s: %v\n%s", dsn, err, out)
			}
			if out, err := exec.CommandContext(t.Context(), "pg_dump", "-Fd", "-j2", "-f", filepath.Join(t.TempDir(), "dump"), dsn).CombinedOutput(); err != nil {
				t.Errorf("pg_dump -j2 %s: %v\n%s", dsn, err, out)
			}
		}
	})
	t.Run("pgBackRest", func(t *testing.T) { backUpWithPgBackRest(t, c.in(t), follower) })
}

func backUpWithPgBackRest(t *testing.T, c *Cluster, region string) {
	program, err := exec.LookPath("pgbackrest")
	if err != nil {
		skip.Because(t, skip.NoProgram, "deploy/setup.sh pgbackrest installs it")
	}
	if major := query[int](c, region, "SELECT current_setting('server_version_num')::int / 10000"); major != 15 {
		skip.Because(t, skip.OtherVersion, "Debian's pgBackRest does not know PostgreSQL %d", major)
	}
	show := func(name string) string { return query[string](c, region, "SHOW "+name) }
	server := postgres.Server{BinDir: filepath.Dir(program), Dir: filepath.Dir(show("data_directory"))}
	config := filepath.Join(server.Dir, "pgbackrest.conf")
	if err := os.WriteFile(config, fmt.Appendf(nil, "[global]\nrepo1-path=%[1]s/repository\nlock-path=%[1]s/locks\nlog-level-file=off\ncompress-type=lz4\nstart-fast=y\n"+
		"[region]\npg1-path=%s\npg1-port=%s\npg1-socket-path=%s\npg1-user=postgres\npg1-database=app\n", server.Dir, server.DataDir(), show("port"), show("unix_socket_directories")), 0o644); err != nil {
		t.Fatal(err)
	}
	run := func(command string) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		if err := server.Run(ctx, "pgbackrest", "--config="+config, "--stanza=region", command); err != nil {
			t.Fatal(err)
		}
	}
	run("stanza-create")
	c.Exec(region, fmt.Sprintf("ALTER SYSTEM SET archive_command = '%s --config=%s --stanza=region archive-push %%p'", program, config), "SELECT pg_reload_conf()")
	run("check")
	run("backup")
}
