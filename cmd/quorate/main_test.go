package main

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/catalog"
)

func execute(t *testing.T, args ...string) (string, error) {
	t.Helper()
	var out bytes.Buffer
	root := rootCommand()
	root.SetOut(&out)
	root.SetErr(&out)
	root.SetArgs(args)
	err := root.ExecuteContext(t.Context())
	return out.String(), err
}

// onText is an output that calls do when text has first been written to it.
type onText struct {
	text    string
	do      func()
	written strings.Builder
	seen    bool
}

func (o *onText) Write(b []byte) (int, error) {
	o.written.Write(b)
	if !o.seen && strings.Contains(o.written.String(), o.text) {
		o.seen = true
		o.do()
	}
	return len(b), nil
}

// configFile writes a configuration for the server at dsn.
func configFile(t *testing.T, dsn string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "region.yaml")
	text := fmt.Sprintf(`cluster: demo
region: r1
data_dir: %s
postgres:
  dsn: %s
regions:
  - {name: r1, peer: "127.0.0.1:1"}
  - {name: r2, peer: "127.0.0.1:2"}
  - {name: r3, peer: "127.0.0.1:3"}
`, t.TempDir(), dsn)
	if !strings.Contains(text, "\ntls:") {
		text += "tls: {insecure: true}\n"
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestExitCodes(t *testing.T) {
	faulty := configFile(t, "postgres://postgres@127.0.0.1:1/")
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	closed.Close()
	nobody := configFile(t, "postgres://postgres@"+closed.Addr().String()+"/app")
	uncertified := configFile(t, "postgres://postgres@127.0.0.1:1/app\ntls: {ca: /none/ca.crt, cert: /none/r1.crt, key: /none/r1.key}")
	for _, tc := range []struct {
		name string
		args []string
		want int
		text string
	}{
		{"version", []string{"version"}, exitOK, ""},
		{"version as a flag", []string{"--version"}, exitOK, ""},
		{"no such command", []string{"walk"}, exitUsage, "unknown command"},
		{"no such flag", []string{"check", "--configuration", "x"}, exitUsage, "unknown flag"},
		{"an argument", []string{"check", "x"}, exitUsage, "unknown command"},
		{"a restore without a target", []string{"restore", "--from", "x", "--into", "dbname=x"}, exitUsage, "give one target"},
		{"two targets", []string{"restore", "--latest", "--slot", "1"}, exitUsage, "give one target"},
		{"a time without a zone", []string{"restore", "--time", "2026-12-25 20:14"}, exitUsage, "no time with a zone"},
		{"a shard without a slot", []string{"restore", "--latest", "--shard", "eu"}, exitUsage, "All shards are restored"},
		{"no database to create", []string{"restore", "--latest", "--into", "host=/nonexistent dbname=''"}, exitUsage, "must name the database"},
		{"no CA", []string{"restore", "--latest", "--dry-run", "--from", t.TempDir()}, exitUsage, "--ca"},
		{"an empty store", []string{"restore", "--latest", "--dry-run", "--unsigned", "--from", t.TempDir()}, exitError, "holds no archive"},
		{"a target beyond the archive", append([]string{"restore", "--slot", "999", "--dry-run"}, oldArchive...), exitUnreachable, "The nearest that can: --time 2026-12-26T06:21:25"},
		{"a target within it", append([]string{"restore", "--latest", "--dry-run"}, oldArchive...), exitOK, ""},
		{"an undo of no slot", []string{"undo", "yesterday"}, exitUsage, "neither a slot"},
		{"no configuration named", []string{"check"}, exitUsage, "--config is missing"},
		{"no such configuration", []string{"check", "--config", "/nonexistent/region.yaml"}, exitUsage, "no such file"},
		{"a fault, with its line", []string{"install", "--config", faulty}, exitUsage, faulty + ":5: postgres.dsn: names no database"},
		{"no such certificate", []string{"check", "--config", uncertified}, exitUsage, "open /none/ca.crt"},
		{"a server that is not there", []string{"check", "--config", nobody}, exitError, "start it: systemctl start postgresql"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			out, err := execute(t, tc.args...)
			if got := exitCode(err); got != tc.want {
				t.Errorf("exit code %d, want %d (%v, %s)", got, tc.want, err, out)
			}
			if !strings.Contains(fmt.Sprint(err), tc.text) {
				t.Errorf("error %q lacks %q", err, tc.text)
			}
		})
	}
}

