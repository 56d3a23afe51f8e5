package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"quorate/deploy/sandbox/postgres/postgrestest"
	"quorate/replication/preflight"
	"quorate/sidecar/host/config"
	"quorate/sidecar/postgres/pgserver"
)

var threePeers = []string{"--peer", "r1=10.1.0.5:7460", "--peer", "r2=10.2.0.5:7460", "--peer", "r3=10.3.0.5:7460"}

func TestInit(t *testing.T) {
	server := postgrestest.Start(t, map[string]string{"wal_level": "replica", "max_connections": "100"})
	admin := postgrestest.Connect(t, server, "postgres")
	file := filepath.Join(t.TempDir(), "region.yaml")
	initialise := func(more ...string) (string, error) {
		return execute(t, append(append([]string{"init", "--region", "r2", "--dsn", server.DSN("postgres"), "--insecure", "--out", file}, threePeers...), more...)...)
	}
	if out, err := initialise(); exitCode(err) != exitUnfit || !strings.Contains(err.Error(), "CREATE DATABASE app") {
		t.Errorf("without a database to replicate: %v, %s", err, out)
	}
	postgrestest.Exec(t, admin, `CREATE DATABASE "Shop & more"`)
	out, err := initialise()
	if exitCode(err) != exitUnfit || !strings.Contains(out, "-- wal_level is replica") {
		t.Errorf("a server that lacks something: %v, %s", err, out)
	}
	cfg, err := config.Load(file)
	if err != nil {
		t.Fatal(err)
	}
	if cfg.Region != "r2" || cfg.Listen.Peer != "10.2.0.5:7460" || len(cfg.Regions) != 3 {
		t.Errorf("the file says %+v", cfg)
	}
	if !cfg.EnforcePgHBA || !strings.Contains(out, "admits no other machine yet") || !strings.Contains(out, "host  app  shop  10.9.0.0/24  scram-sha-256") {
		t.Errorf("under a pg_hba.conf that admits no other machine, enforce_pg_hba is %t, and init says: %s", cfg.EnforcePgHBA, out)
	}
	conn, err := connect(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if got := conn.Config().Database; got != "Shop & more" {
		t.Errorf("the database is %q", got)
	}
	if err := conn.Close(t.Context()); err != nil {
		t.Error(err)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the file may hold a password: %v, %v", info.Mode(), err)
	}
	if _, err := initialise(); err == nil || !strings.Contains(err.Error(), "exists, and is not overwritten") {
		t.Errorf("a file that is there was written over: %v", err)
	}
	postgrestest.Exec(t, admin, "CREATE DATABASE other")
	if _, err := initialise(); exitCode(err) != exitUsage || !strings.Contains(err.Error(), "Shop & more, other") {
		t.Errorf("with two databases: %v", err)
	}
	postgrestest.Exec(t, postgrestest.Connect(t, server, "other"), "CREATE TABLE t ()")
	if err := os.WriteFile(filepath.Join(server.DataDir(), "pg_hba.conf"), []byte("host all all 127.0.0.1/32 trust\nhost other all 10.9.0.0/24 md5\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	out, _ = initialise("--dsn", server.DSN("other"), "--out", file+"2")
	if cfg, err := config.Load(file + "2"); err != nil || cfg.Unstated(true, nil) != nil || strings.Contains(out, "admits no other machine") {
		t.Errorf("with a line that admits another machine: %v, %s", err, out)
	}
	if !strings.Contains(out, `-- the cluster replicates "other" as its first database, and also "Shop & more"`) || strings.Contains(out, "holds tables") {
		t.Errorf("with the first of two named: %s", out)
	}
	if !strings.Contains(out, "-- advice: with max_connections = 100 the cluster's limit of databases is 6; for 8") {
		t.Errorf("no advice: %s", out)
	}
}

func TestLackingAsSQL(t *testing.T) {
	var out strings.Builder
	err := tellLacking(&out, []preflight.Problem{
		{Text: "fsync is off", Mend: "ALTER SYSTEM SET fsync = on, then SELECT pg_reload_conf()", Fatal: true},
		{Text: "the server is a physical standby", Mend: "use its primary"},
	})
	const want = "-- fsync is off\nALTER SYSTEM SET fsync = on; -- then SELECT pg_reload_conf()\n-- the server is a physical standby: use its primary\n"
	if exitCode(err) != exitUnfit || out.String() != want {
		t.Errorf("got %v, %q", err, out.String())
	}
}

func TestInitUsage(t *testing.T) {
	for _, tc := range []struct {
		name, want string
		args       []string
	}{
		{"nothing given", "--region and a --peer", []string{"init"}},
		{"no address", "want NAME=HOST:PORT", []string{"init", "--region", "r1", "--peer", "r1"}},
		{"not among them", "no --peer has this name", append([]string{"init", "--region", "r9"}, threePeers...)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if _, err := execute(t, tc.args...); exitCode(err) != exitUsage || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v", err)
			}
		})
	}
}

func TestInitialFileOfLocalServer(t *testing.T) {
	dsn := pgserver.WithDatabase(localServer, "app")
	in := initial{cluster: "main", region: "r1", dataDir: "/var/lib/quorate", dsn: dsn, insecure: true, peers: []string{"r1=10.1.0.5:7460"}}
	if err := in.complete(); err != nil {
		t.Fatal(err)
	}
	if text, err := in.file(); err != nil || !strings.Contains(string(text), "dsn: postgres://postgres@/app?host=/var/run/postgresql\n") {
		t.Errorf("got %v, %s", err, text)
	}
}

// The packages contain an example, which must be a valid configuration, and so does the manifest.
func TestExample(t *testing.T) {
	if cfg, err := config.Load("../../deploy/package/region.yaml"); err != nil || cfg.Unstated(true, nil) != nil || cfg.TLS.Insecure || !cfg.EnforcePgHBA {
		t.Errorf("the example is %+v: %v", cfg, err)
	}
	manifest, err := os.ReadFile("../../deploy/kubernetes/region.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var object struct {
		Kind string
		Data map[string]string
	}
	if err := yaml.Unmarshal(manifest, &object); err != nil || object.Kind != "ConfigMap" {
		t.Fatalf("the manifest begins with a %s: %v", object.Kind, err)
	}
	if _, err := config.Parse("region.yaml", []byte(object.Data["region.yaml"])); err != nil {
		t.Error(err)
	}
}
