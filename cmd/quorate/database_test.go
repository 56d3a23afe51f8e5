package main

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
	"quorate/test/eventually"
)

func TestCheckOfAServerThatHangs(t *testing.T) {
	hanging, err := net.Listen("tcp", "127.0.0.1:0") // the kernel completes connections, and nothing reads them
	if err != nil {
		t.Fatal(err)
	}
	defer hanging.Close()
	file := filepath.Join(t.TempDir(), "region.yaml")
	text := fmt.Sprintf(`{cluster: c, region: r1, data_dir: /tmp/none, tls: {insecure: true}, postgres: {dsn: "postgres://postgres@%s/app?connect_timeout=1"},
  regions: [{name: r1, peer: "h:1"}]}`, hanging.Addr())
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := execute(t, "check", "--config", file); err == nil || !strings.Contains(err.Error(), "PostgreSQL in r1 does not answer a login in time") {
		t.Errorf("got %v", err)
	}
}

// quorate check prints the statements that give an ordinary role what it lacks: after
// them it finds nothing missing.
func TestCheckPrintsGrants(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE app", "CREATE ROLE sidecar LOGIN")
	file := filepath.Join(t.TempDir(), "region.yaml")
	text := fmt.Sprintf(`{cluster: c, region: r1, data_dir: /tmp/none, tls: {insecure: true}, postgres: {dsn: "%s", superuser: postgres}, regions: [{name: r1, peer: "h:1"}]}`,
		strings.Replace(server.DSN("app"), "postgres@", "sidecar@", 1))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	check := func() (told string, err error) {
		out, err := execute(t, "check", "--config", file)
		if err != nil {
			out += err.Error()
		}
		return out, err
	}
	told, err := check()
	if exitCode(err) != exitUnfit {
		t.Errorf("a role without rights: %v, %s", err, told)
	}
	statements := regexp.MustCompile(`fix: ((?:GRANT|ALTER ROLE sidecar) .*)`)
	for _, found := range statements.FindAllStringSubmatch(told, -1) {
		postgrestest.Exec(t, admin, found[1])
	}
	// A member inherits unless told otherwise.
	told, err = check()
	if err != nil {
		t.Fatalf("with the rights of the first answer: %v, %s", err, told)
	}
	for _, found := range statements.FindAllStringSubmatch(told, -1) {
		postgrestest.Exec(t, admin, found[1])
	}
	if told, err = check(); err != nil || strings.Contains(told, "privileges") {
		t.Errorf("with all rights: %v, %s", err, told)
	}
}

// TestUninstallOfAClosedDatabase: the sidecar may have closed the database to all, and will not
// open it again.
func TestUninstallOfAClosedDatabase(t *testing.T) {
	server := postgrestest.Start(t, nil)
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE app CONNECTION LIMIT 7", "ALTER DATABASE app ALLOW_CONNECTIONS false")
	file := filepath.Join(t.TempDir(), "region.yaml")
	text := fmt.Sprintf(`{cluster: c, region: r1, data_dir: /tmp/none, postgres: {dsn: "%s"}, regions: [{name: r1, peer: "h:1"}]}`, server.DSN("app"))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if told, err := execute(t, "uninstall", "--config", file); err != nil || !strings.Contains(told, "is open again") {
		t.Fatalf("%v, %s", err, told)
	}
	var open bool
	if err := admin.QueryRow(t.Context(), "SELECT datallowconn AND datconnlimit = 7 FROM pg_database WHERE datname = 'app'").Scan(&open); err != nil || !open {
		t.Errorf("open with the operator's limit: %v, %v", open, err)
	}
}

