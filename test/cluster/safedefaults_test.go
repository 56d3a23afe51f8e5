package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"quorate/deploy/sandbox"
	"quorate/deploy/sandbox/postgres/postgrestest"
	member "quorate/sidecar/cluster"
	"quorate/sidecar/postgres/admission"
	"quorate/sidecar/postgres/pgserver"
)

// TestDefaultInstallation gives quorate init and paxosctl member add no flag about security, on servers that admit only their own machine.
func TestDefaultInstallation(t *testing.T) {
	postgrestest.SkipIfShort(t)
	c := &Cluster{t: t, Dir: t.TempDir(), desc: &sandbox.Description{}}
	c.watch()
	r1, r2 := c.newMachine("r1"), c.newMachine("r2")
	r1.setUp(t, "", "init", "--region", "r1", "--peer", "r1="+r1.Address("peer")).ends(t, "")
	r1.start()
	c.awaitOutput("(?m)^r1 .*leading .* ok$", r1.local("status")...)
	c.Exec("r1", "CREATE ROLE shop LOGIN PASSWORD 'shop'", "CREATE TABLE salaries AS SELECT 'confidential' AS name")
	if out, err := c.Paxosctl("log", "read", "--changes", "--addr", r1.Address("admin")); err == nil || strings.Contains(out, "confidential") {
		t.Errorf("the log can be read without a certificate: %v\n%s", err, out)
	}

	adding := c.background(r1.local("member", "add", "r2", "--peer", r2.Address("peer"))...)
	r2.join(t, adding.tokenFor(t, "r2")).ends(t, "")
	r2.start()
	adding.ends(t, "")
	for _, m := range []*machine{r1, r2} {
		c.awaitAdmission(m.Address("gateway"), false)
		c.awaitAdmission(m.Address("gateway_read"), false)
	}

	// The record overrules files that say true, also after a restart, and an omission changes nothing.
	c.ctl(r1.local("cluster", "set", "enforce_pg_hba=false")...)
	definition := filepath.Join(c.Dir, "cluster.yaml")
	if err := os.WriteFile(definition, []byte(strings.Replace(c.ctl(r1.local("cluster", "export")...), "enforce_pg_hba: false", "", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	c.ctl(r1.local("cluster", "apply", "-f", definition)...)
	c.awaitAdmission(r2.Address("gateway_read"), true)
	r2.sidecar.kill()
	r2.start()
	c.awaitAdmission(r2.Address("gateway_read"), true)
	c.awaitOutput("(?m)^r2 .*enforce_pg_hba is off", r1.local("status")...)
}

// TestTurningOnLocksNobodyOut asks for enforce_pg_hba while the leader does not know the loaded rules, and while they admit no client.
func TestTurningOnLocksNobodyOut(t *testing.T) {
	c := &Cluster{t: t, Dir: t.TempDir()}
	server := newServer(t, nil)
	s := newSite(t, "demo", "r1", server)
	gateway := freeAddress(t)
	s.config["listen"].(map[string]any)["postgres"] = gateway
	s.config["enforce_pg_hba"] = false
	write := func(rules string) {
		if err := os.WriteFile(filepath.Join(server.DataDir(), "pg_hba.conf"), []byte(rules), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	const others = "local all all trust\nhost replication all 127.0.0.1/32 trust\nhost postgres all 127.0.0.1/32 trust\n"
	const usual = others + "host all all 127.0.0.1/32 trust\n"
	reload := func() { runOn(t, server.DSN("postgres"), "SELECT pg_reload_conf()") }
	s.start()
	leaderOf(t, s).run("CREATE ROLE shop LOGIN PASSWORD 'shop'")
	s.kill()
	if err := os.RemoveAll(filepath.Join(s.dataDir(), admission.File)); err != nil {
		t.Fatal(err)
	}
	write(usual + "no valid line\n") // The sidecar's own reloads leave this file unloaded.
	s.start()
	leaderOf(t, s)
	c.AwaitAccepted("cluster", "adopt", "--addr", s.admin)
	c.ctl("cluster", "adopt", "--addr", s.admin)
	turnOn := []string{"cluster", "set", "enforce_pg_hba=true", "--addr", s.admin}
	c.refuses("does not know which pg_hba.conf", turnOn...)
	c.awaitAdmission(gateway, true)

	write(others + "host all all all reject\n")
	reload()
	c.awaitOutput("no line of its pg_hba.conf admits one", append(turnOn, "--dry-run")...)

	write(usual)
	reload()
	c.AwaitAccepted(turnOn...)
	mustHold(t, "cluster set", c.ctl(turnOn...), "admits no other machine")
	c.awaitAdmission(gateway, false)
}

// awaitAdmission waits until a gateway admits the role shop from 127.0.0.1, and then tries 127.0.0.2, for which the server has no line.
func (c *Cluster) awaitAdmission(gateway string, stranger bool) {
	c.t.Helper()
	c.Eventually(time.Minute, fmt.Sprintf("%s admits 127.0.0.2: %t", gateway, stranger), func(ctx context.Context) error {
		if err := logInFrom(ctx, "127.0.0.1", gateway); err != nil {
			return err
		}
		if err := logInFrom(ctx, "127.0.0.2", gateway); stranger {
			return err
		} else if !pgserver.IsCode(err, "28000") {
			c.t.Fatalf("%s answers a client without a line with %v", gateway, err)
		}
		return nil
	})
}

func logInFrom(ctx context.Context, address, gateway string) error {
	cfg, err := pgx.ParseConfig("postgres://shop:shop@" + gateway + "/app?sslmode=disable")
	if err != nil {
		return err
	}
	cfg.DialFunc = (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(address)}}).DialContext
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		return err
	}
	return conn.Close(ctx)
}

// TestFileMustStateWhatIsOpen has a file without enforce_pg_hba. A new region enforces under it, also after a restart. One
// whose data_dir looks like that of an earlier release refuses it, and changes nothing.
func TestFileMustStateWhatIsOpen(t *testing.T) {
	c := &Cluster{t: t}
	s := newSite(t, "demo", "r1", newServer(t, nil))
	gateway := freeAddress(t)
	s.config["listen"].(map[string]any)["postgres"] = gateway
	s.start()
	leaderOf(t, s).run("CREATE ROLE shop LOGIN PASSWORD 'shop'")
	s.kill()
	s.start()
	c.awaitAdmission(gateway, false)
	s.kill()

	if err := os.Remove(filepath.Join(s.dataDir(), member.EnforcingFile)); err != nil {
		t.Fatal(err)
	}
	delete(s.config, "tls")
	s.write()
	before := changeTimes(t, s.dataDir())
	for _, command := range []string{"check", "run"} {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		out, err := exec.CommandContext(ctx, Daemon(t), command, "--config", s.file()).CombinedOutput()
		cancel()
		if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 2 {
			t.Errorf("%s ends with %v, want exit code 2", command, err)
		}
		mustHold(t, command, string(out), "tls.insecure: missing", "enforce_pg_hba: missing")
	}
	if after := changeTimes(t, s.dataDir()); !maps.Equal(before, after) {
		t.Errorf("data_dir has changed from %v to %v", before, after)
	}

	s.config["tls"], s.config["enforce_pg_hba"] = map[string]any{"insecure": true}, false
	s.start()
	c.awaitAdmission(gateway, true)
	s.await("the note", func(st standing) bool { return st.Healthy && strings.Contains(st.Health, "enforce_pg_hba is off") })
}

func changeTimes(t *testing.T, dir string) map[string]time.Time {
	times := map[string]time.Time{}
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			times[path] = info.ModTime()
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return times
}