func TestUnfitServer(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"wal_level": "replica"})
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE DATABASE app")
	postgrestest.Exec(t, postgrestest.Connect(t, server, "app"), "CREATE TABLE keyless (v int)")
	out, err := execute(t, "check", "--config", configFile(t, server.DSN("app")))
	if exitCode(err) != exitUnfit || !strings.Contains(out, "error: wal_level: ") || !strings.Contains(out, "fix: ") || !strings.Contains(out, "warning: tables_without_key: ") {
		t.Errorf("got %v, %s", err, out)
	}
}

func TestInstallAndUninstall(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"wal_level": "logical"})
	postgrestest.Exec(t, postgrestest.Connect(t, server, "postgres"), "CREATE DATABASE app")
	file := configFile(t, server.DSN("app"))
	conn := postgrestest.Connect(t, server, "app")
	step := func(command, want string) {
		t.Helper()
		out, err := execute(t, command, "--config", file)
		if err != nil || !strings.Contains(out, want) {
			t.Fatalf("%s: got %v, %s; want %s", command, err, out, want)
		}
	}
	step("check", "warning: tls.insecure")
	step("check", "schema quorate: not installed")
	step("install", "nothing is installed yet")
	if err := catalog.Install(t.Context(), conn, catalog.Options{ClusterID: "0000000000000001", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	step("install", "schema quorate: version ")
	client := postgrestest.Connect(t, server, "app")
	postgrestest.Exec(t, client, "UPDATE quorate.version SET objects = ''", "BEGIN", "LOCK TABLE quorate.version IN EXCLUSIVE MODE")
	// The transaction ends when the command has named it.
	blocker := &onText{text: fmt.Sprintf("waits for session %d of user postgres", client.PgConn().PID()), do: func() {
		if _, err := client.Exec(t.Context(), "COMMIT"); err != nil {
			t.Error(err)
		}
	}}
	install := rootCommand()
	install.SetOut(blocker)
	install.SetArgs([]string{"install", "--config", file})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := install.ExecuteContext(ctx); err != nil || !blocker.seen {
		t.Fatalf("install: got %v, %s; want %s", err, &blocker.written, blocker.text)
	}
	step("check", "region r1, incarnation 0000000000000000")
	step("check", " is new, but the database has been region r1's: the region will join as a new replica")
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	other := filepath.Join(t.TempDir(), "region.yaml")
	if err := os.WriteFile(other, []byte(strings.Replace(string(text), "region: r1", "region: r2", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := execute(t, "check", "--config", other); exitCode(err) != exitUnfit || !strings.Contains(out, "the database belongs to region r1") {
		t.Errorf("the file of another region: %v, %s", err, out)
	}
	step("uninstall", "uninstalled from database app")
	step("uninstall", "uninstalled from database app")
	postgrestest.Exec(t, conn, "CREATE TABLE t (id int)")
	if err := catalog.Install(t.Context(), conn, catalog.Options{ClusterID: "0000000000000001", Region: "r1", Level: catalog.LevelMax}); err != nil {
		t.Fatal(err)
	}
	step("check", "region r1's: the region cannot join with it, because it is not empty")
	step("uninstall", "uninstalled from database app")
	step("check", "schema quorate: not installed")
	var left int
	if err := conn.QueryRow(t.Context(), "SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'quorate%'").Scan(&left); err != nil || left != 0 {
		t.Errorf("%d schemas left, %v", left, err)
	}
}