// TestUninstallBesideALivingCluster: the commits that wait are not acknowledged, and drivers find no writer, until the
// operator says that this copy goes on. The only region of a cluster, and a restored copy, go on at once.
func TestUninstallBesideALivingCluster(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"wal_level": "logical"})
	admin := postgrestest.Connect(t, server, "postgres")
	postgrestest.Exec(t, admin, "CREATE DATABASE app")
	own := postgrestest.Connect(t, server, "app")
	postgrestest.Exec(t, own, "CREATE TABLE t (id int)", "SET synchronous_commit = local", "SET application_name = '"+catalog.ApplicationName+" test'")
	// waitingCommits makes the server a leader whose sidecar is gone, and returns the outcomes of two commits that wait there.
	waitingCommits := func(role string) <-chan error {
		postgrestest.Exec(t, own, "SELECT pg_create_logical_replication_slot('quorate_0000000000000001', 'pgoutput')")
		postgrestest.RequireStandby(t, own, catalog.ApplicationName)
		outcomes := make(chan error, 2)
		for database, statement := range map[string]string{"app": "INSERT INTO t VALUES (1)", "template1": "CREATE ROLE " + role} {
			client := postgrestest.Connect(t, server, database)
			go func() { _, err := client.Exec(t.Context(), statement); outcomes <- err }()
		}
		eventually.True(t, time.Minute, "both commits wait", func() bool {
			var waiting int
			err := admin.QueryRow(t.Context(), "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").Scan(&waiting)
			if err != nil || len(outcomes) > 0 {
				t.Fatalf("a commit does not wait: %v", err)
			}
			return waiting >= 2
		})
		return outcomes
	}
	uninstall := func(regions string, wantWriter bool, flags ...string) {
		t.Helper()
		file := filepath.Join(t.TempDir(), "region.yaml")
		text := fmt.Sprintf(`{cluster: c, region: r1, data_dir: /tmp/none, postgres: {dsn: "%s"}, regions: [%s]}`, server.DSN("app"), regions)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if told, err := execute(t, append([]string{"uninstall", "--config", file}, flags...)...); err != nil || strings.Contains(told, "--writable") == wantWriter {
			t.Fatalf("%v, %s", err, told)
		}
		conn, err := pgx.Connect(t.Context(), server.DSN("app")+"?target_session_attrs=read-write")
		if err == nil {
			conn.Close(t.Context())
		}
		if (err == nil) != wantWriter || err != nil && !strings.Contains(err.Error(), "read only") {
			t.Fatalf("a driver that looks for a writer: %v", err)
		}
	}
	const one, three = `{name: r1, peer: "h:1"}`, `{name: r1, peer: "h:1"}, {name: r2, peer: "h:2"}, {name: r3, peer: "h:3"}`

	outcomes := waitingCommits("lost")
	uninstall(three, false)
	if first, second := <-outcomes, <-outcomes; first == nil || second == nil {
		t.Errorf("a commit that the cluster never got is acknowledged: %v, %v", first, second)
	}
	uninstall(three, false)
	uninstall(three, true, "--writable")

	outcomes = waitingCommits("lost_too")
	postgrestest.Exec(t, own, "SELECT pg_drop_replication_slot('quorate_0000000000000001')")
	uninstall(three, false)
	if first, second := <-outcomes, <-outcomes; first == nil || second == nil {
		t.Errorf("a commit is acknowledged by a region whose replication slot was dropped: %v, %v", first, second)
	}
	uninstall(three, true, "--writable")

	outcomes = waitingCommits("kept")
	uninstall(one, true)
	if err := errors.Join(<-outcomes, <-outcomes); err != nil {
		t.Errorf("in the only region: %v", err)
	}

	// A restored copy has the label of its backup, and no replication slot.
	outcomes = waitingCommits("restored")
	postgrestest.Exec(t, own, "SELECT pg_drop_replication_slot('quorate_0000000000000001')",
		"DO $$ BEGIN EXECUTE format('COPY (SELECT) TO %L', current_setting('data_directory') || '/backup_label.old'); END $$")
	uninstall(three, true)
	if err := errors.Join(<-outcomes, <-outcomes); err != nil {
		t.Errorf("in a restored copy: %v", err)
	}
}

func TestCheckOfSettingsOnly(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"max_slot_wal_keep_size": "50GB"})
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE DATABASE app")
	file := filepath.Join(t.TempDir(), "region.yaml")
	text := fmt.Sprintf(`{cluster: c, region: r1, data_dir: /dev/null, tls: {ca: /none/ca.crt, cert: /none/tls.crt, key: /none/tls.key},
  postgres: {dsn: "%s"}, regions: [{name: r1, peer: "h:1"}]}`, server.DSN("app"))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := execute(t, "check", "--config", file); exitCode(err) != exitUsage {
		t.Errorf("the files are missing: %v\n%s", err, out)
	}
	if out, err := execute(t, "check", "--settings-only", "--config", file); exitCode(err) != exitUnfit || !strings.Contains(out, "error: max_slot_wal_keep_size") {
		t.Errorf("the server's setting: %v\n%s", err, out)
	}
}
